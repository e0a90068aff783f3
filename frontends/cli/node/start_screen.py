"""The start screen of `zenmesh run`: the node's name, addresses and peers, and the progress of its first sync.

The screen is an ordinary client of the node's control socket: a thread polls the status and prints the changes. The
node therefore does not depend on the screen, and cannot be blocked by it.

| where | what is shown |
|---|---|
| a terminal | all changes while the node runs, a progress bar during startup, and only warnings from the log |
| anything else | the changes as plain lines until the node is OPERATIONAL; after that, only the log |
| with `--log-format` | only the log |
| with `--json` | one object once the node is listening |
"""

from __future__ import annotations

import os
import threading
import time
from abc import abstractmethod
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Protocol

from bootstrap.home.socket_path import find_socket
from frontends.cli.asking import Result, print_json, warn
from frontends.cli.console import clean, on_terminal, rich_console
from frontends.cli.node.status_text import pairing_text
from mesh.protocol.peers.reach import Reach, reach_of
from wire.errors import ZenmeshError
from zenmesh.client.session import result_of
from zenmesh.client.transport import SocketTransport

if TYPE_CHECKING:
    from rich.console import Console

    from bootstrap.home.home import Home
    from bootstrap.run_options import LogFormat

READY = "OPERATIONAL"
_STARTING_S = 0.25  # the polling interval during startup
_RUNNING_S = 1.0
_PER_MEMBER_S = 0.05
_GOODBYE_S = 1.0
FOLLOW_S = 30.0
_BEST_FIRST = Reach.PUBLIC, Reach.PRIVATE, Reach.IPV6, Reach.MACHINE  # most routers block inbound IPv6 connections


class View(Protocol):
    """Displays the statuses that the start screen polls from the node."""

    @abstractmethod
    def tell(self, status: Result) -> float | None:
        """Display what has changed in the node's status.

        Return the number of seconds until the next poll, or None to stop polling.
        """

    @abstractmethod
    def close(self) -> None:
        """Restore the terminal."""


@dataclass(slots=True)
class StatusDiffer:
    """Compares each status with the previous one, and yields one line for each change."""

    _who: bool = False
    _addresses: list[str] = field(default_factory=list)
    _federation: str | None = None
    _linked: dict[str, str] = field(default_factory=dict)  # peer ID to swarm name
    _relays: list[str] = field(default_factory=list)
    _open: int = 0
    _pairings: list[str] = field(default_factory=list)
    _state: tuple[str, str] = ("", "")
    _percent: int = -1
    _join_lines: list[str] = field(default_factory=list)

    def news(self, status: Result) -> Iterator[str]:
        if not self._who:
            self._who = True
            yield f"swarm {status['swarm']} (project {status['project']})"
        yield from self._new_addresses(status["addresses"])
        if status["federation_name"] and status["federation_id"] != self._federation:
            self._federation = status["federation_id"]
            names = ", ".join(row["swarm"] for row in status["members"])
            yield f"federation {status['federation_name']} ({str(self._federation)[:16]}…), members: {names}"
        yield from self._new_join_line(status)
        yield from self._new_relays(status)
        yield from self._new_links(status["peers"])
        yield from self._new_state(status)
        yield from self._new_proposals(status)
        yield from self._new_pairings(status)

    def _new_addresses(self, addresses: list[str]) -> Iterator[str]:
        for address in addresses:
            if address not in self._addresses:
                yield f"listening on {address}"
        self._addresses = addresses

    def _new_join_line(self, status: Result) -> Iterator[str]:
        if (lines := join_lines(status)) not in ([], self._join_lines):
            self._join_lines = lines
            yield from lines

    def _new_relays(self, status: Result) -> Iterator[str]:
        lines = [f"connected to the relay {row['name']}" for row in status.get("relays", ()) if row["connected"]]
        lines += relay_failures(status)
        yield from (line for line in lines if line not in self._relays)
        self._relays = lines

    def _new_links(self, rows: list[dict[str, Any]]) -> Iterator[str]:
        linked = {row["peer_id"]: row["swarm"] for row in rows if row["state"] == "established" and row["swarm"]}
        yield from (f"connected to {swarm}" for peer, swarm in linked.items() if peer not in self._linked)
        yield from (
            f"lost connection to {swarm}: reconnecting" for peer, swarm in self._linked.items() if peer not in linked
        )
        self._linked = linked

    def _new_proposals(self, status: Result) -> Iterator[str]:
        count = (status.get("consensus") or {}).get("open_proposals", 0)
        if count > self._open:
            yield f"{count} proposal(s) open for voting: see `zenmesh proposals`"
        self._open = count

    def _new_pairings(self, status: Result) -> Iterator[str]:
        lines = [pairing_text(request) for request in status.get("pairings", ())]
        yield from (line for line in lines if line not in self._pairings)
        self._pairings = lines

    def _new_state(self, status: Result) -> Iterator[str]:
        state = status["lifecycle"], status["lifecycle_reason"]
        percent = progress_percent(status)
        if state != self._state or (percent // 25 > self._percent // 25 and percent > 0):
            done = f" ({percent} %)" if percent > 0 and status["lifecycle"] != READY else ""
            yield f"{state[0]}: {state[1]}{done}"
        self._state, self._percent = state, percent


def join_lines(status: Result) -> list[str]:
    """Return the lines that tell others how to join through this node, or [] if it cannot admit members.

    Each network gets a command, because the node cannot know which one a teammate shares, such as a VPN or the LAN.
    """
    if status.get("role") != "queen" or not status["addresses"]:
        return []
    ipv4_first = sorted(status["addresses"], key=lambda one: one.startswith("/ip6/"))
    best, *others = sorted(ipv4_first, key=lambda one: _BEST_FIRST.index(reach_of(one)))
    lines = [f"teammates can request to join with: zenmesh up --bootstrap {best}"]
    interfaces = _network_interfaces() if others else {}
    shown = {None, interfaces.get(_host_of(best))}
    for address in others:
        if (interface := interfaces.get(_host_of(address))) not in shown:
            shown.add(interface)
            lines.append(f"or, from the network of {interface}: zenmesh up --bootstrap {address}")
    return lines


def _network_interfaces() -> dict[str, str]:
    """Return the interface of each local address, except for loopback and the bridges of containers."""
    from mesh.runtime.interfaces import Scope, interface_addresses

    found = (one for one in interface_addresses() if not one.bridge and one.scope is not Scope.LOOPBACK)
    return {one.address: one.interface for one in found}


def _host_of(address: str) -> str:
    return address.split("/")[2]


def relay_failures(status: Result) -> list[str]:
    failed = (row for row in status.get("relays", ()) if row["error"])
    return [f"cannot use the relay {row['name']}: {row['error']}" for row in failed]


def refusal(status: Result) -> str | None:
    """Return the reason why the federation rejected this node's join request, or None."""
    join = status["pending_join"]
    return str(join["reason"]) if join and join["state"] == "rejected" else None


def follow(look: Callable[[], Result], tell: Callable[[str], None], *, until_ready: bool) -> Result:
    """Print the startup progress of a node that runs in another process, and return its last status.

    This returns once the node has tried to connect to each of its relays, or after a timeout. If `until_ready` is
    true, it also waits until the node is ready or its join request is rejected.

    Progress messages are passed to the `tell` callback. A pairing code is printed directly to standard error, so that
    the user sees it even if the callback prints nothing.
    """
    story, deadline = StatusDiffer(), time.monotonic() + FOLLOW_S
    printed_code = None
    while True:
        status = look()
        code = (status["pending_join"] or {}).get("code")
        if code is None:
            for line in story.news(status):
                tell(line)
        elif code != printed_code:
            warn(status["lifecycle_reason"])
            printed_code = code
        tried = all(row["connected"] or row["error"] for row in status.get("relays", ()))
        decided = not until_ready or status["lifecycle"] == READY or refusal(status) is not None
        if (tried and decided) or time.monotonic() > deadline:
            return status
        time.sleep(_STARTING_S)


def progress_percent(status: Result) -> int:
    """Return the progress of the first sync as a percentage, or 0 if it is unknown."""
    sync = status["sync"]
    return min(100, 100 * sync["received"] // sync["expected"]) if sync["expected"] else 0


class Lines:
    """The view for output that is not a terminal. It prints plain lines until the node is OPERATIONAL."""

    def __init__(self) -> None:
        self._story = StatusDiffer()

    def tell(self, status: Result) -> float | None:
        for line in self._story.news(status):
            print(clean(line), flush=True)
        return None if status["lifecycle"] == READY else _STARTING_S

    def close(self) -> None:
        return


class Live:
    """The terminal view, with a spinner and a progress bar during startup. It stays active while the node runs."""

    def __init__(self, console: Console) -> None:
        from rich.progress import BarColumn, Progress, SpinnerColumn, TextColumn

        self._story = StatusDiffer()
        self._waiting = (SpinnerColumn(), TextColumn("{task.description}", markup=False))
        self._syncing = (*self._waiting, BarColumn())
        self._progress = Progress(*self._waiting, console=console, transient=True)
        self._task = self._progress.add_task("starting", total=None)
        self._progress.start()

    def tell(self, status: Result) -> float | None:
        for line in self._story.news(status):
            self._progress.console.print(clean(line), soft_wrap=True)
        if status["lifecycle"] == READY:
            self._progress.stop()
            return _RUNNING_S
        percent = progress_percent(status)
        self._progress.columns = self._syncing if percent else self._waiting
        what = clean(f"{status['lifecycle']}: {status['lifecycle_reason']}")
        self._progress.update(self._task, description=what, total=100, completed=percent)
        return _STARTING_S

    def close(self) -> None:
        self._progress.stop()


class OneObject:
    """The `--json` view: prints one object with the node's addresses once it is listening."""

    def __init__(self, home: Home) -> None:
        self._home = home

    def tell(self, status: Result) -> float | None:
        if not status["addresses"]:
            return _STARTING_S
        known = {name: status[name] for name in ("swarm", "peer_id", "addresses", "lifecycle")}
        print_json({"home": str(self._home.path), "pid": os.getpid(), **known})
        return None

    def close(self) -> None:
        return


class StartScreen:
    """A context manager that displays a node's startup progress."""

    def __init__(self, home: Home, view: View | None, *, replaces_log: bool = False) -> None:
        self._home = home
        self._view = view
        self.replaces_log = replaces_log
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._watch, name="start screen", daemon=True)

    @classmethod
    def fitting(cls, home: Home, *, as_json: bool, log_format: LogFormat | None) -> StartScreen:
        """Return the appropriate screen for the options and the output stream."""
        if as_json:
            return cls(home, OneObject(home))
        if log_format is not None:
            return cls(home, None)
        return cls(home, Live(rich_console()), replaces_log=True) if on_terminal() else cls(home, Lines())

    def __enter__(self) -> StartScreen:
        if self._view is not None:
            self._thread.start()
        return self

    def __exit__(self, *error: object) -> None:
        self._ended.set()
        if self._view is not None:
            self._thread.join(_GOODBYE_S)
            self._view.close()

    def _watch(self) -> None:
        assert self._view is not None, "the watcher thread must not be started without a view to update"
        # A full client would add to the node's memory use.
        node = SocketTransport(lambda: find_socket(self._home.path))
        pause: float | None = _STARTING_S
        while pause is not None and not self._ended.wait(pause):
            try:
                status = result_of(*node.request("POST", "/v1/status", b"{}"))
                pause = self._view.tell(status)
                if pause is not None:  # the cost of a status request grows with the number of members
                    pause = max(pause, len(status["members"]) * _PER_MEMBER_S)
            except ZenmeshError:
                continue  # the node is still starting, or is shutting down
            except OSError:
                return  # the reader has closed the pipe
