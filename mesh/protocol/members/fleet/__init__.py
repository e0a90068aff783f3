"""Fleets: machines that share a secret discover each other, create a single federation, and admit later machines.

A node without a federation runs the `newcomer` state machine, which uses `contacts` to discover the other machines
and `election` to choose a founder. A member runs the services in `admitting`, `votes`, `meetings` and `machines`.
With `--autopilot`, voters also run the `autopilot` service, and machines that could replace a voter run `standby`.
"""
