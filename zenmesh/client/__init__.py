"""The client of one node: its transports, its operations, and the handle of a task."""
