"""Helpers shared by the packages that run agents."""
