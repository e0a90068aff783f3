"""The borrower's side: send a repository, and turn a result into a diff, an apply, a branch or the next turn."""
