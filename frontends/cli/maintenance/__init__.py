"""Commands for maintaining and repairing a node, plus `init` and `version`."""
