"""Starts an agent's process and controls what it can access: its command, sandbox, tools and supervisor."""
