"""Runs agents as supervised processes, and checkpoints and restores their work."""
