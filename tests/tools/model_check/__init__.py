"""The model check: every small cluster, under every way of losing evidence. docs/design.md explains it."""
