"""Runs a scenario on real processes and injects its faults from outside: `zenmesh chaos live`.

    a file, or stories ──► scenario ──► player ──► cluster ──► swarms (zenmesh processes) on namespaces or relays
                                          └─► users, writers, submitters ──► evidence ──► checks ──► violations

The scenarios are those of the simulator (`chaos.scenarios.scenario`). Nothing here looks inside a node. The evidence
is what a user can see: the control API, the trace files, exit codes and memory use. The checks are pure functions of
that evidence, and a scenario can add a command of its own.
"""
