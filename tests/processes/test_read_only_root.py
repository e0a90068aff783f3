"""zenmesh works as PID 1, as a user without a name or $HOME, with only its home writable."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.processes import LOOPBACK, ZENMESH, Home

pytestmark = [pytest.mark.processes, pytest.mark.sandbox]

WORKERS = """
import subprocess, time

def scratch(task):
    return subprocess.check_output(["mktemp"], text=True)

def pay(task):
    task.step("pay", lambda: (task.progress(0.5, "paying"), time.sleep(3600)), once=True)
"""
POOLS = """agents = [
    {type = "scratch", function = "shop:scratch", lend_to = ["@fleet"]},
    {type = "pay", function = "shop:pay", lend_to = ["@fleet"]},
]"""

ORPHAN = """
import os, signal, subprocess, time
from frontends.cli.init_process import continue_in_child

continue_in_child()
orphan = int(subprocess.check_output("true & echo $!", shell=True))
while os.path.exists(f"/proc/{orphan}"):
    time.sleep(0.01)
os.kill(1, signal.SIGTERM)
signal.pause()
"""


def container(home: Path, *options: str) -> list[str]:
    isolation = "--unshare-user --disable-userns --uid 54321 --gid 54321 --unshare-net --unshare-pid --as-pid-1"
    mounts = "--ro-bind / / --proc /proc --dev /dev --remount-ro /dev"
    rest = "--die-with-parent", "--clearenv", "--setenv", "PATH", "/usr/bin:/bin", "--bind", str(home), str(home)
    return ["bwrap", *isolation.split(), *mounts.split(), *rest, *options]


def test_pid_1_reaps_orphans_and_forwards_signals(tmp_path: Path) -> None:
    ran = subprocess.run([*container(tmp_path), sys.executable, "-c", ORPHAN], timeout=60)
    assert ran.returncode == 128 + signal.SIGTERM


def test_a_node_and_its_commands_need_only_the_home(tmp_path_factory: pytest.TempPathFactory) -> None:
    app, home = tmp_path_factory.mktemp("app"), Home(tmp_path_factory.mktemp("data"), "shop")
    (app / "shop.py").write_text(WORKERS)
    (app / "pools.toml").write_text(POOLS)
    subprocess.run(["git", "init", "-q", app], check=True)

    def command(*words: str, options: tuple[str, ...] = ()) -> list[str]:
        return [
            *container(home.directory, "--chdir", str(app), *options),
            *ZENMESH,
            *words,
            "--home",
            str(home.directory),
        ]

    def run(*words: str) -> str:
        ran = subprocess.run(command(*words), stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=60)
        assert ran.returncode == 0, ran
        return ran.stdout

    up = "up", "--no-mdns", "--listen", LOOPBACK, "--pools", "pools.toml", "--stop-timeout", "1s"
    with home.log_path.open("wb") as log, (app / ".info").open("w") as info:
        node = command(*up, options=("--info-fd", str(info.fileno())))
        home.process = subprocess.Popen(node, stdout=log, stderr=log, pass_fds=[info.fileno()])
    try:
        home.wait_until(
            lambda status: status["lifecycle"] == "OPERATIONAL" and "pools_problem" not in status, "ready"
        )
        assert f"{home.directory}/.tmp/" in run(
            "task", "submit", "--type", "scratch", "--repo", ".", "--input", "1", "--wait"
        )
        assert "1 of type pay" in run("doctor")
        assert "can no longer borrow scratch, pay" in run("lent", "block", "@fleet")
        down = subprocess.run(command("down"), capture_output=True, text=True, timeout=60)
        assert (down.returncode != 0, "another container" in down.stderr) == (True, True), down
        task = json.loads(run("task", "submit", "--type", "pay", "--input", "1", "--json"))["id"]
        home.wait_until(lambda _: home.call("task/show", {"task": task})["note"] == "paying", "the action")

        os.kill(json.loads((app / ".info").read_text())["child-pid"], signal.SIGTERM)
        assert home.process.wait(60) == 0
        assert "waiting up to 1 s" in home.log()
        assert "not recorded in time" in home.log()
        run("lend", "other", "shop:scratch", "--open")
    finally:
        home.process.kill()
        home.process.wait()
