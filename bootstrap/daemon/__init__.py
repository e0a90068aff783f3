"""The running node, and what it starts around itself."""
