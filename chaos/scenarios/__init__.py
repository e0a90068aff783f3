"""Scenarios, which describe chaos runs: the file format, the named scenarios, and a random scenario generator."""
