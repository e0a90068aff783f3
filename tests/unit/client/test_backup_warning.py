"""The client shows one warning for each change that a backup has not received."""

from __future__ import annotations

import json

import pytest

import zenmesh
from chaos.simulator.customers import row_in
from mesh.api import routes
from mesh.protocol.commands import Success
from tests.support.backed import backed, lose_copies
from wire.time import SECOND


class LaggingQueen:
    """A transport to a simulated node whose backup receives nothing."""

    def __init__(self):
        self.sim, agents = backed()
        agents.takes = 3600 * SECOND
        lose_copies(self.sim)

    def request(self, method, target, body=b""):
        outcome = self.sim.world.ask(self.sim["alpha"], routes.parse(target.removeprefix(routes.PREFIX), body))
        status, answer = routes.answer(Success(result=row_in(outcome)))
        return status, json.dumps(answer).encode()


@pytest.mark.long
def test_each_change_warns_once():
    warnings = []
    task = zenmesh.connect(LaggingQueen(), on_warning=warnings.append).submit("indexer")
    task.send("item", 1)
    task.send("item", 2)
    task.refresh()
    task.cancel()
    assert [warning.code for warning in warnings] == ["backup_behind"] * 4 + ["messages_unreceived"]
