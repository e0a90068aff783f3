"""Commands under "Maintain and repair" in `--help`, with `init` and `version`."""
