"""`memberflow exec`: decides how a member starts on this machine, and replaces the process with etcd."""
