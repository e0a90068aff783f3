"""Runs one task on one agent, from receiving its files to reporting its end, for JSON lines and plain programs."""
