"""Runs the commands of a document on the machines that it names, and checks their output.

Each machine has its own home directory. If the document starts nodes, each also has a network namespace on a LAN, so
that nodes use the documented ports and discovery. Nodes run until the end of the document, and are then stopped as by
a service manager. While nodes run, a command with unexpected output is retried, because nodes take time to meet.
Plain `zenmesh` commands are forked (see `tests.support.forking`). Pipelines and lists run the installed command.
`export` holds for a machine's later commands. A machine's name works as the host of a URL, and of `scp NAME:FILE ~`.
"""

from __future__ import annotations

import contextlib
import os
import re
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from types import TracebackType
from typing import Any

from bootstrap.home.socket_path import find_socket
from chaos.live.netns import Lan
from tests.support.api_client import CallFailed, Client
from tests.support.documents import Command
from tests.support.forking import forked
from tests.support.processes import ZENMESH
from wire.errors import NotRunning

ELLIPSIS = "…"
_HEX = re.compile(r"[0-9a-f]{8,}…")

# A `zenmesh` command without redirections, pipes, lists or substitutions. `chaos` is excluded, because a
# fork cannot start a `multiprocessing` pool.
_PLAIN = re.compile(r"""zenmesh(?! chaos)( (?:[^'"|&;<>`$()]|'[^']*'|"[^"`$]*")*)""")

_COMMAND_S = 300  # only a command that hangs takes this long
_PATIENCE_S = 60.0
_STOP_S = 20.0
_POLL_S = 0.1
_RELAY = ".zenmesh-relay"
_BINARIES = Path(sys.executable).parent  # where `make` installs the `zenmesh` command


class Machine:
    """One user on one computer."""

    def __init__(self, directory: Path, netns: str, environment: Mapping[str, str] | None = None) -> None:
        directory.mkdir()
        self.directory = directory
        self.netns = netns
        self._forks = environment is None  # other variables may select another installation
        self.environment = {
            "PATH": f"{_BINARIES}{os.pathsep}{os.environ['PATH']}",
            "HOME": str(directory),
            "LANG": "C.UTF-8",
            "TERM": "dumb",
            **(environment or {}),
        }

    def type(self, text: str, typed: str = "") -> subprocess.CompletedProcess[str]:
        """Run a command to its end, with `typed` as its input."""
        with self._launch(text, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
            try:
                out, err = process.communicate(typed, _COMMAND_S)
            finally:
                process.kill()
        return subprocess.CompletedProcess(text, process.returncode, out, err)

    def _launch(self, line: str, *, prefix: str = "", **options: Any) -> subprocess.Popen[Any]:
        """Start a command line. If it needs a shell, `prefix` is put before it."""
        place = {"cwd": self.directory, "env": self.environment}
        command = ["sh", "-c", prefix + line]
        if self._forks and (plain := _PLAIN.fullmatch(line)):
            expanded = subprocess.check_output(["sh", "-c", rf"printf '%s\0' zenmesh{plain[1]}"], text=True, **place)
            command = [*ZENMESH, *expanded.split("\0")[1:-1]]
        return forked(command, netns=self.netns, stdin=subprocess.PIPE, **place, **options)

    def export(self, text: str) -> None:
        """Keep the variables that an `export` command sets."""
        for word in shlex.split(text)[1:]:
            name = word.partition("=")[0]
            self.environment[name] = self.type(f'{text}; printf %s "${name}"').stdout

    def start(self, text: str, typed: str = "") -> Node:
        words = shlex.split(text)
        home = self.directory / (words[words.index("--home") + 1] if "--home" in words else ".zenmesh")
        home = self.directory / _RELAY if words[1] == "relay" else home
        log = self.directory / f"node-{home.name}.log"
        with log.open("ab") as out:
            process = self._launch(text, prefix="exec ", stdout=out, stderr=out)
        with process.stdin as keyboard:
            keyboard.write(typed.encode())
        return Node(process, home, log)


class Node:
    def __init__(self, process: subprocess.Popen[bytes], home: Path, log: Path) -> None:
        self._process = process
        self._home = home
        self._log = log

    @property
    def said(self) -> str:
        return self._log.read_text(errors="replace")

    def serves(self) -> bool:
        """Whether the node answers requests."""
        assert self._process.poll() is None, f"the node ended:\n{self.said}"
        if self._home.name == _RELAY:
            return (self._home / "address").exists()
        with contextlib.suppress(NotRunning, CallFailed):
            return bool(Client(find_socket(self._home)).call("status"))
        return False

    def stop(self) -> int:
        """Send SIGTERM, and return the exit code."""
        self._process.send_signal(signal.SIGTERM)
        try:
            return self._process.wait(_STOP_S)
        finally:
            self._process.kill()
            self._process.wait()


class Typist:
    """Runs one document. Leaving the block stops the nodes, which must exit cleanly."""

    def __init__(
        self,
        directory: Path,
        machines: Iterable[str],
        lan: Lan | None = None,
        environment: Mapping[str, str] | None = None,
    ) -> None:
        self.machines = {
            name: Machine(directory / (name or "here"), lan.names[number] if lan else "", environment)
            for number, name in enumerate(machines)
        }
        self._nodes: list[Node] = []
        self._detached: list[Machine] = []  # those that started a node with --background
        self._meant: dict[str, str] = {}  # the actual text for each word with `…`
        self._places: dict[str, str] = {}  # what stands in for a machine's name in a command
        for number, (name, machine) in enumerate(self.machines.items()):
            if lan and name:
                self._places |= {f"//{name}:": f"//{lan.ipv4(number)}:", f"scp {name}:": f"cp {machine.directory}/"}

    def __enter__(self) -> Typist:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        codes = [node.stop() for node in self._nodes]
        codes += [machine.type("zenmesh down").returncode for machine in self._detached]
        assert error is not None or codes == [0] * len(codes), f"nodes ended with {codes}"

    def follow(self, command: Command) -> None:
        """Run one command. Raise AssertionError if it fails or its output differs from the document's."""
        machine = self.machines[command.machine]
        text, typed = command.text, command.typed
        for word, meant in (self._places | self._meant).items():
            text, typed = text.replace(word, meant), typed.replace(word, meant)
        if text.startswith("export "):
            machine.export(text)
            return
        if command.is_node and " --background" in text:
            self._detached.append(machine)
        elif command.is_node:
            node = machine.start(text, typed)
            self._nodes.append(node)
            self._patiently(lambda: node.serves() and self._shown(command, node.said), lambda: node.said, command)
            return
        seen = ""

        def works() -> bool:
            nonlocal seen
            done = machine.type(text, typed)
            seen = f"exit {done.returncode}\n{done.stdout}{done.stderr}"
            return done.returncode == 0 and self._shown(command, done.stdout)

        self._patiently(works, lambda: seen, command)

    def _patiently(self, holds: Callable[[], bool], seen: Callable[[], str], command: Command) -> None:
        deadline = time.monotonic() + (_PATIENCE_S if self._nodes or self._detached else 0.0)
        while not holds():
            logs = "\n".join(node.said for node in self._nodes)
            assert time.monotonic() < deadline, (
                f"{command.machine}$ {command.text}\n--- is to print ---\n" + "\n".join(command.output)
                + f"\n--- it says ---\n{seen()}\n--- nodes ---\n{logs}"
            )  # fmt: skip
            time.sleep(_POLL_S)

    def _shown(self, command: Command, printed: str) -> bool:
        """Whether the document's lines were printed in order. Other lines may come between them."""
        lines = iter(printed.splitlines())
        shown = [line for line in command.output if line.strip() != ELLIPSIS]
        return all(any(self._fits(one, line) for line in lines) for one in shown)

    def _fits(self, shown: str, line: str) -> bool:
        """Whether a printed line matches the shown one. If so, record the actual text of words with `…`."""
        words = shown.split()
        there = line.split()
        pattern = r"\s+".join(_rule(word, ".*") for word in words)
        if re.fullmatch(rf"\s*{pattern}\s*", line) is None:
            return False
        for word in words:
            if ELLIPSIS in word and word != ELLIPSIS:
                rule = _rule(word, r"\S*")
                self._meant[word] = next((found for found in there if re.fullmatch(rule, found)), word)
        return True


def _rule(word: str, anything: str) -> str:
    """Return the pattern for a word of a document. Hex digits before `…` match any id."""
    if _HEX.fullmatch(word):
        return "[0-9a-f]{8,}"
    return re.escape(word).replace(ELLIPSIS, anything)
