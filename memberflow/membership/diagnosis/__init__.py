"""Messages and hints that explain the state of a cluster. They decide nothing."""
