"""The `chaos` commands: test a federation under faults."""
