"""Runs in every agent mode have byte-exact input and output, live output, a repository, state and a socket."""

from __future__ import annotations

import json
import random
import shlex
import sys
import threading
from contextlib import suppress
from pathlib import Path

import pytest

from lending.agents.context import MAX_VALUE
from lending.agents.run import dialogue, lines, live
from lending.protocol.common.task_events import Wait, decode
from lending.protocol.effects.agent_io import (
    AnswerCall,
    EffectAsked,
    EffectDone,
    Mode,
    Pool,
    RunCall,
    RunEnded,
    RunOutput,
)
from lending.workspaces.trash import Trash
from tests.support.agents import AgentDriver, bubblewrap, shell, speaker, working
from tests.support.outcomes import mentions
from zenmesh import files

MODES = [Mode.ONCE, Mode.LINES]


def exact(driver: AgentDriver, ended: RunEnded) -> bytes:
    """Return the output as the borrower reads it."""
    assert len(ended.value or b"") + len(ended.output or b"") <= MAX_VALUE
    if ended.output_files is not None:
        return b"".join(files.read_file(ended.output_files, driver.chunks))
    if ended.output is not None:
        return ended.output
    assert ended.value is not None, ended
    return (json.loads(ended.value).encode() if ended.value.startswith(b'"') else ended.value) + b"\n"


@pytest.mark.long
async def test_arbitrary_bytes_round_trip_through_cat(tmp_path: Path) -> None:
    rng = random.Random(32)
    pieces = [b"\n", b"\r\n", b" ", b'"', b"1", b"\xf6", b"\0", "grüße".encode(), b"\xef\xbb\xbf", b'{"op": "ready"}']
    cases = [b"".join(rng.choices(pieces, k=rng.randrange(4))) for _ in range(40)]
    cases += [b'"a"\n', b"1\n" * 400_000, b"x" * (MAX_VALUE - 2), b"1" * (MAX_VALUE + 1), rng.randbytes(3_000_000)]
    async with working(tmp_path, Pool(type="test", command=("cat",))) as driver:
        for data in cases:
            large = len(data) > MAX_VALUE
            given = {"input_files": files.pack_file("input", data, driver.chunks)} if large else {"input": data}
            ended = await driver.work("test-1", raw=True, **given)
            assert (ended.error, exact(driver, ended) == data) == ("", True), data[:50]


@pytest.mark.long
async def test_large_result_of_a_lines_agent_is_sent_as_a_file(tmp_path: Path) -> None:
    async with working(tmp_path, shell(Mode.LINES)) as driver:
        ended = await driver.script("seq 400000")
        assert json.loads(exact(driver, ended)).split() == [str(number) for number in range(1, 400001)]
        assert "large results to files" in (await driver.script("seq 3000000")).error


async def test_a_failed_program_keeps_its_output_status_and_files(tmp_path: Path) -> None:
    async with working(tmp_path, shell()) as driver:
        script = "echo warning >&2; echo 1 failed | tee report; exit 3"
        ended = await driver.script(script, want_files=True)
        assert (ended.exit_status, exact(driver, ended)) == (3, b"1 failed\n")
        assert [entry.path for entry in files.entries_of(ended.files, driver.chunks)] == [b"report"]


@pytest.mark.long
async def test_lines_agent_gets_text_or_the_task_fails(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lines, "MAX_INPUT", 1 << 20)
    async with working(tmp_path, shell(Mode.LINES)) as driver:
        for data, error in {b"\xf6": "not valid UTF-8", b"#" * (2 << 20): "at most 1 MiB"}.items():
            ended = await driver.script("", input_files=files.pack_file("input", data, driver.chunks))
            assert (error in ended.error, ended.lost) == (True, False)
        assert await driver.printed("", input_files=files.pack_file("input", "echo ü".encode(), driver.chunks)) == "ü"


@pytest.mark.matrix
@pytest.mark.parametrize("answer", ["json.dumps(m, indent=2)", 'json.dumps({"v": float("nan"), **m})', "m"])
async def test_unparsable_response_fails_immediately(tmp_path: Path, answer: str) -> None:
    code = f"""
for line in heard():
    if line["op"] == "task": m = dict(task=line["id"], op=line["input"]); print({answer}, flush=True)
"""
    async with working(tmp_path, speaker(code)) as driver:
        for op in ("result", "error"):
            assert mentions((await driver.work("test-1", op)).error, f"{op} message", "not valid JSON")


@pytest.mark.matrix
@pytest.mark.parametrize("mode", MODES)
async def test_output_is_shown_while_the_agent_works(tmp_path: Path, mode: Mode) -> None:
    async with working(tmp_path, shell(mode)) as driver:
        script = rb"printf '\033[1mred\007\n' >&2; until test -e go; do sleep 0.01; done; printf end >&2"
        run = await driver.start("test-1", input=script, raw=True)
        assert (await driver.heard(RunOutput, run=run)).lines == (("stderr", "red\\x07"),)
        (tmp_path / "agents" / "test-1" / "task" / "go").touch()
        assert (await driver.heard(RunOutput, run=run)).lines == (("stderr", "end"),)
        assert not (await driver.ended(run)).error


def test_wait_is_reported_immediately_and_also_ends_on_error() -> None:
    reports: list[RunOutput] = []
    output = live.LiveOutput("r", reports.append)
    with suppress(OSError), output.waiting("setup", "npm ci"):
        assert [decode(*report.lines[0]) for report in reports] == [Wait(what="setup", text="npm ci")]
        raise OSError
    assert decode(*reports[1].lines[0]) == Wait(what="setup", text="npm ci", over=True)


async def test_an_agent_sends_its_own_events_but_not_those_of_its_lender(tmp_path: Path) -> None:
    told = [("cost", '"input_tokens": 0, "output_tokens": 0'), ("todos", '"items": 7'), ("todos", '"items": []')]
    lines = [f'{{"op": "event", "kind": "{kind}", "value": {{{fields}}}}}' for kind, fields in told]
    script = """echo '{"op": "ready"}'; read start; read task; """
    script += "".join(f"echo '{line}'; " for line in (*lines, '{"op": "error"}')) + "read drain"
    async with working(tmp_path, Pool(type="test", command=("sh", "-c", script), mode=Mode.LINES)) as driver:
        assert (await driver.work("test-1", 1)).log.count("unknown or its fields are invalid") == 2
    assert [report.lines for report in driver.history if isinstance(report, RunOutput)] == [
        (("todos", '{"items":[]}'),)
    ]


def test_a_flood_of_lines_is_bounded_and_counted() -> None:
    reports: list[RunOutput] = []
    output = live.LiveOutput("r", reports.append)
    output.write("stdout", b"y\n" * (live.BATCH_LINES + 7))
    output.flush()
    assert len(reports[0].lines) == live.BATCH_LINES + 1
    assert "7 lines were dropped" in reports[0].lines[-1][1]


@pytest.mark.matrix
@pytest.mark.parametrize("mode", MODES)
async def test_a_repository_has_one_commit_and_its_changes_come_back(tmp_path: Path, mode: Mode) -> None:
    (repo := tmp_path / "repo").mkdir()
    for name in ("edited", "removed", "same", ".gitignore"):
        (repo / name).write_text("built\n")
    script = "git status -s; git log --format=tformat:one; date > edited; mv removed built; git commit -qam x"
    async with working(tmp_path, shell(mode, closed=True), sandbox=bubblewrap(tmp_path)) as driver:
        sent = files.snapshot(repo, driver.chunks, print)
        ended = await driver.script(script, files=sent, repo=True, want_files=True)
        assert ended.value == b'"one"', ended
        changes = files.changes(sent, ended.files, driver.chunks, pytest.fail)
    assert [(change.path, change.status) for change in changes] == [("edited", "modified"), ("removed", "deleted")]


@pytest.mark.matrix
@pytest.mark.parametrize("mode", MODES)
async def test_state_reaches_the_next_turn_and_no_other_task(tmp_path: Path, mode: Mode) -> None:
    async with working(tmp_path, shell(mode)) as driver:
        first = await driver.script("echo first > $STATE/history", conversation="a")
        other = await driver.script("ls -A $STATE", conversation="b")
        assert (other.value, other.state) == (b'""', None)
        assert await driver.printed("cat $STATE/history", conversation="a", state=first.state) == "first"


@pytest.mark.matrix
@pytest.mark.parametrize("mode", MODES)
async def test_cleanup_does_not_block_the_agent(tmp_path: Path, mode: Mode, monkeypatch: pytest.MonkeyPatch) -> None:
    slow_disk = threading.Event()
    monkeypatch.setattr(Trash, "empty", lambda trash: slow_disk.wait())
    async with working(tmp_path, shell(mode)) as driver:
        try:
            await driver.printed("mkdir modules; touch modules/left")
            assert await driver.printed("ls") == ""
            assert list((tmp_path / "agents" / ".private" / "trash").rglob("left"))
        finally:
            slow_disk.set()


@pytest.mark.long
@pytest.mark.parametrize(("mode", "closed"), [(Mode.ONCE, True), (Mode.LINES, False)])
async def test_a_task_has_a_socket_only_where_the_borrower_allows_it(
    tmp_path: Path, mode: Mode, closed: bool
) -> None:
    script = f"""{shlex.quote(sys.executable)} -S -c '
import zenmesh
for _ in range(2):
    try: print(zenmesh.connect().call("memory/get", dict(key="plan")))
    except zenmesh.ZenmeshError as error: print(error)'"""
    async with working(tmp_path, shell(mode, closed=closed), sandbox=bubblewrap(tmp_path)) as driver:
        run = await driver.start("test-1", input=script.encode(), raw=True, calls=True)
        for answer in ({"result": b'{"step": 1}'}, {"failure": "rejected", "message": "not yours"}):
            call = await driver.heard(RunCall, run=run, operation="memory/get")
            assert json.loads(call.body) == {"key": "plan"}
            driver.order(AnswerCall(run=run, call=call.call, **answer))
        assert json.loads((await driver.ended(run)).value) == "{'step': 1}\nnot yours"
        assert await driver.printed('test -e "$ZENMESH_SOCKET" || echo none') == "none"


@pytest.mark.matrix
@pytest.mark.parametrize(("op", "report"), [("effect", EffectAsked), ("done", EffectDone)])
async def test_effect_flood_does_not_reach_the_node(tmp_path: Path, op: str, report: type) -> None:
    code = f"""
for line in heard():
    if line["op"] == "task":
        for _ in range({2 * dialogue.MAX_ASKED}): say("{op}", key="the same")
        say("result", task=line["id"], value=1)
"""
    async with working(tmp_path, speaker(code)) as driver:
        await driver.work("test-1")
    assert sum(isinstance(body, report) for body in driver.history) == dialogue.MAX_ASKED
