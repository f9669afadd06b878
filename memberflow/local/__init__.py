"""A complete single-machine deployment: the local Temporal dev server, a worker, and etcd for the demo and tests."""
