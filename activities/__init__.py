"""Temporal activities: all I/O with etcd and Temporal. They reach etcd through the `membership.etcd` protocol."""
