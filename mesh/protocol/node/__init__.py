"""Assembles a node from its services, and reports its status."""
