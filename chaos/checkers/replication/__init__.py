"""Checks the replicated logs: their durability, authenticity and convergence, and published messages."""
