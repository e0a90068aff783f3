"""Connections to other nodes, and their addresses."""
