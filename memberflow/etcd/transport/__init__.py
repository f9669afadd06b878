"""Sends requests to etcd: connections, TLS, authentication, and the causes of failures."""
