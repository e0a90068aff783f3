"""Serves the calls that a running task makes through its socket: shared memory, topics and subtasks."""
