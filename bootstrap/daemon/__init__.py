"""The node daemon and the background workers that it starts."""
