"""Commands under "Lend agents" in `--help`."""
