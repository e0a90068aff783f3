"""Measures each of zenmesh's performance claims, relative to a baseline from the same run: `python -m benchmarks`."""
