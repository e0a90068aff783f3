"""What commands and programs share when they use a node."""
