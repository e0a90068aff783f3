"""OpenTelemetry support that clients, workers and nodes share. It requires only the standard library.

This package is internal. docs/reference/stability.md lists the stable names.
"""
