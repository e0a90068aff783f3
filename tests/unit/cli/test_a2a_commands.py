"""`zenmesh a2a-token`, the options of `zenmesh a2a`, and the parts of its server that need no node."""

from __future__ import annotations

import asyncio
import hashlib
import json
from pathlib import Path

import pytest

from frontends.a2a.tokens import Tokens
from frontends.cli.main import main
from frontends.cli.programs import a2a_server

long = pytest.mark.long  # the SDK is slow to import


def run(capsys: pytest.CaptureFixture[str], *words: object) -> tuple[int, str]:
    code = main([*map(str, words), "--json"])
    return code, capsys.readouterr().out


def test_a_token_works_with_any_copy_of_its_file_until_it_is_revoked(tmp_path: Path, capsys) -> None:
    file, copy = tmp_path / "tokens", tmp_path / "copy"
    token = json.loads(run(capsys, "a2a-token", "add", "shop", "--tokens", file)[1])["token"]
    assert token not in file.read_text()
    assert hashlib.sha256(token.encode()).hexdigest() in file.read_text()
    assert "already has a token" in run(capsys, "a2a-token", "add", "shop", "--tokens", file)[1]
    assert "not a valid name" in run(capsys, "a2a-token", "add", "a/b", "--tokens", file)[1]
    run(capsys, "a2a-token", "add", "check", "--tokens", file)  # also the name of the file's last field
    assert json.loads(run(capsys, "a2a-token", "list", "--tokens", file)[1]) == {"names": ["check", "shop"]}

    copy.write_bytes(file.read_bytes())
    server = Tokens(copy)
    assert [server.authenticate(one) for one in (token, token[:-1], "")] == ["shop", None, None]
    assert run(capsys, "a2a-token", "revoke", "shop", "--tokens", copy)[0] == 0
    assert (server.authenticate(token), server.names()) == (None, ["check"])
    assert "has no token" in run(capsys, "a2a-token", "revoke", "shop", "--tokens", copy)[1]


def test_adding_a_token_never_overwrites_another_file(tmp_path: Path, capsys) -> None:
    (file := tmp_path / "notes").write_text("my notes\n")
    assert run(capsys, "a2a-token", "add", "shop", "--tokens", file)[0] != 0
    assert file.read_text() == "my notes\n"


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        (("--listen", "0.0.0.0:7434"), "without encryption"),
        (("--listen", "7434"), "expected HOST:PORT"),
        (("--tls-key", "key.pem"), "requires --tls-cert"),
        (("--public-url", "agents.example"), "expected a URL"),
        (("--agent", "a/b"), "--agent a/b"),
        pytest.param(("--tls-cert", "missing.pem"), "cannot load missing.pem", marks=long),
        pytest.param((), "a2a-token add", marks=long),
    ],
)
def test_the_server_refuses_bad_options(tmp_path: Path, capsys, options: tuple[str, ...], expected: str) -> None:
    code, output = run(capsys, "a2a", "--agent", "echo", "--tokens", tmp_path / "missing", *options)
    assert (code != 0, expected in output) == (True, True), output


def test_a_missing_extra_is_named(monkeypatch: pytest.MonkeyPatch, capsys) -> None:
    monkeypatch.setattr(a2a_server, "find_spec", lambda name: None)
    assert "requires the zenmesh[a2a] extra" in run(capsys, "a2a", "--agent", "echo", "--tokens", "tokens")[1]


@long
def test_which_input_types_accept_text() -> None:
    import enum
    from typing import Any

    from pydantic import TypeAdapter

    from frontends.a2a.cards import accepts_text

    colour = enum.StrEnum("colour", "red green")
    expected = {str: True, str | None: True, colour | None: True, Any: True, int | None: False, list[str]: False}
    assert {kind: accepts_text(TypeAdapter(kind).json_schema()) for kind in expected} == expected
    assert not accepts_text({"$ref": "#/$defs/loop", "$defs": {"loop": {"$ref": "#/$defs/loop"}}})


@long
def test_a_deeply_nested_result_survives_protobuf() -> None:
    from a2a.types import Artifact, StreamResponse, Task
    from google.protobuf.json_format import MessageToDict, ParseDict

    from frontends.a2a.parts import make_part, read_parts

    value: object = 1.5
    for _ in range(60):
        value = {"inner": value}
        sent = StreamResponse(task=Task(artifacts=[Artifact(parts=[make_part(value)])]))
        received = ParseDict(MessageToDict(sent), StreamResponse())
        assert read_parts(received.task.artifacts[0].parts).value == value


@long
@pytest.mark.parametrize("text", ["7", '{"order": [7, -1, 0, 2.5, 9007199254740991, true, null, "1.0"]}'])
def test_an_integer_in_a_data_part_remains_an_integer(text: str) -> None:
    from a2a.types import Part
    from google.protobuf.json_format import ParseDict

    from frontends.a2a.parts import read_parts

    part = ParseDict({"data": json.loads(text)}, Part())
    assert json.dumps(read_parts([part]).value) == text


@long
def test_concurrent_submissions_stay_within_the_quota() -> None:
    from frontends.a2a.gate import HttpError
    from frontends.a2a.quota import TaskQuota

    stored: list[int] = []

    async def count_open(user: str) -> int:
        count = len(stored)
        await asyncio.sleep(0)
        return count

    async def submit(quota: TaskQuota, number: int) -> None:
        async with quota.reserve("shop"):
            for _ in range(number % 7):
                await asyncio.sleep(0)
            stored.append(number)

    async def submit_all() -> list[object]:
        quota = TaskQuota(5, count_open)
        return await asyncio.gather(*(submit(quota, number) for number in range(30)), return_exceptions=True)

    refused = [error.status for error in asyncio.run(submit_all()) if isinstance(error, HttpError)]
    assert (len(stored), refused) == (5, [429] * 25)
