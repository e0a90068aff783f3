"""Shared values on the command line: two swarms write under one key, and each reads what both wrote."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest

from tests.support.commands import Machine, street
from tests.support.outcomes import mentions


@pytest.fixture(scope="module")
def members(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Machine, Machine]]:
    with street(tmp_path_factory.mktemp("homes"), "alpha", "beta") as (alpha, beta):
        yield alpha, beta


def test_the_last_writer_wins(members: tuple[Machine, Machine]) -> None:
    alpha, beta = members
    assert alpha.json("memory", "put", "plan", '{"step": 1}', "--shared")["durable"] is True
    assert "plan: saved locally" in beta("memory", "put", "plan", '{"step": 2.50}', "--shared").out
    assert alpha("memory", "get", "plan", "--shared").out == '{"step": 2.5}\n'
    for elsewhere in (alpha("memory", "get", "plan"), alpha("memory", "rm", "plan")):
        assert elsewhere.code == 1
        assert mentions(elsewhere.err, "shared value", "--shared")
    assert alpha.json("memory", "rm", "plan", "--shared", "--replicated")["replicated"] is True
    assert "key 'plan' not found" in beta("memory", "get", "plan", "--shared").err


@pytest.mark.long
def test_shared_set_and_counter_merge_across_swarms(members: tuple[Machine, Machine]) -> None:
    alpha, beta = members
    alpha.json("memory", "add", "found", "a text")
    alpha.json("memory", "add", "found", "-5", "--replicated")
    beta.json("memory", "add", "found", '{"b": 1, "a": "ü"}')
    assert alpha("memory", "get", "found", "--shared").out == '["a text", -5, {"a": "ü", "b": 1}]\n'
    beta.json("memory", "discard", "found", "a text")
    assert json.loads(alpha("memory", "get", "found", "--shared", "--json").out) == [-5, {"a": "ü", "b": 1}]
    assert alpha("memory", "incr", "done").out == "1\n"
    assert beta("memory", "incr", "done", "41", "--once", "job 7").out == "42\n"
    assert beta.json("memory", "incr", "done", "41", "--once", "job 7")["value"] == 42
    assert alpha("memory", "incr", "done", "-2").out == "40\n"
    assert alpha.json("memory", "list", "--shared")["keys"] == {"count": ["done"], "set": ["found"], "value": []}
    assert alpha("memory", "list", "f", "--shared").out.splitlines() == ["kind  key", "set   found"]
    assert alpha("memory", "incr", "done", "0").out == "40\n"


@pytest.mark.parametrize(
    ("line", "said"),
    [
        (["get", "k", "--shared", "--swarm", "beta"], "--shared cannot be used with --swarm"),
        (["list", "--shared", "--swarm", "beta"], "--shared cannot be used with --swarm"),
        (["add", "k", "--replicate"], "no such option: --replicate; to pass a string that starts with a dash"),
        (["incr", "k", "1000000000000000000"], "by: Expected `int` <= 1000000000000000"),
        (["incr", "k", "many"], "N: must be a whole number"),
        (["add", "k" * 129, "x"], "1 to 128 bytes long, got 129"),
        (["incr", ""], "1 to 128 bytes long, got 0"),
    ],
    ids=lambda value: " ".join(value)[:20] if isinstance(value, list) else None,
)
def test_invalid_arguments_are_rejected(members: tuple[Machine, Machine], line: list[str], said: str) -> None:
    ran = members[0]("memory", *line)
    assert (ran.code, ran.out) == (2, "")
    assert said in ran.err
