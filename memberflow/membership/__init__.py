"""The etcd membership domain: data model, safety rules and errors. This package reads no clock and performs no I/O."""
