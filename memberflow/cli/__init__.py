"""The command-line interface: one module per command, named after it, plus the modules that they share."""
