"""Real nodes in real processes, started and asked through the command line as a user would.

    with Federation(tmp_path) as federation:
        alpha, beta = federation.form("alpha", "beta")
        alpha.put("plan", {"step": 1})
        beta.wait_until(lambda status: status["members"][0]["seq"] == 1, "alpha's write")
        beta.kill()

`Home` is a home directory and the commands that work on it; it holds the running process, if any. `wait_until` asks
the control socket until a condition holds and shows the log of the node when it does not. A `Federation` kills its
nodes when its block ends.

In tests, commands and nodes are forks of a process that has imported all they need (`tests.support.forking`). Tests
about the real command, and benchmarks, start new processes: `launch=subprocess.Popen`.
"""

from __future__ import annotations

import contextlib
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
import tomllib
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType
from typing import IO, Any

from bootstrap.home.config import render_config
from bootstrap.home.config_edit import editing
from bootstrap.home.socket_path import find_socket
from chaos.live.relays import free_port
from chaos.live.settings import lent_to_all
from chaos.live.swarm import INVITES
from tests.support import forking
from tests.support.api_client import CallFailed, Client
from wire.errors import NotRunning

ZENMESH = [sys.executable, "-m", "frontends.cli"]
LOOPBACK = "/ip4/127.0.0.1/tcp/0"

_COMMAND_S = 60.0
_STOP_S = 60.0
_POLL_S = 0.02
_IN_TESTS = "PYTEST_VERSION" in os.environ
_LONGEST_POLL_S = 0.2 if _IN_TESTS else _POLL_S  # a status costs 3 ms of CPU, but benchmarks need exact times
_LOG_TAIL = 4000

Status = dict[str, Any]
Process = subprocess.Popen[bytes]
Launch = Callable[..., Process]
QUICK: Launch = forking.forked if _IN_TESTS else subprocess.Popen


@dataclass(frozen=True, slots=True)
class Ran:
    """A finished command."""

    code: int
    out: str
    err: str

    @property
    def json(self) -> Any:
        return json.loads(self.out)

    def error(self, code: int) -> str:
        """Assert that the command ended with this exit code, and return its standard error."""
        assert self.code == code, self
        return self.err


def zenmesh(
    *arguments: str,
    check: bool = True,
    env: Mapping[str, str] | None = None,
    patience_s: float = _COMMAND_S,
    launch: Launch = QUICK,
) -> Ran:
    """Run one command. With `check`, a failure raises an AssertionError with its output."""
    command, environment = [*ZENMESH, *arguments], {**os.environ, **(env or {})}
    with tempfile.TemporaryFile("w+") as out, tempfile.TemporaryFile("w+") as err:
        with launch(command, stdin=subprocess.DEVNULL, stdout=out, stderr=err, env=environment) as process:
            try:
                code = process.wait(patience_s)
            finally:
                process.kill()
        ran = Ran(code, *(file.seek(0) or file.read() for file in (out, err)))
    assert not check or ran.code == 0, f"zenmesh {' '.join(arguments)}: exit {ran.code}\n{ran.out}\n{ran.err}"
    return ran


class Home:
    """One swarm's home directory and, while it runs, its node, which `launch` starts as Popen would."""

    def __init__(self, directory: Path, name: str, launch: Launch = QUICK) -> None:
        self.directory = directory
        self.name = name
        self.log_path = directory.with_name(f"{directory.name}.log")
        self.process: Process | None = None
        self.launch = launch
        self._log: IO[bytes] | None = None
        self._ports: defaultdict[int, int] = defaultdict(free_port)  # by position in `listen`

    def cli(self, *arguments: str, check: bool = True) -> Ran:
        """Run `zenmesh ARGUMENTS --home HOME --json`."""
        return zenmesh(*arguments, "--home", str(self.directory), "--json", check=check)

    def cli_text(self, *arguments: str) -> str:
        """Run a command and return its text output."""
        return zenmesh(*arguments, "--home", str(self.directory)).out

    def init(self, project: str = "demo", profile: str = "lan", *, trusts_all: bool = True) -> Home:
        self.cli("init", "--swarm", self.name, "--project", project, "--profile", profile)
        return self.trust_all() if trusts_all else self

    def trust_all(self) -> Home:
        """Let every member run this swarm's tasks, from the node's next start."""
        with editing(self.directory / "config.toml") as file:
            file.set_field("trusted", ["*"])
            file.save()
        return self

    def configure(self, **settings: object) -> Home:
        """Change fields of config.toml. Pass a table's fields as a dict. The node reads them when it starts."""
        file = self.directory / "config.toml"
        values = tomllib.loads(file.read_text())
        for name, value in settings.items():
            values[name] = {**values.get(name, {}), **value} if isinstance(value, dict) else value
        file.write_text(render_config(values))
        return self

    def lend(self, **pool: object) -> Home:
        """Add a pool of agents to config.toml, as an `[[agents]]` table with these fields.

        Most tests are not about trust, so an ordinary pool is lent to every member and not hosted, unless it says so.
        """
        lines = [f"{name} = {json.dumps(value)}" for name, value in lent_to_all(pool).items()]
        with (self.directory / "config.toml").open("a") as file:
            file.write("\n".join(["", "[[agents]]", *lines, ""]))
        return self

    def create_federation(self, name: str = "test", admission: str = "ticket", options: Sequence[str] = ()) -> str:
        """Create a federation, and return its id."""
        made = self.cli("federation", "create", "--name", name, "--admission", admission, *options)
        return str(made.json["federation_id"])

    def invite(self) -> str:
        return str(self.call("invite")["ticket"])

    def join(self, *arguments: str) -> Ran:
        """`zenmesh join`, with a ticket or options."""
        return self.cli("join", *arguments)

    def run(self, *arguments: str, listen: Sequence[str] = (LOOPBACK,), mdns: bool = False) -> Home:
        """Start the node, and return immediately (see `wait_ready`).

        A restarted node keeps its loopback port. If two nodes both moved, neither might know where to find the other.
        """
        assert self.process is None or self.process.poll() is not None, f"{self.name} runs already"
        command = [*ZENMESH, "run", "--home", str(self.directory), "--mdns" if mdns else "--no-mdns"]
        for position, address in enumerate(listen):
            command += ["--listen", address.replace(LOOPBACK, f"{LOOPBACK[:-1]}{self._ports[position]}")]
        self._log = self.log_path.open("ab")
        self.process = self.launch(
            [*command, *arguments], stdin=subprocess.DEVNULL, stdout=self._log, stderr=self._log
        )
        return self

    def stop(self) -> int:
        """Send SIGTERM, and return the exit code."""
        return self._end(signal.SIGTERM)

    def kill(self) -> int:
        """Send SIGKILL."""
        return self._end(signal.SIGKILL)

    def pause(self) -> None:
        """Send SIGSTOP, to simulate a machine that hangs."""
        self._running().send_signal(signal.SIGSTOP)

    def resume(self) -> None:
        self._running().send_signal(signal.SIGCONT)

    def _end(self, with_signal: signal.Signals) -> int:
        process = self._running()
        process.send_signal(with_signal)
        try:
            return process.wait(_STOP_S)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait(_STOP_S)
            raise AssertionError(f"{self.name} did not stop on {with_signal.name}\n{self.log()}") from None
        finally:
            self.process = None
            if self._log is not None:
                self._log.close()

    def _running(self) -> Process:
        assert self.process is not None, f"{self.name} was not started"
        return self.process

    def call(self, operation: str, fields: Mapping[str, object] | None = None) -> dict[str, Any]:
        """Call an operation on the node's control socket, which is a hundred times quicker than a command."""
        return Client(find_socket(self.directory), timeout_s=30.0).call(operation, fields)

    def metrics(self) -> dict[str, float]:
        """The metrics without labels, by name without the prefix `zenmesh_`."""
        _, body = Client(find_socket(self.directory), timeout_s=30.0).request("GET", "/metrics")
        rows = (line.rsplit(" ", 1) for line in body.decode().splitlines() if line[:1] not in "#" and "{" not in line)
        return {name.removeprefix("zenmesh_"): float(number) for name, number in rows}

    def status(self) -> Status:
        """Return the result of `zenmesh status`, read through the control socket."""
        return self.call("status")

    def put(self, key: str, value: object, *, replicated: bool = False) -> None:
        """Write to this swarm's memory; returns once durable."""
        self.call("memory/put", {"key": key, "value": value, "replicated": replicated})

    def get(self, key: str) -> dict[str, Any]:
        """Return the values of `key` as `{swarm: value}`. The result is empty if no swarm has the key."""
        try:
            values: dict[str, Any] = self.call("memory/get", {"key": key})["values"]
            return values
        except CallFailed:
            return {}

    def propose(self, *options: str, target: str = "t1", check: bool = True) -> Ran:
        """Run `zenmesh propose`, to make the task `target` urgent."""
        details = json.dumps({"kind": "task", "target": target, "priority": "critical"})
        action = "PRIORITY_CHANGE", "--action", "set_priority", "--details", details
        return self.cli("propose", *action, *options, check=check)

    def decisions(self) -> dict[str, str]:
        """The status of each decided proposal."""
        return {row["proposal"]: row["status"] for row in self.call("decisions")["decisions"]}

    def states(self) -> dict[str, str]:
        """The state of each member."""
        return {row["swarm"]: row["state"] for row in self.call("members")["members"]}

    def addresses(self) -> list[str]:
        """Dialable multiaddrs with their /p2p/ part."""
        return list(self.status()["addresses"])

    def wait_until(self, holds: Callable[[Status], object], what: str, timeout_s: float = 60.0) -> Status:
        """Return the first status for which `holds` is true. After `timeout_s`, fail with the last status and the
        log.
        """
        last: Status = {}
        for _ in patiently(timeout_s, _LONGEST_POLL_S):
            process = self._running()
            assert process.poll() is None, f"{self.name} ended with {process.returncode}\n{self.log()}"
            with contextlib.suppress(NotRunning):
                last = self.status()
                if holds(last):
                    return last
        shown = json.dumps(last, indent=1)[:_LOG_TAIL]
        raise AssertionError(f"{self.name}: not within {timeout_s} s: {what}\n{shown}\n{self.log()}")

    def wait_ready(self, timeout_s: float = 60.0) -> Status:
        """Wait for OPERATIONAL."""
        return self.wait_until(lambda status: status["lifecycle"] == "OPERATIONAL", "OPERATIONAL", timeout_s)

    def wait_offered(self, type_: str) -> None:
        """Wait until another swarm offers agents of this type. A task that comes before the offer is refused."""
        self.wait_until(
            lambda _: type_ in [row["type"] for row in self.call("agents")["offers"]], f"{type_} on offer"
        )

    def wait_for(self, key: str, values: Mapping[str, object], timeout_s: float = 60.0) -> None:
        """Wait until the memory shows exactly `values` under `key`."""
        for _ in patiently(timeout_s, _LONGEST_POLL_S):
            if self.get(key) == values:
                return
        raise AssertionError(f"{self.name}: {key!r} is {self.get(key)}, not {dict(values)}\n{self.log()}")

    def log(self) -> str:
        """The end of the node's log."""
        text = self.log_path.read_text(errors="replace") if self.log_path.exists() else ""
        return f"--- log of {self.name} ---\n{text[-_LOG_TAIL:]}"


class Federation:
    """A group of homes below one directory; everything still running is killed at the end of the block."""

    def __init__(self, directory: Path, launch: Launch = QUICK) -> None:
        self.directory = directory
        self.launch = launch
        self.homes: list[Home] = []

    def __enter__(self) -> Federation:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for home in self.homes:
            if home.process is not None:
                home.kill()

    def home(self, name: str, launch: Launch | None = None) -> Home:
        """A new home, not initialized yet."""
        home = Home(self.directory / name, name, launch or self.launch)
        self.homes.append(home)
        return home

    def form(
        self,
        *names: str,
        mdns: bool = False,
        agents: Mapping[str, Mapping[str, object]] | None = None,
        trusts_all: bool = True,
        **settings: object,
    ) -> list[Home]:
        """Start a federation of these swarms, and wait until all are OPERATIONAL and agree. The first is the creator.
        `agents` maps a swarm's name to the fields of its pool. A node of 0.11 or older needs `trusts_all=False`."""
        homes = [self.home(name).init(trusts_all=trusts_all).configure(**settings) for name in names]
        for home in homes:
            if agents and home.name in agents:
                home.lend(**agents[home.name])
        homes[0].create_federation(options=INVITES if len(names) > 4 else ())
        homes[0].run(mdns=mdns).wait_ready()
        for home in homes[1:]:
            home.join(homes[0].invite())
            home.run(mdns=mdns)
        for home in homes[1:]:
            home.wait_ready()  # if one cannot join, its own log says why
        for home in homes:
            home.wait_until(
                lambda status: status["lifecycle"] == "OPERATIONAL" and len(status["members"]) == len(names),
                f"OPERATIONAL with {len(names)} members",
            )
        agree(homes)
        return homes

    def govern(self, *names: str, trusts_all: bool = True, **voting: object) -> list[Home]:
        """Like `form`, but wait until each node has a vote. `voting` sets how they vote."""
        homes = self.form(*names, trusts_all=trusts_all, voting=voting)
        for home in homes:
            home.wait_until(all_vote, "all members with a vote")
        return homes


def all_vote(status: Status) -> bool:
    """Return True if the status shows that the queens govern and every member has a vote."""
    queens = status["consensus"]["governed_by"] == "queens" and status["consensus"]["voting"]
    return queens and all(row["state"] == "ACTIVE" for row in status["members"])


def agree(homes: Sequence[Home], timeout_s: float = 60.0) -> str:
    """Wait until all nodes show the same state root and height. Return the root."""
    seen: list[tuple[Any, Any]] = []
    for _ in patiently(timeout_s, _LONGEST_POLL_S):
        statuses = [home.status() for home in homes]
        seen = [(status["state_root"], status["height"]) for status in statuses]
        if len(set(seen)) == 1:
            return str(seen[0][0])
    logs = "\n".join(home.log() for home in homes)
    raise AssertionError(f"no agreement within {timeout_s} s: {seen}\n{logs}")


def patiently(timeout_s: float, longest_pause_s: float = _POLL_S) -> Iterator[None]:
    """Drive a polling loop: yield until the timeout, at least twice. The pauses grow with the time waited."""
    began = time.monotonic()
    yield
    while (waited := time.monotonic() - began) < timeout_s:
        time.sleep(min(_POLL_S + waited / 8, longest_pause_s))
        yield
    yield
