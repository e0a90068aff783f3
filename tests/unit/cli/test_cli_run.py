"""`run` passes its options to a new process, and turns the way that process ends into an exit code."""

from __future__ import annotations

import io
import json
import os
import signal
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trio

from bootstrap.home.home import Home
from bootstrap.run_options import LogFormat, RunOptions
from frontends.cli import node_process
from frontends.cli.node_process import Order
from mesh.runtime.loop import Halted
from tests.support.commands import Machine, command, conforms, machine
from wire.errors import ConfigError, CorruptLog

Ending = Callable[..., int]


class Executed(BaseException):
    """Raised in place of `execv`, with the arguments of the call."""


@pytest.fixture
def alpha(tmp_path: Path) -> Machine:
    return machine(tmp_path, "alpha")


@pytest.fixture(autouse=True)
def execv(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(path: str, arguments: list[str]) -> None:
        raise Executed(path, arguments)

    monkeypatch.setattr(os, "execv", refuse)


@pytest.fixture
def runs(monkeypatch: pytest.MonkeyPatch) -> list[tuple[Home, RunOptions]]:
    """Replace the daemon with a stub. Return the list that records the home and options of each start."""
    made: list[tuple[Home, RunOptions]] = []
    monkeypatch.setattr("mesh.runtime.stubs.import_libp2p_lean", lambda: None)
    monkeypatch.setattr("bootstrap.daemon.daemon.run_daemon", lambda home, options: made.append((home, options)))
    return made


def order_of(alpha: Machine, *arguments: str) -> str:
    """Call `zenmesh run`, and return the encoded options that it passes to the node's process."""
    with pytest.raises(Executed) as caught:
        alpha("run", *arguments)
    path, words = caught.value.args
    assert path == words[0] == sys.executable
    assert words[-3:-1] == ["frontends.cli.start", "node_process"]
    return str(words[-1])


@pytest.fixture
def ends_with(alpha: Machine, runs: list[Any], monkeypatch: pytest.MonkeyPatch) -> Ending:
    """Return a function that runs a node whose daemon raises an error. It returns the exit code."""

    def run(error: BaseException, *arguments: str) -> int:
        def fail(*_: object) -> None:
            raise error

        order = order_of(alpha, *arguments)
        monkeypatch.setattr("bootstrap.daemon.daemon.run_daemon", fail)
        return node_process.main(order)

    return run


LISTEN = ("/ip4/127.0.0.1/tcp/4001", "/ip6/::1/tcp/4001")

OPTIONS: list[tuple[tuple[str, ...], RunOptions]] = [
    ((), RunOptions()),
    (("--listen", LISTEN[0], "--listen", LISTEN[1]), RunOptions(listen=LISTEN)),
    (("--bootstrap", "/dnsaddr/example.org"), RunOptions(bootstrap=("/dnsaddr/example.org",))),
    (("--mdns",), RunOptions(mdns=True)),
    (("--no-mdns",), RunOptions(mdns=False)),
    (("--metrics", "127.0.0.1:9150"), RunOptions(metrics="127.0.0.1:9150")),
    (("--log-format", "json"), RunOptions(log_format=LogFormat.JSON)),
    (("--trace", "ü.jsonl"), RunOptions(trace=Path("ü.jsonl"))),
]


@pytest.mark.matrix
@pytest.mark.parametrize(("arguments", "options"), OPTIONS, ids=[" ".join(a)[:24] or "none" for a, _ in OPTIONS])
def test_options_reach_the_node(
    alpha: Machine, runs: list[tuple[Home, RunOptions]], arguments: tuple[str, ...], options: RunOptions
) -> None:
    assert node_process.main(order_of(alpha, *arguments)) == 0
    assert runs == [(alpha.home, options)]


@pytest.mark.parametrize("before", [(), ("join", "--lan"), ("federation", "create", "--name", "acme")], ids=" ".join)
def test_only_a_new_home_asks_its_bootstrap_member_to_join(alpha: Machine, before: tuple[str, ...]) -> None:
    member = "/ip4/127.0.0.1/tcp/4150/p2p/12D3KooWHZbUg5gTgVBpHwocqjzGs7DrxSLE8egkzyrwVpmQDYWK"
    if before:
        alpha.json(*before)
    order_of(alpha, "--bootstrap", member)
    assert (alpha.home.pending_join() or {}).get("peer") == (None if before else member)


@pytest.mark.matrix
@pytest.mark.parametrize("typed", [False, True])
def test_another_bootstrap_member_replaces_a_join_unless_it_was_typed(alpha: Machine, typed: bool) -> None:
    peer = "12D3KooWHZbUg5gTgVBpHwocqjzGs7DrxSLE8egkzyrwVpmQDYWK"
    first, second = (f"/ip4/127.0.0.1/tcp/{port}/p2p/{peer}" for port in (4150, 4151))
    if typed:
        alpha.json("join", "--peer", first)
    order_of(alpha, "--bootstrap", first)
    order_of(alpha, "--bootstrap", second, "--bootstrap", first)
    assert (alpha.home.pending_join() or {})["peer"] == first
    order_of(alpha, "--bootstrap", second)
    assert (alpha.home.pending_join() or {})["peer"] == (first if typed else second)


def test_a_new_home_that_cannot_ask_to_join_still_starts(alpha: Machine) -> None:
    (alpha.home.path / "keys/root.key").unlink()
    order_of(alpha, "--bootstrap", "/ip4/127.0.0.1/tcp/4150/p2p/12D3KooWHZbUg5gTgVBpHwocqjzGs7DrxSLE8egkzyrwVpmQDYWK")
    assert alpha.home.pending_join() is None


def test_on_a_terminal_the_log_is_quiet(
    alpha: Machine, runs: list[tuple[Home, RunOptions]], monkeypatch: pytest.MonkeyPatch
) -> None:
    order = order_of(alpha)
    monkeypatch.setattr("frontends.cli.node.start_screen.on_terminal", lambda: True)
    assert node_process.main(order) == 0
    assert runs == [(alpha.home, replace(RunOptions(), quiet=True))]


def test_a_home_is_checked_before_anything_is_replaced(tmp_path: Path) -> None:
    assert "not a zenmesh home" in command("run", "--home", str(tmp_path)).error(2)


ENDS: list[tuple[BaseException, int, str]] = [
    (ConfigError("listen", "x", "no address"), 2, "listen = 'x': no address"),
    (CorruptLog("/h/state/x.log", "torn"), 7, "/h/state/x.log: torn"),
    (Halted("its log forked"), 1, "the node halted: its log forked"),
    (AssertionError("seq went back"), 1, "AssertionError: seq went back"),
]


@pytest.mark.matrix
@pytest.mark.parametrize(("error", "code", "says"), ENDS, ids=[type(error).__name__ for error, _, _ in ENDS])
@pytest.mark.parametrize("as_json", [False, True], ids=["text", "json"])
def test_every_exit_has_a_code_and_a_message(
    ends_with: Ending, capsys: pytest.CaptureFixture[str], error: BaseException, code: int, says: str, as_json: bool
) -> None:
    assert ends_with(error, *(["--json"] if as_json else [])) == code
    told = capsys.readouterr()
    assert says in (told.out if as_json else told.err)
    if as_json:
        conforms(json.loads(told.out), "error")


def test_internal_error_is_saved_instead_of_shown(
    alpha: Machine, ends_with: Ending, capsys: pytest.CaptureFixture[str]
) -> None:
    assert ends_with(ExceptionGroup("tasks", [KeyError("seq")])) == 1
    crash = alpha.home.path / "crash.txt"
    assert "KeyError: 'seq'" in crash.read_text()
    told = capsys.readouterr().err
    assert str(crash) in told
    assert "Traceback" not in told


def test_internal_error_is_shown_if_it_cannot_be_saved(
    alpha: Machine, ends_with: Ending, capsys: pytest.CaptureFixture[str]
) -> None:
    (alpha.home.path / "crash.txt").mkdir()
    assert ends_with(KeyError("seq"), "--json") == 1
    told = capsys.readouterr()
    assert "Traceback" in told.err
    assert "crash.txt: Is a directory" in json.loads(told.out)["error"]["message"]


def test_start_screen_works_on_a_terminal_without_unicode(alpha: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    """The node prints from its own thread, which an encoding error would end."""
    order = order_of(alpha)
    written = io.BytesIO()
    monkeypatch.setattr("sys.stdout", io.TextIOWrapper(written, encoding="latin-1"))
    monkeypatch.setattr("mesh.runtime.stubs.import_libp2p_lean", lambda: None)
    monkeypatch.setattr("bootstrap.daemon.daemon.run_daemon", lambda *_: sys.stdout.write("acme (3729…)"))
    assert node_process.main(order) == 0
    assert b"(3729\\u2026)" in written.getvalue()


def test_ctrl_c_before_the_node_listens_exits_cleanly(ends_with: Ending) -> None:
    assert ends_with(KeyboardInterrupt()) == 130


def test_ctrl_c_during_network_startup_exits_cleanly(
    alpha: Machine, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    @asynccontextmanager
    async def opening(*_: object) -> AsyncIterator[None]:
        async with trio.open_nursery():
            os.kill(os.getpid(), signal.SIGINT)
            await trio.sleep_forever()
        yield

    order = order_of(alpha, "--no-mdns")
    monkeypatch.setattr("mesh.runtime.stubs.import_libp2p_lean", lambda: None)
    monkeypatch.setattr("mesh.runtime.network.open_network", opening)
    before = signal.signal(signal.SIGINT, signal.default_int_handler)  # in the background it is ignored
    try:
        assert node_process.main(order) == 130
    finally:
        signal.signal(signal.SIGINT, before)
    assert "Traceback" not in capfd.readouterr().err


def test_node_command_line_contains_no_key(alpha: Machine) -> None:
    """The options go in a command-line argument that every local user can read, so they must hold no secret."""
    order = Order(home=str(alpha.home.path), options=RunOptions(), log_format=None, as_json=False)
    with pytest.raises(Executed) as caught:
        node_process.become_node(order)
    assert "key" not in caught.value.args[1][-1]
