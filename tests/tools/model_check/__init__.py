"""The model check: every small cluster, also with lost evidence. docs/design.md explains it."""
