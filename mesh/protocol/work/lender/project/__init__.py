"""Work on a project of this node: its drafts, and the reviews of its changes."""
