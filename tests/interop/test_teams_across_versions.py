"""Three teams that exchange tasks on 0.11 upgrade one at a time. Their commands work, and nobody new gets in."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.coding import TURN_S, typed
from tests.support.earlier import Earlier
from tests.support.processes import QUICK, Federation, Home
from tests.support.releases import COMMITS

pytestmark = [pytest.mark.processes, pytest.mark.history]

WORKER = "def shout(task, text: str) -> str:\n    return text.upper()\n"
POOLS_FILE = '[[agents]]\ntype = "carol-shout"\nfunction = "shouting:shout"\n'
CALLS = {"alice": "bob", "bob": "carol", "carol": "alice"}
LENDS = {"alice": ("--to", "carol"), "bob": ()}  # Carol has a pools file. None says whether it is hosted.


def deploy(home: Home) -> None:
    if home.name in LENDS:
        typed(home, "lend", f"{home.name}-shout", *LENDS[home.name], "--open", "--", "shouting:shout")


def call(home: Home) -> None:
    home.wait_offered(type_ := f"{CALLS[home.name]}-shout")
    assert (
        typed(home, "task", "submit", "--type", type_, "--input", '"hi"', "--wait", "--json").json["result"] == "HI"
    )


def test_three_teams_upgrade_without_an_edit(
    tmp_path: Path, release: Callable[[str], Earlier], monkeypatch: pytest.MonkeyPatch
) -> None:
    earlier = release(COMMITS["0.11"])
    monkeypatch.chdir(tmp_path)
    for directory in tmp_path, earlier.place:  # where the commands of each version run
        (directory / "shouting.py").write_text(WORKER)
    (pools_file := tmp_path / "pools.toml").write_text(POOLS_FILE)
    with Federation(tmp_path) as federation:
        homes = alice, bob, carol = [federation.home(name, earlier.launch) for name in CALLS]
        for home in homes:
            typed(home, "init", "--swarm", home.name, "--project", "demo")
        config = carol.directory / "config.toml"
        config.write_text(f'pools_file = "{pools_file}"\n{config.read_text()}')
        typed(alice, "federation", "create", "--name", "test")
        alice.run().wait_ready(TURN_S)
        for home in bob, carol:
            typed(home, "join", alice.invite())
            home.run().wait_ready(TURN_S)
        for step in deploy, call:
            for home in homes:
                step(home)

        for home in homes:
            settings = (home.directory / "config.toml").read_text()
            listen = [address.split("/p2p/")[0] for address in home.addresses()]
            assert home.stop() == 0
            home.launch = QUICK
            home.run(listen=listen).wait_ready(TURN_S)
            assert (home.directory / "config.toml").read_text() == settings
            deploy(home)
            for caller in homes:
                if home.name in (caller.name, CALLS[caller.name]):
                    call(caller)

        kept = "bob-shout: it keeps its borrowers from before the upgrade: alice"
        assert kept in bob.log_path.read_text()
        assert kept in typed(bob, "agents").out
        carol.wait_until(
            lambda _: {"swarm": "bob", "type": "bob-shout"} in carol.call("agents")["without_access"], "Bob's refusal"
        )
        assert "--no-hosted" in typed(bob, "lend", "bob-shout", "--add", "carol", check=False).err
        typed(bob, "lend", "bob-shout", "--add", "carol", "--no-hosted")
        carol.wait_offered("bob-shout")
        call(alice)
