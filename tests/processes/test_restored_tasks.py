"""A restored home does not repeat the tasks that were open in its archive."""

import shutil

import pytest

from tests.support.coding import submit, typed
from tests.support.processes import Federation

pytestmark = pytest.mark.processes


def test_only_new_tasks_run_after_a_restore(tmp_path):
    with Federation(tmp_path) as federation:
        (alice,) = federation.form("alice")
        typed(alice, "lend", "echo", "--", "cat")
        typed(alice, "drain")
        old = submit(alice, "pay the bill", "--type", "echo")["id"]
        alice.kill()
        alice.cli("home", "export", tmp_path / "alice.tar", "--with-root-key")
        shutil.rmtree(alice.directory)
        alice.cli("home", "restore", tmp_path / "alice.tar")
        alice.cli("recover", "--new-term", "--alone")
        alice.run().wait_ready(60)
        new = submit(alice, "hello", "--type", "echo")["id"]
        alice.kill()
        alice.run().wait_ready(60)
        typed(alice, "drain", "--undo")
        assert "hello" in typed(alice, "task", "wait", new).out
        assert "may have already run" in typed(alice, "task", "wait", old, check=False).err
