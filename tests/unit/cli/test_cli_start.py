"""How commands and their children start: beside a user's modules, and with Ctrl-C while they load."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from bootstrap.system.systemd_service import SystemdService
from tests.code.sources import PACKAGES, modules
from zenmesh.common import launch

SCRIPT = Path(sys.executable).with_name("zenmesh")
LOADING = """
import signal, sys

def hold(event, arguments):
    if event == "import" and arguments[0] in ("typer", "msgspec"):  # whichever comes first
        print("loading", flush=True)
        signal.pause()

sys.addaudithook(hold)
"""


@pytest.mark.matrix
@pytest.mark.parametrize(
    "words", [("frontends.cli", "version"), ("frontends.cli.start", "node_process", "{}")], ids=str
)
def test_ctrl_c_while_modules_load_shows_no_traceback(words: tuple[str, ...], tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text(LOADING)
    environment = {**os.environ, "PYTHONPATH": str(tmp_path)}
    command = launch.command(*words)
    with subprocess.Popen(
        command,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        env=environment,
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),  # in the background it is ignored
    ) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"loading\n"
        process.send_signal(signal.SIGINT)
        _, said = process.communicate()
    assert (process.returncode, said) == (-signal.SIGINT, b"")


THREAD_AT_EXIT = """
import atexit, os, sys, threading, types

class Teardown:
    def __del__(self, write=os.write):
        write(1, b"teardown")

def main():
    atexit.register(print, "cleaned up")
    threading.Thread(target=threading.Event().wait, daemon=True).start()
    print("result")
    return 6

sys.teardown = Teardown()
sys.modules["frontends.cli.main"] = types.SimpleNamespace(main=main)
import frontends.cli.__main__
"""


def test_a_command_does_not_finalize_the_interpreter_under_a_running_thread() -> None:
    ran = subprocess.run([sys.executable, "-c", THREAD_AT_EXIT], capture_output=True, text=True)
    assert (ran.returncode, ran.stdout, ran.stderr) == (6, "result\ncleaned up\n", "")


def beside(project: Path, names: tuple[str, ...], *command: str | Path) -> str:
    """Run a command in a project that has modules of these names and is on $PYTHONPATH. Return the output."""
    for name in names:
        (project / f"{name}.py").write_text(f"raise SystemExit('{name} of another project')")
    environment = {**os.environ, "PYTHONPATH": f"{project}:"}
    ran = subprocess.run(command, input="", capture_output=True, text=True, cwd=project, env=environment)
    assert (ran.returncode, ran.stderr) == (0, "")
    return ran.stdout


@pytest.mark.long
def test_project_modules_cannot_shadow_imports_in_a_command_service_or_child(tmp_path: Path) -> None:
    names = (*PACKAGES, "typer", "trio", "secrets", "signal")
    assert beside(tmp_path, names, SCRIPT, "version").startswith("zenmesh ")
    assert "--listen" in beside(tmp_path, names, *SystemdService(tmp_path).command, "--help")
    assert beside(tmp_path, names, *launch.command("lending.gateway")) == ""


@pytest.mark.long
def test_the_command_of_an_earlier_service_still_starts(tmp_path: Path) -> None:
    command = sys.executable, "-P", "-m", "frontends.cli", "chaos", "list"
    assert beside(tmp_path, ("mesh", "lending", "wire", "chaos"), *command)


@pytest.mark.long
def test_the_simulators_workers_run_no_file_of_the_project(tmp_path: Path) -> None:
    (tmp_path / "signal.py").write_text("raise SystemExit('of another project')")
    (tmp_path / "src").mkdir()
    fuzz = SCRIPT, "chaos", "fuzz", "--seeds", "2", "--swarms", "2", "--for", "1s", "--jobs", "2"
    script = 'cd .. && PYTHONPATH=src "$@" 2>&1'
    assert "another project" not in beside(tmp_path / "src", PACKAGES, "sh", "-c", script, "sh", *fuzz)


@pytest.mark.long
def test_no_module_is_started_without_the_launcher() -> None:
    """A lent function is exempt: it is the user's program, so its $PYTHONPATH must keep the usual precedence."""
    by_name = re.compile(rf'"-m",\s+(?!"zenmesh\.function_agent")(__name__|"({"|".join(PACKAGES)})\.)')
    assert [source.path for source in modules(*PACKAGES) if by_name.search(source.text)] == []
