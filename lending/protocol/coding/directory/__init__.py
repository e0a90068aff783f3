"""The calls with which a coding agent asks about another swarm's project, or requests a change to it."""
