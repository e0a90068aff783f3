"""Commands under "Connect other programs" in `--help`."""
