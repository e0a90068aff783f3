"""Sessions: tasks that run one at a time, in order, and share a state."""
