"""Stores the chunks of files that tasks send and return, and the archive of ended tasks."""
