"""Simulated coding agents, their users, and the owners of the projects that they change."""
