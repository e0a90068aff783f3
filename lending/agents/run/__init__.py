"""Runs one task on one agent, from receiving its files to reporting its result, in any agent mode."""
