"""Borrowers' work on this node's own projects: the drafts, and the reviews of their changes."""
