"""The agent directory: publishes this swarm's agents, and tracks the agents of other swarms."""
