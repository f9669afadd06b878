"""The end-to-end harness: real etcd clusters behind relays, a Temporal server, a worker and the CLI."""
