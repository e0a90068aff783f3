"""History and commits between two real nodes, with the git steps in the closed sandbox."""

from __future__ import annotations

from pathlib import Path

import pytest

from bootstrap.home.home import Home
from tests.support import workshop
from tests.support.agents import bubblewrap
from tests.support.commands import Machine
from tests.support.trees import repository, sh

pytestmark = pytest.mark.processes


def test_history_goes_out_and_a_branch_comes_back_over_two_turns(tmp_path: Path) -> None:
    bubblewrap()
    repo = repository(tmp_path / "project", {"a": "a\n"})
    head = sh(repo, "git rev-parse HEAD")
    with workshop.borrower(tmp_path / "nodes", closed=True) as alpha:
        cli = Machine(Home(alpha.directory))
        script = "git rev-parse HEAD; echo 1 >> a; git commit -qam one; git rev-parse HEAD"
        submit = "task", "submit", "--type", "shell", "--repo", str(repo), "--branch", "fix"
        assert "bytes of git data" in cli(*submit, "--history", "--dry-run").err
        first = cli.json(*submit, "--history", "--text", script)
        assert first["result"].startswith(head)
        script = "git rev-parse HEAD~ HEAD; echo 2 >> a; git commit -qam two"
        second = cli("task", "submit", "--continue", first["id"], "--text", script, "--branch", "fix")
        assert second.out.split() == first["result"].split()
        assert f"branch fix has 2 commits:\n  {first['branch']['commits'][0]['id'][:8]}  one\n" in second.err
        assert "the branch fix exists" in cli(*submit, "--text", "true").err
        assert "1 commit:" in cli("task", "apply", first["id"], "--branch", "other").out
    assert sh(repo, "git fsck --strict; git status -s; git show fix:a") == "a\n1\n2\n"
