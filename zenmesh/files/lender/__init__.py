"""The lender's side: write a task's directory, and pack the agent's changes to it."""
