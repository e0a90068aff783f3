"""Commands under "Run a node step by step" in `--help`, with `status` and `invite`."""
