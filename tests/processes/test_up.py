"""`zenmesh up` takes a newcomer from nothing to a running federation, and is safe to repeat."""

from __future__ import annotations

import tempfile
from pathlib import Path
from subprocess import DEVNULL

import pytest

from frontends.cli.first_steps.up import name_from
from tests.support.commands import command, conforms
from tests.support.pairings import code_at
from tests.support.processes import LOOPBACK, ZENMESH, Federation, Home
from tests.support.terminal import ENTER, Terminal


def start_up(home: Home, *arguments: str, typed: str = "") -> Home:
    line = [*ZENMESH, "up", "--home", str(home.directory), "--listen", LOOPBACK, "--no-mdns", *arguments]
    project = home.directory.with_name("Grüne Shop")
    project.mkdir(exist_ok=True)
    with tempfile.TemporaryFile() as stdin, home.log_path.open("ab") as log:
        stdin.write(typed.encode())
        stdin.seek(0)
        home.process = home.launch(line, stdin=stdin, stdout=log, stderr=log, cwd=project)
    return home


def up(home: Home, *arguments: str, typed: str = "") -> Home:
    start_up(home, *arguments, typed=typed).wait_ready(60)
    return home


@pytest.mark.smoke
@pytest.mark.processes
def test_up_creates_joins_and_restarts(tmp_path: Path) -> None:
    with Federation(tmp_path) as federation:
        alice = up(federation.home("alice"))
        assert alice.status()["federation_name"] == "grune-shop"
        assert "\nmdns = false\n" in (alice.directory / "config.toml").read_text()
        ticket = alice.invite()
        bob = up(federation.home("bob"), "--swarm", "bob", "--join", "-", typed=f"{ticket}\r\n")
        assert bob.status()["federation_id"] == alice.status()["federation_id"]

        again = bob.cli("up", "--join", ticket).json
        conforms(again, "up")
        assert again["pid"] == bob.status()["pid"]
        assert "is already set to 'bob'" in bob.cli("up", "--swarm", "other", check=False).json["error"]["message"]

        bob.stop()
        assert len(up(bob).status()["members"]) == 2

        stranger = federation.home("carol").init()
        stranger.create_federation("elsewhere")
        assert stranger.cli("up", "--join", ticket, check=False).json["error"]["kind"] == "rejected"
        refused = stranger.cli("join", "--switch", ticket, check=False).json["error"]
        assert refused["kind"] == "rejected"
        assert "rejected the join request: the ticket has already been used" in refused["message"]
        assert stranger.cli("federation", "genesis").json["federation_name"] == "elsewhere"


@pytest.mark.processes
def test_join_needs_only_an_address_and_the_members_approval(tmp_path: Path) -> None:
    with Federation(tmp_path) as federation:
        alice = up(federation.home("alice"), "--swarm", "alice")
        line = "--swarm", "bob", "--bootstrap", alice.addresses()[0]
        bob = start_up(federation.home("bob"), *line)
        code = code_at(alice)
        assert len(alice.status()["members"]) == 1
        alice.cli("federation", "admit", "bob", "--code", code)
        bob.wait_ready(60)
        assert f"--code {code}" in bob.log()
        bob.stop()
        assert len(up(bob, *line).status()["members"]) == 2
        assert f"zenmesh up --bootstrap {line[-1]}\n" in alice.log()


@pytest.mark.processes
def test_a_swarm_that_is_admitted_before_it_confirms_the_code_is_not_told_to_wait(tmp_path: Path) -> None:
    with Federation(tmp_path) as federation:
        alice, bob = up(federation.home("alice"), "--swarm", "alice"), federation.home("bob").init()
        with Terminal(bob, tmp_path, "join", alice.addresses()[0], columns=200) as terminal:
            terminal.shows("Does alice see the same code?")
            alice.cli("federation", "admit", "bob", "--code", code_at(alice))
            terminal.press("y" + ENTER)
            terminal.shows("alice has approved your request.")
            assert "Waiting for alice" not in terminal.text


@pytest.mark.processes
def test_a_first_start_waits_for_its_member_and_outlives_a_restart_of_either(tmp_path: Path) -> None:
    with Federation(tmp_path) as federation:
        alice = up(federation.home("alice"), "--swarm", "alice")
        address = alice.addresses()[0]
        listen = "--listen", address.rpartition("/p2p/")[0]
        alice.stop()
        bob = start_up(federation.home("bob"), "--swarm", "bob", "--bootstrap", address)
        waiting = bob.wait_until(lambda status: "keep trying" in status["lifecycle_reason"], "a failed dial")
        assert waiting["waiting_for"] == [address]

        alice.run(*listen)
        first = code_at(alice)
        bob.kill()
        asked = start_up(bob).wait_until(lambda status: "code" in status["pending_join"], "a new code")
        code = asked["pending_join"]["code"]
        assert [row["code"] for row in alice.status()["pairings"]] == [first, code]
        alice.cli("federation", "admit", "bob", "--code", code)
        assert bob.wait_ready(60)["federation_id"] == alice.status()["federation_id"]


@pytest.mark.processes
def test_a_swarm_that_is_alone_switches_by_address_without_a_terminal(tmp_path: Path) -> None:
    with Federation(tmp_path) as federation:
        alice, bob = (up(federation.home(name), "--swarm", name) for name in ("alice", "bob"))
        line = [*ZENMESH, "join", "--switch", alice.addresses()[0], "--home", str(bob.directory)]
        with bob.log_path.open("ab") as log, bob.launch(line, stdin=DEVNULL, stdout=log, stderr=log) as join:
            alice.cli("federation", "admit", "bob", "--code", code_at(alice))
            assert join.wait(120) == 0, bob.log()
        assert bob.status()["federation_id"] == alice.status()["federation_id"]


@pytest.mark.processes
def test_up_with_a_ticket_offers_the_switch_to_a_swarm_that_is_alone(tmp_path: Path) -> None:
    with Federation(tmp_path) as federation:
        alice = up(federation.home("alice"), "--swarm", "alice", "--federation", "team")
        bob = up(federation.home("bob"), "--swarm", "bob", "--federation", "own")
        ticket = alice.invite()
        for answer, code, name in (("n", 6, "own"), ("y", 0, "team")):
            with Terminal(bob, tmp_path, "up", "--join", ticket, columns=200) as terminal:
                terminal.shows("Leave the federation own and join team? [y/n]")
                terminal.press(answer + ENTER)
                assert terminal.exit_status() == code, terminal.text
            assert bob.status()["federation_name"] == name


@pytest.mark.processes
def test_join_by_address_starts_a_vote_under_the_vote_policy(tmp_path: Path) -> None:
    with Federation(tmp_path) as federation:
        alice, bob = federation.home("alice").init(), federation.home("bob").init()
        alice.cli("federation", "create", "--name", "guild", "--admission", "vote")
        assert bob.cli("join", up(alice).addresses()[0]).json["state"] == "kept"
        start_up(bob)
        asked = alice.wait_until(lambda status: status["pending_joins"], "a request to join")
        assert (len(asked["members"]), asked["pairings"]) == (1, [])
        alice.cli("federation", "admit", "bob")
        bob.wait_ready(60)


@pytest.mark.parametrize("way", [("--join", "zm1nonsense"), ("--bootstrap", "/ip4/127.0.0.1/tcp/4150")])
def test_invalid_ticket_or_address_creates_no_home(tmp_path: Path, way: tuple[str, str]) -> None:
    assert command("up", *way, "--home", str(tmp_path / "new")).code == 2
    assert not (tmp_path / "new").exists()


@pytest.mark.parametrize(
    ("text", "name"), [("Zoë's MacBook", "zoe-s-macbook"), (".config", "config"), ("商店", "x"), ("a" * 99, "a" * 40)]
)
def test_any_text_yields_a_valid_swarm_name(text: str, name: str) -> None:
    assert name_from(text, "x") == name
