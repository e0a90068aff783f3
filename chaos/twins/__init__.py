"""Exhaustive Twins testing: explores every schedule of four queens, one of which has two instances.

    for doubled in range(QUEENS):
        found = explore(Plan(views=2, grain=Grain.PHASE, doubled=doubled))
        assert found.violation is None, found.path

Two honest instances with one key produce every Byzantine behaviour that needs no forgery: two proposals, two votes,
amnesia and silence (Bano et al., "Twins: BFT Systems Made Robust", OPODIS 2021). The exploration runs the real
replicas of `consensus.bft`, with real signatures:

    queens            the five processes
    explored_states   the cached states and transitions of each process
    patterns          the delivery patterns
    exploring         the breadth-first search
    judging           the invariants of each step

Whole nodes, disk faults and wrong clocks are not modelled here. `chaos.simulator.world` simulates them.
"""

from __future__ import annotations

from chaos.twins.exploring import Found, Grain, Plan, explore
from chaos.twins.judging import Broken
from chaos.twins.queens import QUEENS

__all__ = ["QUEENS", "Broken", "Found", "Grain", "Plan", "explore"]
