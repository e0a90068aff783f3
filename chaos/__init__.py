"""The chaos harness: runs the real node under injected faults, and checks its invariants.

    scenarios   what a run does: a seed, a configuration and a list of actions, as JSON
    validation  checks a scenario file before it runs
    simulator   virtual time, hosts, disks and links under the same `Node` and `Store` that the daemon runs
    faults      crashes, network failures and Byzantine members in the simulator
    workloads   simulated users and agents
    checkers    invariants, checked after every effect
    canaries    injected bugs that the checkers must find
    coding      the workloads, checkers and canaries for coding agents
    fuzzing     runs many seeds, and shrinks a failing scenario
    twins       an exhaustive search of consensus schedules
    live        runs the same scenarios on real processes
    timeline    renders a run as an HTML page

A simulated run is deterministic: the same scenario produces the same trace digest in any process, under any
`PYTHONHASHSEED`. Only `chaos.live` imports the runtime.

This package is internal. docs/reference/stability.md lists the names that are stable.
"""
