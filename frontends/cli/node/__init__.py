"""Commands for running a node and joining a federation, plus `status` and `invite`."""
