"""A swarm's membership in a federation: joining, starting new terms, and leaving."""
