"""Commands for tasks, sessions, agents and shared memory."""
