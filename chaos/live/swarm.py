"""Controls one swarm as an operator would, through its home, CLI commands and node process.

The node is observed only through its control socket. It runs in its own session, so Ctrl-C in the terminal reaches
only the controlling process, which then stops the node cleanly.
"""

from __future__ import annotations

import contextlib
import json
import os
import signal
import subprocess
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from bootstrap.home.config import read_fields, render_config
from bootstrap.home.home import Home
from bootstrap.home.socket_path import find_socket
from chaos.live.settings import FOR_ALL, merged
from chaos.live.worker import DONE
from lending.protocol.effects.agent_io import FINISH_ACTIONS_S
from mesh.storage.files import replace_file
from wire.errors import Unavailable, ZenmeshError
from zenmesh import Client
from zenmesh.client.transport import SocketTransport
from zenmesh.common import launch

ZENMESH = tuple(launch.command("frontends.cli"))
LIAR = tuple(launch.command("chaos.live.liar"))
INVITES = ("--invites", "1000")  # for `federation create`: lets the first swarm invite all others as voters
ANSWER_S = 10.0
STOP_S = FINISH_ACTIONS_S + 10.0

Launch = Callable[..., "subprocess.Popen[bytes]"]


@dataclass(slots=True)
class Swarm:
    """One swarm in a live run: its home and its node process.

    The node is started by passing `command` and `arguments` to the `launch` function, which defaults to
    `subprocess.Popen`.
    """

    name: str
    path: Path
    arguments: tuple[str, ...] = ()
    command: tuple[str, ...] = (*ZENMESH, "run")
    launch: Launch = subprocess.Popen
    process: subprocess.Popen[bytes] | None = None
    environment: Mapping[str, str] = field(default_factory=dict)  # additional environment variables for the node

    @property
    def log_file(self) -> Path:
        return self.path.with_name(f"{self.path.name}.log")

    def last_log_line(self) -> str:
        return self.log_file.read_text(errors="replace").strip().rpartition("\n")[2]

    def zenmesh(self, *arguments: str) -> str:
        """Run a `zenmesh` command with this swarm's home, and return its output. Raises Unavailable if it fails."""
        command = [*ZENMESH, *arguments, "--home", str(self.path)]
        done = subprocess.run(command, capture_output=True, text=True)
        if done.returncode:
            raise Unavailable(f"`zenmesh {' '.join(arguments)}` failed: {done.stderr.strip() or done.stdout.strip()}")
        return done.stdout.strip()

    def configure(self, changes: Mapping[str, Any]) -> None:
        """Change fields of config.toml. Call this before the node starts."""
        file = Home(self.path).config_file
        replace_file(file, [render_config(merged(read_fields(file), changes)).encode()])

    def lend(self, kind: str, command: Sequence[str], count: int = 1) -> None:
        """Add a pool of JSON-lines agents. Call this before the node starts."""
        pool = {"type": kind, "mode": "lines", "command": command, "count": count} | FOR_ALL
        with (self.path / "config.toml").open("a") as config:
            config.write("\n[[agents]]\n" + "".join(f"{name} = {json.dumps(pool[name])}\n" for name in pool))

    def start(self) -> None:
        """Start the node in the background. Its log file is next to the home directory."""
        command = [*self.command, "--home", str(self.path), *self.arguments]
        env = {**launch.node_environment(os.environ), **self.environment}
        with self.log_file.open("ab") as log:
            self.process = self.launch(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=env, start_new_session=True
            )

    @contextlib.contextmanager
    def web(self, *arguments: str) -> Iterator[str]:
        """Run `zenmesh web` on a free loopback port, and yield its login link. Raises Unavailable if it fails."""
        command = [*ZENMESH, "web", "--home", str(self.path), "--listen", "127.0.0.1:0", "--json", *arguments]
        with self.launch(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as server:
            try:
                assert server.stdout is not None, "stdout must be a pipe"
                said = json.loads(server.stdout.readline() or "{}")
                if "link" not in said:
                    raise Unavailable(f"`zenmesh web` did not start: {said}")
                yield said["link"]
            finally:
                server.terminate()

    def discover(self) -> set[str]:
        """Return the swarms that `zenmesh discover` finds from this swarm's network."""
        command = [*ZENMESH, "discover", "--json"]
        out, _ = self.launch(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL).communicate()
        return {row["swarm"] for row in json.loads(out or b'{"found": []}')["found"] if row["swarm"]}

    def send(self, number: signal.Signals) -> None:
        """Send the signal `number` to the node's process, if the process exists."""
        if self.process is not None:
            self.process.send_signal(number)

    def call(self, operation: str, **fields: object) -> dict[str, Any]:
        """Call an API operation and return the answer. Raises ZenmeshError."""
        return Client(SocketTransport(lambda: find_socket(Home(self.path).path), ANSWER_S)).call(operation, fields)

    def ask(self, operation: str, **fields: object) -> dict[str, Any]:
        """Call an API operation. Return {} if it fails."""
        with contextlib.suppress(ZenmeshError):
            return self.call(operation, **fields)
        return {}

    def worked(self) -> list[str]:
        """Return the keys of the tasks that this swarm's agents ran. A task that ran twice is listed twice."""
        return [key for file in sorted(self.path.glob(f"agents/*/work/{DONE}")) for key in file.read_text().split()]

    def end(self, how: signal.Signals) -> None:
        """Send the signal `how` to the process and wait for it to exit.

        Kill it if it is still running after `STOP_S`.
        """
        if self.process is not None:
            self.process.send_signal(how)
            self.process.send_signal(signal.SIGCONT)  # or a paused process would not see SIGTERM
            try:
                self.process.wait(STOP_S)
            except subprocess.TimeoutExpired:
                self.process.kill()
                self.process.wait()
            self.process = None
