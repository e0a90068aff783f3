"""Checks leases and tasks: who runs a task and within which limits, moves and takeovers."""
