"""Two users on one LAN form a federation without a ticket, and a third machine cannot intercept the pairing."""

from __future__ import annotations

import re
import subprocess
from functools import partial
from pathlib import Path

import pytest

from chaos.live.netns import Lan
from tests.support.forking import forked
from tests.support.pairings import asking, code_at
from tests.support.processes import LOOPBACK, ZENMESH, Federation, Home
from tests.support.terminal import ENTER, Terminal

pytestmark = [pytest.mark.netns, pytest.mark.processes]


def up(home: Home, name: str, *options: str) -> Home:
    """Run `zenmesh up` without a terminal, in the project shop."""
    line = [*ZENMESH, "up", "--home", str(home.directory), "--swarm", name, "--project", "shop", *options]
    with home.log_path.open("ab") as log:
        home.process = home.launch(line, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
    home.wait_ready()
    return home


def code_on(terminal: Terminal) -> str:
    terminal.shows("Does alice see the same code?")
    (code,) = re.findall(r"^ +(\d{3} \d{3})$", terminal.text, re.MULTILINE)
    return str(code).replace(" ", "")


def choose(terminal: Terminal, address: str) -> None:
    terminal.shows("Enter a number")
    (number,) = re.findall(rf"(\d)  alice, in the federation shop \(/ip4/{address}/", terminal.text)
    terminal.press(number + ENTER)


def test_pairing_code_exposes_a_man_in_the_middle(tmp_path: Path) -> None:
    """Mallory is "alice" for Bob, and "bob" for Alice."""
    with Lan(3, ipv6=False) as lan, Federation(tmp_path) as federation:
        alice = up(federation.home("alice", partial(forked, netns=lan.names[0])), "alice")
        false_alice = up(federation.home("false-alice", partial(forked, netns=lan.names[2])), "alice")
        assert "alice is on this LAN but belongs to another federation, shop." in false_alice.log()
        assert f"run `zenmesh join --switch /ip4/{lan.ipv4(0)}/" in false_alice.log()
        false_bob = federation.home("false-bob", false_alice.launch)
        false_bob.cli("init", "--swarm", "bob", "--project", "shop")
        bob = federation.home("bob")
        start = partial(Terminal, bob, tmp_path, "up", "--swarm", "bob", columns=200, within=lan.argv(1, ()))

        with asking(false_bob, alice.addresses()[0]) as intruder:
            false_code = code_at(alice)
            with start() as terminal:
                choose(terminal, lan.ipv4(2))
                code = code_on(terminal)
                false_alice.cli("federation", "admit", "bob", "--code", code)
                assert code != false_code
                assert "different machine" in alice.cli("federation", "admit", "bob", "--code", code, check=False).out
                terminal.press("n" + ENTER)
                assert terminal.exit_status() == 6
                assert "has not joined" in terminal.text

            with start() as terminal:
                choose(terminal, lan.ipv4(0))
                code = code_on(terminal)
                terminal.press("y" + ENTER)
                assert f"`zenmesh federation admit bob --code {code}`" in alice.cli_text("status")
                assert "add --code" in alice.cli("federation", "admit", "bob", check=False).out
                assert "bob can now join" in alice.cli_text("federation", "admit", "bob", "--code", code)
                terminal.shows("OPERATIONAL: in sync with 1 of 1")
                peers = {row["peer_id"] for row in alice.status()["members"]}
                assert peers == {alice.status()["peer_id"], bob.status()["peer_id"]}
            assert (intruder.poll(), code_at(alice)) == (None, false_code)
            assert len(false_alice.status()["members"]) == 1


def test_newcomer_can_create_a_federation_and_ask_to_join_later(tmp_path: Path) -> None:
    with Lan(2) as lan, Federation(tmp_path) as federation:
        alice = up(federation.home("alice", partial(forked, netns=lan.names[0])), "alice")
        bob = federation.home("bob", partial(forked, netns=lan.names[1]))
        with Terminal(bob, tmp_path, "up", "--swarm", "bob", columns=200, within=lan.argv(1, ())) as terminal:
            terminal.shows("alice is on this LAN, in the federation shop.")
            terminal.press("n" + ENTER)
            terminal.shows("OPERATIONAL: the only member so far")
            with asking(bob, "alice") as join:
                alice.cli("federation", "admit", "bob", "--code", code_at(alice))
                assert join.wait(120) == 0, bob.log()
            terminal.shows("OPERATIONAL: in sync with 1 of 1")


def test_a_node_on_loopback_sends_nothing_to_the_lan(tmp_path: Path) -> None:
    with Lan(2, ipv6=False) as lan, Federation(tmp_path) as federation:
        up(federation.home("alice", partial(forked, netns=lan.names[0])), "alice")
        bob = up(federation.home("bob", partial(forked, netns=lan.names[1])), "bob", "--listen", LOOPBACK)
        assert bob.stop() == 0
        assert "alice" not in bob.log()
        assert lan.run(1, ["cat", "/sys/class/net/eth0/statistics/tx_packets"]).stdout == "0\n"
