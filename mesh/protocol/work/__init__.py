"""Leases, tasks and the migration of agents."""
