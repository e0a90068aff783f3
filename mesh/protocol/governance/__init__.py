"""The node's part in consensus, proposals and voting."""
