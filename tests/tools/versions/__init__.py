"""`make versions`: runs the same changes on every supported etcd version, and on clusters that mix two versions."""
