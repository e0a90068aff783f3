"""Checks how members treat each other: failover, fencing, fleets, rollouts, penalties and resource limits."""
