"""A task costs few frames, and little work for the members that have no part in it."""

from __future__ import annotations

from typing import Any

import pytest

from lending.protocol.commands.task_commands import GetAgents
from lending.protocol.lender.offers import OFFERS_PAUSE, OwnOffers
from tests.support.borrower import pool, running, sim_of, submit, wait
from tests.support.lenders import ask
from wire.frame import code_of
from wire.types import MessageType


def test_the_last_result_is_acknowledged_together_with_the_release() -> None:
    sim, _ = sim_of({"beta": (pool(),)}, "alpha", "beta")
    sent: dict[int | None, int] = {}

    def note(host: object, peer: object, effect: Any) -> bytes:
        sent[code_of(effect.message)] = sim.world.now
        return effect.message

    sim.world.tamper = note
    assert wait(sim, submit(sim))["state"] == "DONE"
    sim.world.run_until(lambda: MessageType.TASK_ACK in sent)
    assert sent[MessageType.TASK_ACK] == sent[MessageType.LEASE_RELEASE]


def test_uninvolved_member_receives_grant_updates_in_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    sim, agents = sim_of({"beta": (pool(count=6),)})
    built, real = [], OwnOffers.of
    monkeypatch.setattr(OwnOffers, "of", lambda offers, peer, now: built.append(peer) or real(offers, peer, now))
    for _ in range(5):
        running(sim, agents)
    assert built.count(sim["gamma"].peer) <= 3
    sim.world.run(OFFERS_PAUSE)
    assert [offer["free"] for offer in ask(sim, "gamma", GetAgents())["offers"]] == [1]
