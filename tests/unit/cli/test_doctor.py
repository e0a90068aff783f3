"""`doctor` draws conclusions from the status of a running node."""

from __future__ import annotations

import os
import re
import shlex
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from bootstrap.home.home import Home
from bootstrap.identity.founding import found_federation, found_home
from frontends.cli.maintenance import doctor_checks
from frontends.cli.maintenance.doctor_checks import Check, State, examine
from tests.support.commands import command
from wire.errors import Busy
from zenmesh.common.version import VERSION

LINK = {"swarm": "beta", "clock_offset_ms": 3, "inbound": False, "carried_by": None}
STATUS: dict[str, Any] = {
    "version": VERSION,
    "lifecycle": "OPERATIONAL",
    "lifecycle_reason": "in step",
    "read_only": None,
    "addresses": ["/ip4/192.0.2.1/tcp/4150"],
    "peers": [LINK],
    "members": [{"swarm": "beta"}, {"swarm": "gamma"}],
}


@pytest.fixture
def home(tmp_path: Path) -> Path:
    return found_home(tmp_path / "alpha", "alpha", "demo", "lan", []).path


def found(home: Path, name: str, monkeypatch: pytest.MonkeyPatch, **changes: object) -> Check:
    monkeypatch.setattr(doctor_checks, "_status", lambda _: {**STATUS, **changes})
    return next(check for check in examine(home) if check.name == name)


CARRIED = LINK | {"carried_by": "gamma"}


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("peers", "state"),
    [
        ([], State.OK),
        ([LINK], State.OK),
        ([LINK, CARRIED], State.WARNING),
        ([LINK, CARRIED | {"inbound": True}], State.WARNING),
        ([LINK | {"inbound": True}, CARRIED], State.OK),  # then the other node is the one that cannot be dialled
    ],
)
def test_doctor_reports_an_unreachable_port(
    peers: list[object], state: State, home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    check = found(home, "ports", monkeypatch, peers=peers)
    assert check.state is state
    assert "192.0.2.1" in check.found
    assert ("relayed by gamma" in check.found) == bool(check.advice) == (state is State.WARNING)


def test_doctor_reports_a_node_without_addresses(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert found(home, "ports", monkeypatch, addresses=[]).state is State.FAILED


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("offset", "state", "says"),
    [
        (-3, State.OK, "by at most 3 ms"),
        (3_599_999, State.FAILED, "by at most 0:59:59"),
        (-31_536_000_000, State.FAILED, "by at most 365 days"),
        (None, State.WARNING, "no connected peer"),
    ],
)
def test_doctor_reports_clock_skew(
    offset: int | None, state: State, says: str, home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    check = found(home, "clock", monkeypatch, peers=[LINK | {"clock_offset_ms": offset}])
    assert (check.state, says in check.found) == (state, True)


def test_doctor_reports_a_read_only_disk(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The system remounts a failing disk read-only. Neither `chown` nor more space helps."""
    read_only = SimpleNamespace(f_flag=os.ST_RDONLY)
    monkeypatch.setattr(os, "statvfs", lambda _: read_only)
    monkeypatch.setattr(os, "access", lambda path, mode: not mode & os.W_OK)
    checks = {check.name: check for check in examine(home)}
    assert "files" not in checks
    assert (checks["disk"].state, "zenmesh home export" in checks["disk"].advice) == (State.FAILED, True)


def test_unresponsive_node_is_not_reported_as_stopped(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def silent(_: object) -> None:
        raise Busy("the node is suspended")

    monkeypatch.setattr(doctor_checks, "_status", silent)
    checks = {check.name: check for check in examine(home)}
    assert (checks["node"].state, checks["node"].found) == (State.FAILED, "the node is suspended")
    assert "ports" not in checks, "they are its own"


def test_each_cause_is_reported_once(home: Path) -> None:
    (home / "config.toml").write_text("swarm = alpha\n")
    assert [check.name for check in examine(home) if "config.toml" in check.found] == ["config"]


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("problems", "state", "says"),
    [
        ([None, None], State.OK, "2 of type far"),
        (["it waits for the Ray cluster", "no answer"], State.FAILED, "2 not ready: no answer"),
        (["it waits for the Ray cluster"] * 2, State.WARNING, "2 not ready: it waits"),
        ([None, "its Ray worker was lost"], State.WARNING, "1 not ready: its Ray worker"),
        ([], State.WARNING, "cannot be checked"),
    ],
)
def test_a_ray_pool_is_ok_only_if_its_agents_are(
    problems: list[str | None], state: State, says: str, home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with (home / "config.toml").open("a") as config:
        config.write('\n[[agents]]\ntype = "far"\ncommand = ["cat"]\ncount = 2\nengine = "ray"\n')
        config.write('mode = "once"\naddress = "127.0.0.1:1"\n')
    codes = {"it waits for the Ray cluster": "agent_starting"}
    rows = [{"type": "other", "problem": "it ended"}]
    rows += [{"type": "far", "problem": one, "problem_code": codes.get(one)} for one in problems]
    monkeypatch.setattr(doctor_checks, "ray_problem", lambda: "")
    monkeypatch.setattr(doctor_checks, "_ask", lambda *_: {"agents": rows})
    check = found(home, "agents", monkeypatch)
    assert (check.state, says in check.found) == (state, True)


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("problem", "code", "state"),
    [(None, None, State.OK), ("any words", "agent_restarting", State.WARNING), ("any words", None, State.FAILED)],
)
def test_a_local_pool_is_ok_only_if_its_agents_are(
    problem: str | None, code: str | None, state: State, home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with (home / "config.toml").open("a") as config:
        config.write('\n[[agents]]\ntype = "near"\ncommand = ["cat"]\nmode = "lines"\n')
    row = {"type": "near", "problem": problem, "problem_code": code}
    monkeypatch.setattr(doctor_checks, "_ask", lambda *_: {"agents": [row]})
    check = found(home, "agents", monkeypatch)
    assert check.state is state
    assert check.found.endswith(problem or "1 of type near")
    assert "ray" not in check.advice


def test_the_failure_of_a_model_at_the_node_is_shown(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with (home / "config.toml").open("a") as config:
        config.write('\n[[agents]]\ntype = "near"\ncommand = ["cat"]\n')
    failure = "agents of type near: the certificate is not trusted"
    monkeypatch.setattr(doctor_checks, "_ask", lambda *_: {"agents": []})
    warnings = {"warnings": ["other", failure], "warning_codes": ["other", "pool_trouble"]}
    monkeypatch.setattr(doctor_checks, "_status", lambda _: STATUS | warnings)
    checks = [(check.state, check.found) for check in examine(home) if check.name == "agents"]
    assert checks == [(State.OK, "1 of type near"), (State.WARNING, failure)]


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("syncs_s", "lately_s", "states"),
    [
        ([0.01], None, []),
        ([1.5, 0.01], None, []),
        ([2.5, 2.5], None, [State.FAILED]),
        ([0.01], 2.5, [State.WARNING]),
    ],
    ids=["fast", "one stall", "slow now", "slow for the node"],
)
def test_doctor_reports_slow_disk_syncs(
    syncs_s: list[float], lately_s: float | None, states: list[State], home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock, durations = SimpleNamespace(now=0.0), iter(syncs_s)

    def fsync(handle: int) -> None:
        clock.now += next(durations)

    monkeypatch.setattr(os, "fsync", fsync)
    monkeypatch.setattr(doctor_checks, "time", SimpleNamespace(monotonic=lambda: clock.now))
    monkeypatch.setattr(doctor_checks, "_status", lambda _: {**STATUS, "slow_sync_s": lately_s})
    before = sorted(os.listdir(home))
    slow = [check for check in examine(home) if check.name == "disk" and "2.5 s" in check.found]
    assert [check.state for check in slow] == states
    assert sorted(os.listdir(home)) == before


LOST = {"can": ["own"], "reason": "waiting for beta", "remedy": "repair the network"}


def test_slow_disk_is_not_mistaken_for_a_bad_network(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    advice = found(home, "quorum", monkeypatch, quorum=LOST, peers=[], slow_sync_s=4.0).advice
    assert "slow disk" in advice
    assert "network" not in advice


def test_suggested_recovery_from_a_lost_quorum_works_as_printed(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    found_federation(Home(home), "acme", "ticket", 1_700_000_000_000)
    stick = (home / "keys/root.key").rename(home.with_name("root.key"))
    check = found(home, "quorum", monkeypatch, quorum=LOST, peers=[LINK | {"error": "another peer answers there"}])
    assert check.found == "waiting for beta; beta: another peer answers there"
    printed = re.findall(r"`zenmesh (federation create[^`]*)`", check.advice)[0]
    filled = [{"NAME": "anew", "FILE": str(stick)}.get(word, word) for word in shlex.split(printed)]
    assert command(*filled, "--json").json["federation_name"] == "anew"


def test_slow_answers_are_not_mistaken_for_clock_skew(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    slow = LINK | {"clock_offset_ms": 2000, "rtt_ms": 4000.0}
    assert found(home, "clock", monkeypatch, peers=[slow, LINK | {"swarm": "gamma"}]).state is State.OK
    assert found(home, "clock", monkeypatch, peers=[slow | {"rtt_ms": 4.0}]).state is State.FAILED
