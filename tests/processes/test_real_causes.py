"""A clone and a reinstalled machine are diagnosed correctly, and the suggested commands work as printed."""

from __future__ import annotations

import re
import shlex
import shutil
from pathlib import Path

import pytest

from tests.support.processes import Federation, Home, agree, all_vote

pytestmark = pytest.mark.processes


def advised(text: str, command: str, **placeholders: object) -> list[str]:
    """Return the arguments of the advised `zenmesh COMMAND …`, with its placeholders filled."""
    found = re.search(rf"`zenmesh ({command}[^`]*)`", text)
    assert found, text
    return [str(placeholders.get(word, word)) for word in shlex.split(found[1])]


def reinstall(home: Home, inviter: Home) -> str:
    """Replace the home by a new one of the same name. Return the refusal of its join, and stop its node."""
    home.kill()
    shutil.rmtree(home.directory)
    inviter.wait_until(
        lambda seen: any(row["swarm"] == home.name and not row["connected"] for row in seen["members"]), "the loss"
    )
    home.init().join(inviter.invite())
    refused = home.run().wait_until(lambda seen: seen["pending_join"]["state"] == "rejected", "the refusal")
    home.stop()
    return str(refused["lifecycle_reason"])


def test_reinstalled_machine_rejoins_with_and_without_its_root_key(tmp_path: Path) -> None:
    with Federation(tmp_path) as federation:
        ann, bob, cyd = federation.govern("ann", "bob", "cyd", default="approve")
        old_id, stick = cyd.status()["swarm_id"], tmp_path / "root.key"
        shutil.move(cyd.directory / "keys/root.key", stick)
        recover = advised(reinstall(cyd, ann), "recover", FILE=stick)
        assert recover[-2:] == ["--home", str(cyd.directory)]
        cyd.cli(*recover[:-2])
        back = cyd.run().wait_until(lambda seen: seen["role"] == "queen" and not seen["read_only"], "the new term")
        assert (back["swarm_id"], back["term"]) == (old_id, 2)
        ann.wait_until(all_vote, "all votes")

        ann.cli(*advised(reinstall(cyd, ann), "federation expel"))
        ann.wait_until(lambda seen: len(seen["members"]) == 2, "the expulsion")
        assert cyd.run().wait_ready()["swarm_id"] != old_id
        agree([ann, bob, cyd])


def test_clone_is_reported_on_all_nodes_before_it_writes(tmp_path: Path) -> None:
    with Federation(tmp_path) as federation:
        ann, bob = federation.govern("ann", "bob")
        clone = federation.home("clone")
        bob.stop()
        shutil.copytree(bob.directory, clone.directory)
        bob.run().wait_ready()
        for home in (clone.run(), bob, ann):
            seen = home.wait_until(lambda seen: seen["clones"], "the warning")
            assert "two nodes are running with the keys of bob" in " ".join(seen["warnings"])
        checks = clone.cli("doctor", check=False).json["checks"]
        assert [check["state"] for check in checks if check["name"] == "clone"] == ["warning"]
        clone.stop()
        bob.put("alive", True)
        agree([ann, bob])
