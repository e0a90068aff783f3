"""Commands for tasks, plans, conversations, agents and shared memory."""
