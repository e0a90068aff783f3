"""Fleets: machines that share a secret discover each other, found one federation, and admit later machines.

A node without a federation runs `newcomer`, which discovers the others with `contacts` and chooses a founder with
`election`. A member runs the services in `admitting`, `votes` and `meetings`. With `--autopilot`, a
voter also runs `autopilot`, and a machine that could replace one runs `standby`.
"""
