"""Durable etcd membership changes on Temporal. The workflows, activities and worker live outside this package."""
