"""`git pull` replaces the files of a node that runs from a checkout. tests/interop has `install.sh`."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.agents import bubblewrap
from tests.support.coding import git, repository, submit, typed
from tests.support.processes import QUICK, Federation, patiently
from zenmesh.common.own_files import PACKAGES, RESTART, ROOT

pytestmark = pytest.mark.processes


def test_node_finishes_its_turn_refuses_new_tasks_and_asks_for_a_restart(tmp_path):
    bubblewrap()
    checkout, gate = tmp_path / "checkout", tmp_path / "gate"
    for package in PACKAGES:
        shutil.copytree(Path(ROOT, package), checkout / package)
    launcher = shutil.copy(Path(ROOT, "zenmesh_launcher.py"), checkout)

    def launch(command, **options):
        if "run" not in command:
            return QUICK(command, **options)
        return subprocess.Popen([sys.executable, "-P", launcher, *command[command.index("-m") + 1 :]], **options)

    gate.mkdir()
    repo = repository(tmp_path / "shop", {"fields": "id\n"})
    with Federation(tmp_path, launch) as federation:
        (alice,) = federation.form("alice")
        typed(alice, "lend", "shell", "--to", "alice", "--works-on", repo, "--read", gate, "--", "sh")
        script = f"echo began; until [ -e '{gate}/open' ]; do sleep 0.05; done; echo price >> fields"
        first = submit(alice, script, "--type", "shell")["id"]
        assert any("began" in typed(alice, "task", "logs", first).out for _ in patiently(60))

        for file in checkout.glob("*/**/*.py"):
            file.write_text(f"{file.read_text()}# the next version\n")
        (gate / "open").touch()
        review = alice.cli("task", "wait", first).json["review"]["id"]
        assert RESTART in typed(alice, "review", "accept", review, check=False).err
        assert RESTART in alice.status()["warnings"]
        assert any("must be restarted" in typed(alice, "agents").out for _ in patiently(60))
        second = submit(alice, "echo tax >> fields", "--type", "shell")["id"]
        assert RESTART in typed(alice, "lend", "other", "--to", "alice", "--", "cat").err
        assert alice.cli("task", "show", second).json["state"] == "QUEUED"

        assert alice.stop() == 0
        assert RESTART not in alice.run().wait_ready()["warnings"]
        branch = alice.cli("review", "accept", review).json["branch"]
        assert git(repo, "show", f"{branch}:fields").split() == ["id", "price"]
        assert alice.cli("task", "wait", second).json["state"] == "DONE"
