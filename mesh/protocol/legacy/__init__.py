"""The creator's rule: federations in which one swarm signs all blocks."""
