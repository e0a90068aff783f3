"""Errors name arguments in Python, and options on the command line."""

from __future__ import annotations

import inspect
import json
from dataclasses import fields

import pytest

import zenmesh
from lending.protocol.effects.agent_io import Pool
from tests.support.commands import command
from zenmesh.client.helper import error_from
from zenmesh.common.option_names import OF_NODES, for_python

SHARED = "a shared task cannot have files: use a task that was submitted without --shared"


class Refusing:
    """A node that answers every request with this object."""

    def __init__(self, status: int, **body: object) -> None:
        self._answer = status, json.dumps(body).encode()

    def request(self, method: str, target: str, body: bytes) -> tuple[int, bytes]:
        return self._answer

    def close(self) -> None:
        pass


def refusing(message: str) -> Refusing:
    return Refusing(400, error={"code": 2, "error_code": "not_shareable", "message": message, "retry_after_s": None})


@pytest.mark.parametrize(
    ("message", "expected"),
    [
        (SHARED, "a shared task cannot have files: use a task that was submitted without shared=True"),
        ("requires a repository: add --repo DIR", "requires a repository: add repo=DIR"),
        ("a later turn: use --continue 5f2c81aa", "a later turn: use continues=5f2c81aa"),
        ("raise --conversation-usd to continue", "raise conversation_usd= to continue"),
        ("submit it with --repo or --files", "submit it with repo= or want_files=True"),
        ("it's ignored. Use `--include PATTERN`", "it's ignored. Use `include=PATTERN`"),
        ("run `zenmesh lend a --to bob`, or omit --to", "run `zenmesh lend a --to bob`, or omit to="),
        ("no task has the key '--plan'", "no task has the key '--plan'"),
        ("cannot read a/--plan or --refetch", "cannot read a/--plan or --refetch"),
    ],
)
def test_an_error_from_the_node_names_arguments(message: str, expected: str) -> None:
    with pytest.raises(zenmesh.UsageError) as raised:
        zenmesh.connect(refusing(message)).submit("agent", 1)
    assert (str(raised.value), raised.value.error_code) == (expected, "not_shareable")


def test_an_error_about_local_files_names_arguments(tmp_path) -> None:
    with pytest.raises(zenmesh.UsageError, match=r"requires a repository: add repo=DIR$"):
        zenmesh.connect(refusing("unused")).submit("agent", 1, dir=tmp_path, history=True)


@pytest.mark.parametrize(
    ("code", "error", "shown"),
    [
        ("out_of_dollars", "the task reached its limit in dollars (--max-usd)", "(max_usd=)"),
        ("run_failed", "black: no such option --check", "option --check"),
    ],
)
def test_only_the_nodes_own_task_errors_are_reworded(code: str, error: str, shown: str) -> None:
    row = {"id": "a" * 32, "state": "FAILED", "error": error, "error_code": code, "warnings": []}
    with pytest.raises(zenmesh.TaskFailed) as raised:
        zenmesh.connect(Refusing(200, result=row)).task("a").result()
    assert str(raised.value).endswith(shown)


def test_the_cli_keeps_its_options(monkeypatch) -> None:
    monkeypatch.setattr("frontends.cli.asking._HomeTransport", lambda *_: refusing(SHARED))
    assert SHARED in command("task", "submit", "--type", "agent", "--text", "x").err
    assert for_python("--shared") == "shared=True"


def test_errors_of_lend_and_start_node_name_their_arguments() -> None:
    error = error_from({"code": 2, "error_code": "usage", "message": "--model requires --key-file FILE"})
    assert str(error) == "models= requires key_file=FILE"
    known = {name for one in (zenmesh.start_node, zenmesh.Client.lend) for name in inspect.signature(one).parameters}
    assert {one.partition("=")[0] for one in OF_NODES.values()} <= known | {one.name for one in fields(Pool)} | {
        "cost"
    }
