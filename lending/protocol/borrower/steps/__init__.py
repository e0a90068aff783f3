"""The borrower's side of durable steps: stored results, once-only grants, subtasks and started tasks.

The worker's side is in `zenmesh.agent.steps`.
"""
