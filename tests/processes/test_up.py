"""`zenmesh up` takes a newcomer from nothing to a running federation, and is safe to repeat."""

from __future__ import annotations

import tempfile
from pathlib import Path

import pytest

from bootstrap.cli.first_steps.up import name_from
from tests.support.commands import command, conforms
from tests.support.processes import LOOPBACK, ZENMESH, Federation, Home


def up(home: Home, *arguments: str, typed: str = "") -> Home:
    line = [*ZENMESH, "up", "--home", str(home.directory), "--listen", LOOPBACK, "--no-mdns", *arguments]
    project = home.directory.with_name("Grüne Shop")
    project.mkdir(exist_ok=True)
    with tempfile.TemporaryFile() as stdin, home.log_path.open("ab") as log:
        stdin.write(typed.encode())
        stdin.seek(0)
        home.process = home.launch(line, stdin=stdin, stdout=log, stderr=log, cwd=project)
    home.wait_ready(60)
    return home


@pytest.mark.smoke
@pytest.mark.processes
def test_up_founds_joins_and_starts_again(tmp_path: Path) -> None:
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
        assert "is 'bob'" in bob.cli("up", "--swarm", "other", check=False).json["error"]["message"]

        bob.stop()
        assert len(up(bob).status()["members"]) == 2

        stranger = federation.home("carol").init()
        stranger.create_federation("elsewhere")
        assert stranger.cli("up", "--join", ticket, check=False).json["error"]["kind"] == "rejected"
        refused = stranger.cli("join", "--switch", ticket, check=False).json["error"]
        assert refused["kind"] == "rejected"
        assert "stays in its own federation: the federation refused: the ticket was used" in refused["message"]
        assert stranger.cli("federation", "genesis").json["federation_name"] == "elsewhere"


def test_a_bad_ticket_makes_no_home(tmp_path: Path) -> None:
    assert command("up", "--join", "zm1nonsense", "--home", str(tmp_path / "new")).code == 2
    assert not (tmp_path / "new").exists()


@pytest.mark.parametrize(
    ("text", "name"), [("Zoë's MacBook", "zoe-s-macbook"), (".config", "config"), ("商店", "x"), ("a" * 99, "a" * 40)]
)
def test_any_text_gives_a_name(text: str, name: str) -> None:
    assert name_from(text, "x") == name
