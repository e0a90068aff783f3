"""Runs a scenario on real processes and injects its faults from outside: `zenmesh chaos live`.

    a file, or stories ──► scenario ──► player ──► cluster ──► swarms (zenmesh processes) on namespaces or relays
                                                   └─► users, writers, submitters ──► evidence ──► checks ──►
                                                   violations

Live runs use the same scenario format as the simulator (`chaos.scenarios.scenario`). This package never inspects a
node's internals. The evidence is limited to what a user can see: the control API, the trace files, exit codes and
memory use. The checks are pure functions of that evidence, and a scenario can add its own check command.
"""
