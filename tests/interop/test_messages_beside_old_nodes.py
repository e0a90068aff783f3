"""Nodes from before published messages store and forward them, and a new client can still watch their memory."""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice
from pathlib import Path

import pytest

import zenmesh
from tests.support.earlier import BEFORE_MESSAGES, Earlier
from tests.support.processes import Federation, agree

pytestmark = [pytest.mark.processes, pytest.mark.history]

PATIENCE_S = 120


@pytest.mark.parametrize("gossip", [True, pytest.param(False, marks=pytest.mark.soak)])
def test_an_old_node_forwards_messages(tmp_path: Path, release: Callable[[str], Earlier], gossip: bool) -> None:
    earlier = release(BEFORE_MESSAGES)
    with Federation(tmp_path) as federation:
        shop, billing = federation.form("shop", "billing", gossip_writes=gossip)
        old = federation.home("old", earlier.launch)
        earlier.zenmesh("init", "--swarm", "old", "--project", "demo", "--home", str(old.directory))
        earlier.zenmesh("join", shop.invite(), "--home", str(old.directory))
        old.run().wait_ready(PATIENCE_S)
        old.wait_until(lambda status: all(row["capabilities"] for row in status["members"]), "all addresses known")
        publisher, subscriber, at_old = (zenmesh.connect(home.directory) for home in (shop, billing, old))
        messages = subscriber.subscribe(timeout=PATIENCE_S)
        publisher.publish("orders", "live")
        assert next(messages).value == "live"

        billing.kill()
        publisher.publish_many("orders", ([number, "x" * 10_000] for number in range(200)))
        publisher.memory.put("phase", "done")
        assert next(at_old.memory.watch(prefix="ph", timeout=PATIENCE_S)) == ("phase", "done")
        agree([shop, old])
        shop.kill()
        billing.run()  # only the old node has the messages now
        with pytest.raises(zenmesh.MessagesMissed) as raised:
            next(messages)
        missed = raised.value.missed or 0
        assert [message.value[0] for message in islice(messages, 200 - missed)] == list(range(missed, 200))
        assert at_old.memory.keys() == ["phase"]
        with pytest.raises(zenmesh.UsageError, match="too old"):
            at_old.publish("orders", 1)
