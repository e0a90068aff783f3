"""`run` shows each event once, in a form that fits the output device."""

from __future__ import annotations

import contextlib
import io
import json
import threading
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from rich.console import Console

from bootstrap.run_options import LogFormat
from frontends.cli.first_steps import up
from frontends.cli.node.start_screen import (
    Lines,
    Live,
    OneObject,
    StartScreen,
    StatusDiffer,
    follow,
    progress_percent,
)
from mesh.protocol.commands import Failure, FailureKind, Operation, Outcome, Success
from mesh.runtime.interfaces import InterfaceAddress
from tests.support.commands import conforms, machine
from tests.support.fakecontrol import FakeControl, serving_in_thread
from zenmesh.common.version import VERSION

HIDE_CURSOR, SHOW_CURSOR = "\x1b[?25l", "\x1b[?25h"
PEER = "12D3KooWHZbUg5gTgVBpHwocqjzGs7DrxSLE8egkzyrwVpmQDYWK"


def status(**changes: Any) -> dict[str, Any]:
    """A status with the fields that the start screen reads."""
    return {
        "swarm": "alpha",
        "project": "demo",
        "version": VERSION,
        "peer_id": PEER,
        "addresses": [],
        "federation_name": None,
        "federation_id": None,
        "members": [],
        "peers": [],
        "lifecycle": "INIT",
        "lifecycle_reason": "asking to be admitted",
        "sync": {"received": 0, "expected": 0},
        **changes,
    }


def terminal(out: io.StringIO) -> Console:
    return Console(file=out, force_terminal=True, width=100, highlight=False, markup=False)


ADDRESS = f"/ip4/192.0.2.1/tcp/4150/p2p/{PEER}"
ACME = {"federation_name": "acme", "federation_id": "ab" * 32, "members": [{"swarm": "alpha"}, {"swarm": "beta"}]}
READY = {"lifecycle": "OPERATIONAL", "lifecycle_reason": "in step"}
SYNCING = {"lifecycle": "SYNCING", "lifecycle_reason": "fetching"}

BETA = {"swarm": "beta", "peer_id": "p1", "state": "established"}


def member(**changes: Any) -> dict[str, Any]:
    """The status of an operational member that is connected to beta."""
    return status(**{"addresses": [ADDRESS], **ACME, **READY, "peers": [BETA], **changes})


STEPS: list[tuple[dict[str, Any], list[str]]] = [
    (status(), ["swarm alpha (project demo)", "INIT: asking to be admitted"]),
    (status(), []),
    (status(addresses=[ADDRESS]), [f"listening on {ADDRESS}"]),
    (
        member(**SYNCING),
        ["federation acme (abababababababab…), members: alpha, beta", "connected to beta", "SYNCING: fetching"],
    ),
    (member(**SYNCING, sync={"received": 1, "expected": 3}), ["SYNCING: fetching (33 %)"]),
    (member(**SYNCING, sync={"received": 4, "expected": 9}), []),
    (member(), ["OPERATIONAL: in step"]),
    (member(peers=[]), ["lost connection to beta: reconnecting"]),
    (member(peers=[{**BETA, "state": "waiting"}]), []),
    (member(), ["connected to beta"]),
    (member(consensus=None), []),
    (member(consensus={"open_proposals": 2}), ["2 proposal(s) open for voting: see `zenmesh proposals`"]),
    (member(consensus={"open_proposals": 1}), []),
    (member(consensus={"open_proposals": 2}), ["2 proposal(s) open for voting: see `zenmesh proposals`"]),
]


def test_start_screen_reports_each_change_once() -> None:
    story = StatusDiffer()
    assert [list(story.news(step)) for step, _ in STEPS] == [lines for _, lines in STEPS]


@pytest.mark.parametrize(("role", "count"), [("queen", 1), ("backup", 0), ("applicant", 0)])
def test_queen_prints_the_join_command_once_with_its_best_address(
    monkeypatch: pytest.MonkeyPatch, role: str, count: int
) -> None:
    monkeypatch.setattr("mesh.runtime.interfaces.interface_addresses", tuple)
    addresses = [f"/ip4/{host}/tcp/4150/p2p/{PEER}" for host in ("127.0.0.1", "192.0.2.1", "10.0.0.1")]
    story, now = StatusDiffer(), member(role=role, addresses=addresses)
    lines = [line.partition(": ")[2] for line in (*story.news(now), *story.news(now)) if "--bootstrap" in line]
    assert lines == [f"zenmesh up --bootstrap {ADDRESS}"] * count


@pytest.mark.parametrize("tunnel", ["10.8.0.2", "198.51.100.7"])
def test_join_commands_cover_the_lan_behind_a_vpn(monkeypatch: pytest.MonkeyPatch, tunnel: str) -> None:
    names = {tunnel: "tun0", "192.168.1.5": "eth0", "fd00::5": "eth0", "172.17.0.1": "docker0"}
    found = [
        InterfaceAddress(index=1, interface=name, version=4, address=host, prefix=24, bridge=name == "docker0")
        for host, name in names.items()
    ]
    monkeypatch.setattr("mesh.runtime.interfaces.interface_addresses", lambda: found)
    addresses = [f"/ip{6 if ':' in host else 4}/{host}/tcp/4150/p2p/{PEER}" for host in names]
    assert [line for line in StatusDiffer().news(member(role="queen", addresses=addresses)) if "--boot" in line] == [
        f"teammates can request to join with: zenmesh up --bootstrap {addresses[0]}",
        f"or, from the network of eth0: zenmesh up --bootstrap {addresses[1]}",
    ]


@pytest.mark.parametrize("role", ["applicant", "queen"])
def test_up_beside_a_running_node_prints_the_line_to_join_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, role: str
) -> None:
    statuses = iter([member(role=one, pid=1, pending_join={"state": "asking"}) for one in (role, "queen")])
    monkeypatch.setattr(up, "client_of", lambda _: SimpleNamespace(call=lambda _: next(statuses)))
    ran = machine(tmp_path, "alpha")("up", "--no-mdns")
    assert (ran.code, ran.out.count(f"zenmesh up --bootstrap {ADDRESS}")) == (0, 1)


def test_following_waits_for_the_relays_and_ends_at_a_refusal() -> None:
    relay, refused = {"name": "r:1", "connected": False}, {"state": "rejected", "reason": "used"}
    steps = [status(relays=[{**relay, "error": error}], pending_join=refused) for error in (None, "wrong token")]
    told: list[str] = []
    assert follow(iter(steps).__next__, told.append, until_ready=True) is steps[1]
    assert told[-1] == "cannot use the relay r:1: wrong token"


@pytest.mark.parametrize(
    ("received", "expected", "percent"), [(0, 0, 0), (5, 0, 0), (1, 3, 33), (3, 3, 100), (4, 3, 100)]
)
def test_sync_progress_is_a_percentage(received: int, expected: int, percent: int) -> None:
    assert progress_percent(status(sync={"received": received, "expected": expected})) == percent


def test_line_output_ends_when_the_node_is_operational(capsys: pytest.CaptureFixture[str]) -> None:
    view = Lines()
    assert view.tell(status()) is not None
    assert view.tell(status(**READY)) is None
    assert capsys.readouterr().out.splitlines()[-1] == "OPERATIONAL: in step"


def test_lines_carry_no_control_characters(capsys: pytest.CaptureFixture[str]) -> None:
    Lines().tell(status(lifecycle_reason="the name\x1b[2J is\ntaken"))
    assert "INIT: the name?[2J is?taken\n" in capsys.readouterr().out


def test_live_screen_keeps_running_and_restores_the_terminal() -> None:
    out = io.StringIO()
    view = Live(terminal(out))
    pauses = [view.tell(step) for step, _ in STEPS]
    view.close()
    assert None not in pauses
    assert max(pauses, key=lambda pause: pause or 0) == pauses[-1]
    told = out.getvalue()
    assert [line for _, lines in STEPS for line in lines if f"{line}\n" not in told] == []
    assert told.rindex(SHOW_CURSOR) > told.rindex(HIDE_CURSOR)


@pytest.mark.parametrize(
    ("sync", "bar"), [({"received": 0, "expected": 0}, False), ({"received": 1, "expected": 2}, True)]
)
def test_live_screen_draws_a_bar_once_the_total_is_known(sync: dict[str, int], bar: bool) -> None:
    out = io.StringIO()
    view = Live(terminal(out))
    view.tell(status(**SYNCING, sync=sync))
    view.close()
    assert ("━" in out.getvalue()) is bar


# the whole screen


class Starting(FakeControl):
    """A fake node that fails the first status request, and then advances to OPERATIONAL request by request."""

    async def execute(self, operation: Operation) -> Outcome:
        steps = [status(), status(addresses=[ADDRESS]), status(addresses=[ADDRESS], **READY)]
        self.asked.append(operation)
        if len(self.asked) == 1:
            return Failure(kind=FailureKind.FAILED, message="not yet")
        return Success(result=steps[min(len(self.asked) - 1, len(steps)) - 1])


def shown(directory: Path, *, as_json: bool = False, log_format: LogFormat | None = None) -> str:
    """Return the whole output for a starting node."""
    home = machine(directory, "alpha").home
    out = io.StringIO()
    with contextlib.redirect_stdout(out), serving_in_thread(Starting(), home.path / "control.sock"):
        with StartScreen.fitting(home, as_json=as_json, log_format=log_format):
            for thread in threading.enumerate():
                if thread.name == "start screen":
                    thread.join(20)
    return out.getvalue()


def test_output_without_a_terminal_is_plain_lines(tmp_path: Path) -> None:
    assert shown(tmp_path).splitlines()[-2:] == [f"listening on {ADDRESS}", "OPERATIONAL: in step"]


def test_json_output_is_one_object(tmp_path: Path) -> None:
    told = json.loads(shown(tmp_path, as_json=True))
    conforms(told, "run")
    assert told["addresses"] == [ADDRESS]


def test_json_output_waits_for_an_address(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    view = OneObject(machine(tmp_path, "alpha").home)
    assert view.tell(status()) is not None
    assert capsys.readouterr().out == ""


@pytest.mark.parametrize("log_format", LogFormat)
def test_a_user_who_asks_for_a_log_gets_only_that(tmp_path: Path, log_format: LogFormat) -> None:
    assert shown(tmp_path, log_format=log_format) == ""


def test_on_a_terminal_the_screen_replaces_the_log(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("frontends.cli.node.start_screen.on_terminal", lambda: True)
    home = machine(tmp_path, "alpha").home
    with contextlib.redirect_stdout(io.StringIO()):
        with StartScreen.fitting(home, as_json=False, log_format=None) as screen:
            assert screen.replaces_log


def test_closed_output_ends_the_start_screen(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def gone(*_: object, **__: object) -> None:
        raise BrokenPipeError

    failed: list[object] = []
    monkeypatch.setattr(threading, "excepthook", failed.append)
    monkeypatch.setattr("builtins.print", gone)
    assert shown(tmp_path) == ""
    assert failed == []
