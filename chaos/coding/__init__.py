"""Simulated coding agents and their users, the checkers of their guarantees, and the bugs that those must find."""
