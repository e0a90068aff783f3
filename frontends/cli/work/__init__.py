"""Commands under "Get work done" in `--help`."""
