"""An in-memory fake of an etcd cluster, and helpers that run changes against it."""
