"""Reports on each member's agents and tasks, for `status --all` and `agents --all`."""
