"""A node from before relays works beside members that use one."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.coding import TURN_S, submit, typed
from tests.support.commands import command
from tests.support.earlier import BEFORE_CHECKPOINTS, Earlier
from tests.support.processes import Federation
from tests.support.relay import NOWHERE, RelayProcess, relays_of, wait_carried

pytestmark = [pytest.mark.processes, pytest.mark.history]


def test_an_old_node_joins_by_a_ticket_with_a_relay_and_is_told_nothing_of_it(
    tmp_path: Path, release: Callable[[str], Earlier]
) -> None:
    earlier = release(BEFORE_CHECKPOINTS)
    with RelayProcess(tmp_path / "relay") as relay, Federation(tmp_path) as federation:
        alice, bob = (federation.home(name).init() for name in ("alice", "bob"))
        alice.configure(relays=[relay.start().address.text]).create_federation()
        alice.run().wait_ready(TURN_S)
        alice.wait_until(relays_of(1), "the relay")
        bob.configure(announce=[NOWHERE]).lend(type="echo", command=["cat"]).join(alice.invite())
        bob.run().wait_ready(TURN_S)

        old = federation.home("old", earlier.launch)
        typed(old, "init", "--swarm", "old", "--project", "demo")
        typed(old, "join", bob.invite())
        old.run().wait_ready(TURN_S)
        wait_carried(bob, old, None)
        assert submit(old, "hello", "--type", "echo", "--wait")["result"] == "hello"
        assert not any(name.startswith(("offence", "unknown")) for name in old.status()["counters"])
        asked = [answer["peer_id"] for answer in bob.call("reach")["answers"]]
        assert sorted(asked) == sorted([relay.address.peer, alice.status()["peer_id"]])
        wait_carried(bob, old, None)

        upgraded = command("up", "--relay", relay.address.text, "--home", str(old.directory))
        assert (upgraded.code, "relays require zenmesh 0.4 or newer" in upgraded.err) == (0, True)
