"""The `chaos` commands: test a federation with fault injection."""
