"""Commands for lending agents and migrating their work."""
