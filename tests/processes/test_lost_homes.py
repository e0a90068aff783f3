"""Swarms that lost their home recover with their root key, using the manual's commands in real processes."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from mesh.protocol.commands import FailureKind
from tests.support.processes import Federation, Home, Status, all_vote

pytestmark = pytest.mark.processes


def speaks(status: Status) -> bool:
    return status["lifecycle"] == "OPERATIONAL" and status["role"] == "queen" and not status["read_only"]


def begin_term(home: Home) -> None:
    home.stop()
    home.cli("recover", "--new-term")
    home.run().wait_until(speaks, "the new term")


def test_recovery_without_an_archive_learns_the_last_term_from_members(tmp_path: Path) -> None:
    with Federation(tmp_path) as federation:
        alpha, beta = federation.govern("alpha", "beta")
        begin_term(beta)
        beta.put("plan", 1)
        alpha.wait_for("plan", {"beta": 1})
        beta.kill()
        root = (beta.directory / "keys" / "root.key").read_bytes()
        shutil.rmtree(beta.directory)

        beta.init()
        (beta.directory / "keys" / "root.key").write_bytes(root)
        beta.join("--peer", alpha.addresses()[0])
        status = beta.run().wait_until(speaks, "the term after the last")
        assert status["term"] == 3
        beta.wait_for("plan", {"beta": 1})
        beta.put("plan", 2)
        alpha.wait_for("plan", {"beta": 2})
        beta.stop()
        beta.run().wait_until(speaks, "the same term again")
        assert beta.status()["term"] == 3


@pytest.mark.smoke
def test_only_member_recovers_from_an_archive(tmp_path: Path) -> None:
    """No other member can confirm the new term, so the root key does. Each message names the next command."""
    with Federation(tmp_path) as federation:
        alpha = federation.govern("alpha")[0]
        alpha.put("plan", 1)
        alpha.stop()
        archive, root = str(tmp_path / "alpha.tar"), str(tmp_path / "root.key")
        alpha.cli("home", "export", archive)
        (alpha.directory / "keys" / "root.key").rename(root)
        shutil.rmtree(alpha.directory)

        alpha.cli("home", "restore", archive)
        assert "with --alone" in alpha.cli_text("recover", "--new-term", "--root-key", root)
        waits = alpha.run().wait_ready()
        assert "`zenmesh recover --new-term --alone`" in waits["read_only"]
        assert "`zenmesh recover --new-term --alone`" in waits["quorum"]["remedy"]
        alpha.stop()
        begun = alpha.cli("recover", "--new-term", "--alone", "--root-key", root).json
        assert (begun["term"], begun["ordered"]) == (2, True)
        alpha.run().wait_until(lambda status: speaks(status) and all_vote(status), "the new term")
        assert alpha.get("plan") == {"alpha": 1}
        alpha.put("plan", 2)

        beta = federation.home("beta").init()
        beta.join(alpha.invite())
        beta.run().wait_ready()
        beta.wait_until(all_vote, "another member with a vote")
        beta.wait_for("plan", {"alpha": 2})
        alpha.stop()
        refused = alpha.cli("recover", "--new-term", "--alone", "--root-key", root, check=False)
        assert refused.code == int(FailureKind.REJECTED)
        assert "beta can confirm" in refused.json["error"]["message"]


def test_only_member_recovers_from_disk_damage(tmp_path: Path) -> None:
    """The member may have lost its own votes, and nobody can report them. So it starts a new term."""
    with Federation(tmp_path) as federation:
        alpha = federation.govern("alpha")[0]
        for number in range(6):
            alpha.put(f"k{number}", number)
        alpha.kill()
        journal = next((alpha.directory / "state").glob("journal-*.log"))
        raw = bytearray(journal.read_bytes())
        raw[len(raw) * 3 // 5] ^= 0xFF
        journal.write_bytes(raw)
        alpha.run().wait_until(
            lambda status: "--alone" in status["quorum"]["remedy"] and status["read_only"], "what to do"
        )
        alpha.stop()
        alpha.cli("recover", "--new-term", "--alone")
        alpha.run().wait_until(lambda status: speaks(status) and all_vote(status), "the new term")
        assert alpha.get("k0") == {"alpha": 0}
        alpha.put("k0", 7)
        alpha.kill()
        alpha.run().wait_until(lambda status: speaks(status) and all_vote(status), "the same after a crash")
        assert alpha.get("k0") == {"alpha": 7}
