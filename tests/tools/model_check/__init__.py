"""The model check: every small cluster, with and without lost evidence. docs/design.md explains it."""
