"""How a swarm joins, begins a new term, and leaves."""
