"""Fleets: machines that share a secret discover each other, found one federation, and admit later machines.

A node without a federation runs `newcomer`, which discovers the others with `contacts` and chooses a founder with
`election`. A member runs the services in `admitting`, `votes` and `meetings`.
"""
