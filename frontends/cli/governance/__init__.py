"""Commands under "Decide together" in `--help`."""
