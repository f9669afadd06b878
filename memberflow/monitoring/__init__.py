"""A worker's Prometheus metrics and its liveness and readiness probes."""
