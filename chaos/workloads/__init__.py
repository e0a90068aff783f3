"""Simulated users and agents, which keep the nodes busy while faults are injected."""
