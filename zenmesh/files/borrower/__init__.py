"""The borrower's side: send a repository, and use a task's result to diff, apply, branch or start the next turn."""
