"""Teammates behind two NATs work together through relays, as `docs/start/teammates.md` says."""

from __future__ import annotations

import signal
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from tests.support import small_acp_agent, stepping_agent
from tests.support.coding import TURN_S, repository, submit, typed
from tests.support.processes import ZENMESH, Federation, Home
from tests.support.relay import Internet, RelayProcess, internet, relays_of, wait_carried
from tests.support.trees import named

pytestmark = [pytest.mark.netns, pytest.mark.processes]


class Team:
    """Alice in one home, Bob in the other, and the first relay."""

    def __init__(self, net: Internet, federation: Federation, relay: RelayProcess) -> None:
        self.net, self.federation, self.relay = net, federation, relay
        self.alice = self.up("alice", 0, "--relay", relay.address.text)
        self.alice.wait_until(relays_of(1), "the relay")
        self.bob = self.up("bob", 1, "--join", self.alice.invite())
        self.bob.wait_ready(TURN_S)

    def up(self, name: str, place: int, *options: str) -> Home:
        home = self.federation.home(name, self.net.launch(place))
        line = [*ZENMESH, "up", "--home", str(home.directory), "--swarm", name, "--no-mdns", *options]
        with home.log_path.open("ab") as log:
            home.process = home.launch(line, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        return home


@pytest.fixture
def team(tmp_path: Path) -> Iterator[Team]:
    with internet() as net, net.relay(tmp_path / "relay") as relay, Federation(tmp_path) as federation:
        yield Team(net, federation, relay.start())


def finding(home: Home, name: str) -> dict[str, Any]:
    checks = typed(home, "doctor", "--json", check=False).json["checks"]
    return next(check for check in checks if check["name"] == name)


def ended(home: Home, task: str) -> dict[str, Any]:
    home.wait_until(lambda _: show(home, task)["state"] in ("DONE", "FAILED"), "the end of the task", TURN_S)
    return show(home, task)


def show(home: Home, task: str) -> dict[str, Any]:
    return home.call("task/show", {"task": task})


@pytest.mark.sandbox
def test_conversation_continues_when_its_relay_dies_mid_turn(team: Team, tmp_path: Path) -> None:
    alice, bob, first = team.alice, team.bob, team.relay
    repo = repository(tmp_path / "shop", {"cart.py": "TAX = 0\n"})
    typed(alice, "lend", "small", "--mode", "acp", "--to", "bob", "--", sys.executable, small_acp_agent.__file__)
    typed(bob, "trust", "alice")
    bob.wait_offered("small")
    turn = submit(bob, "$ echo 'TAX = 19' > cart.py", "--type", "small", "--repo", repo, "--wait", "--apply")
    assert (repo / "cart.py").read_text() == "TAX = 19\n"
    wait_carried(bob, alice, first)

    def begin(word: str) -> tuple[str, Path]:
        """Start a turn that runs until the test deletes a marker file. Return the task's id and that file."""
        script = f"$ echo {word} >> notes; touch ~/busy; while [ -e ~/busy ]; do sleep 0.1; done"
        task = submit(bob, script, "--continue", turn["id"])["id"]
        alice.wait_until(lambda _: busy_files(), "the agent at work", TURN_S)
        return task, busy_files()[0]

    def busy_files() -> list[Path]:
        return named(alice.directory, "busy")

    with team.net.relay(tmp_path / "second") as second:
        typed(alice, "up", "--relay", second.start().address.text)
        bob.wait_until(relays_of(2), "the relay that Alice tells him")
        task, busy = begin("two")
        first.kill()
        wait_carried(bob, alice, second)
        busy.unlink()
        turn = ended(bob, task)
        assert (turn["state"], turn["attempt"]) == ("DONE", 1)

        task, busy = begin("three")
        second.kill()
        bob.wait_until(lambda status: status["lifecycle"] != "OPERATIONAL", "the loss of Alice")
        busy.unlink()
        second.start()
        turn = ended(bob, task)
    assert (turn["state"], turn["result"].count("$ echo")) == ("DONE", 3)
    typed(bob, "task", "apply", task)
    assert (repo / "notes").read_text() == "two\nthree\n"


def test_a_second_relay_takes_over_from_one_that_falls_silent(team: Team, tmp_path: Path) -> None:
    alice, bob = team.alice, team.bob
    with team.net.relay(tmp_path / "second") as second:
        typed(bob, "up", "--relay", second.start().address.text)
        alice.wait_until(relays_of(2), "the relay that Bob tells her")
        team.relay.process.send_signal(signal.SIGSTOP)
        wait_carried(bob, alice, second)
        alice.wait_until(relays_of(1), "the silence noticed")
        team.relay.process.send_signal(signal.SIGCONT)
        alice.wait_until(relays_of(2), "the first relay back")


def test_a_move_outlives_a_restart_of_the_relay(team: Team, tmp_path: Path) -> None:
    alice, bob = team.alice, team.bob
    carol = team.up("carol", 0, "--join", bob.invite(), "--listen", "/ip4/0.0.0.0/tcp/4160")
    carol.wait_ready(TURN_S)
    typed(carol, "trust", "alice", "bob")
    wait_carried(carol, alice, None)
    (sent := tmp_path / "files").mkdir()
    (sent / "sent").write_text("hello")
    gate = tmp_path / "gate"

    def lend(lender: Home, offers: int) -> None:
        agent = [sys.executable, stepping_agent.__file__, lender.name]
        typed(lender.lend(type="stepper", mode="lines", command=agent), "reload")
        carol.wait_until(lambda _: len(carol.call("agents")["offers"]) == offers, "the offer")

    lend(alice, 1)
    task = submit(carol, str(gate), "--type", "stepper", "--dir", sent)["id"]
    carol.wait_until(lambda _: show(carol, task)["progress"] > 0, "some progress", TURN_S)
    lend(bob, 2)
    alice.wait_until(lambda _: "bob" in str(alice.call("agents")["offers"]), "Bob's offer")

    team.relay.process.send_signal(signal.SIGSTOP)  # so that the move cannot end before the relay does
    assert alice.call("migrate", {"agent": "stepper-1"})["state"] == "MOVING"
    team.relay.kill()
    team.relay.start()
    carol.wait_until(lambda _: show(carol, task)["swarm"] == "bob", "the move", TURN_S)
    gate.touch()
    assert ended(carol, task)["result"] == {"starts": ["alice", "bob"], "sent": "hello"}


def test_non_members_cannot_block_members_and_an_open_port_replaces_the_relay(team: Team) -> None:
    alice, bob, net, relay = team.alice, team.bob, team.net, team.relay
    sources = [f"198.51.100.{host}" for host in range(100, 108)]
    net.give_stranger(sources)
    guessed = replace(relay.address, token="x" * 32).text
    flood = [sys.executable, "-m", "tests.support.relay_strangers", guessed, *sources]
    with net.lan.exec(net.NON_MEMBER, flood, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as strangers:
        assert all(strangers.stdout.readline() for _ in range(8))
        bob.stop()
        bob.run(listen=()).wait_ready(TURN_S)
        alice.put("plan", "ship it")
        bob.wait_for("plan", {"alice": "ship it"})
        counted = relay.metrics()
        assert strangers.poll() is None
        strangers.communicate()
    assert counted["nodes"] == 2
    assert counted["admissions_total"] == 3
    assert counted["connections_refused_total"] > 0

    closed = finding(bob, "reach")
    assert f"sees this node at {net.public(net.ROUTERS[1])}, but cannot connect to it on port 4150" in closed["found"]
    net.forward(1, 4150)
    outside = f"/ip4/{net.public(net.ROUTERS[1])}/tcp/4150"
    assert f'announce = ["{outside}"]' in finding(bob, "reach")["advice"]
    bob.stop()
    bob.configure(announce=[outside]).run(listen=()).wait_ready(TURN_S)
    wait_carried(alice, bob, None)
    assert finding(bob, "reach")["state"] == "ok"


def test_invite_and_join_explain_a_missing_relay(tmp_path: Path) -> None:
    with internet() as net, Federation(tmp_path) as federation:
        alice, bob = (federation.home(name, net.launch(place)).init() for place, name in enumerate(("alice", "bob")))
        alice.create_federation()
        alice.run(listen=()).wait_ready()
        invited = typed(alice, "invite")
        assert "only works on this network or VPN" in invited.err
        bob.join(invited.out)
        told = bob.run(listen=()).wait_until(lambda status: "Tried" in status["lifecycle_reason"], "what was tried")
        assert f"/ip4/{net.private(0)}/tcp/4150 (no " in told["lifecycle_reason"]
        assert "zenmesh up --relay" in told["lifecycle_reason"]
