"""The client side of plans: parse the plan file, select the files for its steps, and follow a run.

This package is internal. docs/reference/stability.md lists the stable names.
"""
