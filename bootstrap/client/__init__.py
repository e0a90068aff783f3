"""Helpers for the commands and programs that use a node."""
