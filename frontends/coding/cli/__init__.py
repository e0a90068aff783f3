"""The commands for coding agents, and the parts of `task`, `lend` and `status` that only they need."""
