"""Measures every performance claim of zenmesh, as a ratio to a baseline of the same run: `python -m benchmarks`."""
