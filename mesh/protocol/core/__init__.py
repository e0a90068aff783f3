"""What all services of a node share."""
