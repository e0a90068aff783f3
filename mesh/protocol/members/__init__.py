"""Membership of a swarm: joining, new terms, and leaving."""
