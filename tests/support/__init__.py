"""Shared test support: the harness, fault injection, a fake etcd, and checks."""
