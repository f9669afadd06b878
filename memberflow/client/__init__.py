"""Client code that starts, observes and controls changes through Temporal. Terminal output belongs in `cli`."""
