"""The code that all services of a node share."""
