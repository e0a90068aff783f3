"""Fleets: machines that share one secret find each other, found one federation, and admit later machines.

A node without a federation runs `newcomer`, which finds the others with `contacts` and
chooses a founder with `election`. A member runs the services of `admitting`, `votes` and `meetings`.
"""
