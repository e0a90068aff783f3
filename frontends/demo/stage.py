"""Manages the demo's nodes and its directory, and displays and runs its commands."""

from __future__ import annotations

import contextlib
import os
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import typer

from chaos.live.swarm import ZENMESH, Swarm
from frontends.demo import coder
from lending.sandbox.remedies import how_to_install, sandbox_remedy
from lending.sandbox.sandbox import find_sandbox
from wire.errors import Unavailable

NAMES = ("bob", "alice", "carol", "dave", "erin", "frank", "grace", "heidi")
STEP_S = 120.0  # timeout for a condition
COMMAND_S = 600.0  # timeout for a command
POLL_S = 0.1
LISTEN = ("--listen", "/ip4/127.0.0.1/tcp/0", "--no-mdns")
SCRIPTED = "--mode acp -- python3 ../scripted.py"
NO_GIT = f"git is not installed: {how_to_install('git')}"


@dataclass(slots=True)
class Story:
    """Records the steps of the demo. If `aloud` is true, it also prints them."""

    aloud: bool
    steps: list[dict[str, Any]] = field(default_factory=list)

    def say(self, text: str, **style: Any) -> None:
        """Print one line if `aloud` is true."""
        if self.aloud:
            typer.secho(text, **style)

    @contextlib.contextmanager
    def step(self, text: str) -> Iterator[None]:
        """Print the heading of a step, and record how long the step takes."""
        self.say(f"\n# {text}", fg=typer.colors.CYAN, bold=True)
        began = time.monotonic()
        yield
        self.steps.append({"step": text, "seconds": round(time.monotonic() - began, 3)})

    def type(self, swarm: Swarm, line: str, *, quiet: bool = False, status: int = 0) -> None:
        """Display a command, and run it on the node of `swarm`.

        Raises Unavailable if the command's exit status differs from the expected `status`.
        """
        with contextlib.closing(self.start(swarm, line, status=status)) as output:
            for text in output:
                if not quiet:
                    self.say(text)

    def start(self, swarm: Swarm, line: str, *, status: int = 0) -> Generator[str]:
        """Show a command, run it, and yield its output line by line.

        The command starts when iteration begins, and is killed if the generator is closed.
        """
        self.say(f"{swarm.name}$ {line}", bold=True)
        yield from _output(swarm, line, status)


@contextlib.contextmanager
def temporary_swarms(
    story: Story, count: int, keep: bool, names: Sequence[str] = NAMES
) -> Iterator[tuple[list[Swarm], Path]]:
    """Yield `count` swarms and their temporary directory. Unless `keep` is set, stop and remove them at the end."""
    directory = Path(tempfile.mkdtemp(prefix="zenmesh-demo-")).resolve()
    names = [names[i % len(names)] + (str(i // len(names)) if i >= len(names) else "") for i in range(count)]
    swarms = [Swarm(name, directory / ("shop-node" if name == "shop" else name), LISTEN) for name in names]
    try:
        shop_of(swarms[0]).mkdir()
        shutil.copyfile(coder.__file__, directory / "scripted.py")
        with _own_environment(directory):
            yield swarms, directory
        if keep:
            story.say(f"\nThe nodes are still running; their homes are in {directory}. Try:")
            story.say(f"  zenmesh status --home {shlex.quote(str(swarms[0].path))}")
    finally:
        if not keep:
            for swarm in swarms:
                swarm.end(signal.SIGTERM)
            shutil.rmtree(directory, ignore_errors=True)


@contextlib.contextmanager
def _own_environment(directory: Path) -> Iterator[None]:
    """Isolate the demo from the user's git and zenmesh settings, both in this process and in its child processes."""
    before = dict(os.environ)
    for name in before:
        if name.startswith(("GIT_", "ZENMESH_", "PYTHONSAFEPATH")) and not name.startswith("ZENMESH_NO_"):
            del os.environ[name]
    os.environ.update(
        PATH=os.pathsep.join([os.path.dirname(sys.executable), *os.get_exec_path()]),
        XDG_CONFIG_HOME=str(directory / "config"),
        XDG_STATE_HOME=str(directory / "state"),
        TMPDIR=str(directory),  # a command is killed when the demo ends, and cannot clean up
        GIT_CONFIG_GLOBAL=os.devnull,
        GIT_CONFIG_NOSYSTEM="1",
        DEMO_SERVICES=str(directory / "shop"),
    )
    try:
        yield
    finally:
        os.environ.clear()
        os.environ.update(before)


def missing() -> list[str]:
    """List what this machine is missing to run a coding agent. Each item includes a suggested fix."""
    sandbox = find_sandbox()
    remedy = sandbox_remedy(sandbox.problem, is_installed=sandbox.is_installed, reloads=False)
    return [f"{sandbox.problem}: {remedy}"] * bool(sandbox.problem) + [NO_GIT] * (not shutil.which("git"))


def shop_of(swarm: Swarm) -> Path:
    """Return the directory in which the demo's commands run."""
    return swarm.path.with_name("shop")


def make_project(owner: Swarm, directory: str, files: Mapping[str, str], subject: str) -> None:
    """Write the files of a project. If git is installed, commit them to a new repository."""
    (shop_of(owner) / directory).mkdir(exist_ok=True)
    for name, text in files.items():
        (shop_of(owner) / directory / name).write_text(text)
    if shutil.which("git"):
        identity = f"config user.name {owner.name}", f"config user.email {owner.name}@example.org"
        for line in ("init -q", "checkout -qb main", *identity, "add .", f"commit -qm '{subject}'"):
            list(_output(owner, f"git -C {directory} {line}", 0))


def until(holds: Callable[[], object], what: str) -> None:
    """Wait for a condition. Raises Unavailable after `STEP_S`."""
    end = time.monotonic() + STEP_S
    while not holds():
        if time.monotonic() > end:
            raise Unavailable(f"timed out after {STEP_S:.0f} s waiting until {what} (pid {os.getpid()})")
        time.sleep(POLL_S)


def _output(swarm: Swarm, line: str, status: int) -> Iterator[str]:
    program, *arguments = shlex.split(line)
    lines = []
    with subprocess.Popen(
        [*(ZENMESH if program == "zenmesh" else [program]), *arguments],
        cwd=shop_of(swarm),
        env=os.environ | {"ZENMESH_HOME": str(swarm.path)},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        errors="replace",
    ) as process:
        assert process.stdout is not None, "stdout is a pipe"
        limit = threading.Timer(COMMAND_S, process.kill)
        try:
            limit.start()
            for text in process.stdout:
                lines.append(text.rstrip("\n"))
                yield lines[-1]
            process.wait()
        finally:
            limit.cancel()
            process.kill()
    if process.returncode != status:
        raise Unavailable("; ".join([f"`{line}` exited with status {process.returncode}", *lines[-5:]]))
