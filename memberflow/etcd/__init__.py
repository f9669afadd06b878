"""The etcd membership client, built on etcd3's channels with newer stubs. Only this package uses gRPC directly."""
