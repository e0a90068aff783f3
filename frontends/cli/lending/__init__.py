"""Commands for lending agents, reviewing their changes and migrating their work."""
