"""The agent directory: what this swarm publishes about its own agents, and what it learns about others'."""
