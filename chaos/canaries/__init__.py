"""Injected bugs ("canaries") that the harness must detect. Each breaks one guarantee.

Injected bugs live entirely outside the product code. `Scenario.canary` selects one, and the simulator uses that bug's
rules in place of the correct ones. A real bug that breaks the same guarantee would be detected in the same way.

Importing a module below registers its bugs, with the `canary` decorator of `chaos.canaries.catalog`.
"""

import chaos.coding.canaries  # noqa: F401
from chaos.canaries import (  # noqa: F401
    departures,
    durability,
    fleet,
    hosted,
    lending,
    moving,
    network,
    parties,
    questions,
    reliance,
    replication,
    shared_log,
    succession,
    tallying,
    trust,
    voting,
    workers,
)
from chaos.canaries.catalog import CANARIES, Canary

__all__ = ["CANARIES", "Canary"]
