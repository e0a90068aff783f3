"""Commands under "Get started" in `--help`."""
