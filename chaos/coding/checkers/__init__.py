"""Checks coding agents: conversations, steering, questions to projects, change requests and reviews."""
