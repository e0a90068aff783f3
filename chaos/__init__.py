"""The chaos harness: runs the real node in a deterministic simulation, injects faults, and checks invariants.

    scenario   a seed, a configuration and a list of actions, as JSON
    world      virtual time, hosts, links, gossip; runs the same `Node` and the same `Store` as the daemon
    checkers   invariants, judged after every effect
    twins      an exhaustive search of consensus schedules

Everything in the world follows from the scenario: the same file gives the same trace digest, in any process, under
any `PYTHONHASHSEED`. Nothing here imports trio, libp2p or the runtime.

This package is internal. docs/reference/stability.md says which names keep working.
"""

import zenmesh  # noqa: F401  it keeps the imports of earlier releases working
