"""A task's files and output cannot affect anything else, and the next task gets a usable directory."""

from __future__ import annotations

import json
import os
import random
import subprocess
import sys
from pathlib import Path

import pytest

from bootstrap.home import archive, ownership
from lending.agents.context import MAX_VALUE, is_json
from lending.protocol.effects.agent_io import Mode, RunOutput
from tests.support.agents import AgentDriver, bubblewrap, eventually, shell, speaker, working
from zenmesh import files

pytestmark = pytest.mark.processes

COUNTS = [1, pytest.param(30, marks=pytest.mark.soak)]
POOLS = {
    "closed": shell(closed=True),
    "open": shell(),
    "closed lines": shell(Mode.LINES, closed=True),
    "open lines with a standby": shell(Mode.LINES, standby=1),
    "lines that run code": shell(Mode.LINES, runs_code=True),
}
# Shell commands that an agent runs on the directory $D, or on the entry $N in it.
STEPS = (
    'rm -rf "$D"; ln -s "$DECOY" "$D"',
    'rm -rf "$D"; touch "$D"',
    'rm -rf "$D"',
    'chmod 0 "$D"',
    'chmod 500 "$D"',
    'touch "$D/../stray"; chmod 0 "$D/.."',
    f'mkdir -p "$D/{"d/" * 1100}"',
    'ln -s "$DECOY" "$D/$N"',
    'ln -s "$DECOY/private" "$D/$N"',
    'ln -s "$N" "$D/$N"',
    'mkfifo "$D/$N"',
    'mkdir -p "$D/$N/in"; echo x > "$D/$N/in/f"; chmod 0 "$D/$N/in/f" "$D/$N/in" "$D/$N"',
    'echo x > "$D/$N"; chmod 4777 "$D/$N"',
)
NAMES = ("a", ".git", ".gitignore", r"\377\376", r"two\nlines", r"\033[2J", "n" * 255)
IS_CLEAN = 'find . "$OUT" "$STATE" -mindepth 1; touch a "$OUT/b" "$STATE/c" && echo clean'


def decoy_in(home: Path) -> Path:
    decoy = home / "decoy"
    decoy.mkdir()
    (decoy / "private").write_text("of the lender")
    return decoy


def assert_untouched(decoy: Path, before: os.stat_result, driver: AgentDriver, *roots: bytes | None) -> None:
    assert decoy.stat().st_ctime_ns == before.st_ctime_ns
    assert (decoy / "private").read_text() == "of the lender"
    for root in filter(None, roots):
        assert not any(entry.size == len("of the lender") for entry in files.entries_of(root, driver.chunks))


@pytest.mark.parametrize("rounds", COUNTS)
@pytest.mark.parametrize("kind", POOLS)
async def test_files_left_by_a_task_are_harmless(tmp_path: Path, kind: str, rounds: int) -> None:
    rng, decoy = random.Random(kind), decoy_in(tmp_path)
    before = decoy.stat()
    places = ("$TASK", "$OUT", "$STATE")
    trees = [[(place, STEPS[0]) for place in places]]
    for _ in range(rounds):
        steps = [(rng.choice(places), step) for step in rng.sample(STEPS, len(STEPS))]
        trees += [steps[start::4] for start in range(4)]
    async with working(tmp_path, POOLS[kind], sandbox=bubblewrap(tmp_path)) as driver:
        sent = files.pack_file("a", b"sent", driver.chunks)
        for tree in trees:
            lines = [f"D={place} N=$(printf '{rng.choice(NAMES)}'); {step}" for place, step in tree]
            script = "\n".join([f"TASK=$PWD DECOY='{decoy}'", *lines, "true"])
            ended = await driver.script(
                script, files=sent, repo=rng.random() < 0.5, want_files=True, conversation="c"
            )
            assert not ended.lost, (script, ended)
            assert str(tmp_path) not in ended.error
            assert await driver.printed(IS_CLEAN) == "clean", script
            assert not (POOLS[kind].runs_code and (tmp_path / "agents" / "test-1" / "stray").exists())
            assert_untouched(decoy, before, driver, ended.files, ended.state)
        await eventually(lambda: not os.listdir(tmp_path / "agents" / ".private" / "trash"))


async def test_a_tree_that_a_killed_node_left_is_harmless(tmp_path: Path) -> None:
    decoy, top = decoy_in(tmp_path), tmp_path / "agents" / "test-1"
    before = decoy.stat()
    (top / "out" / "locked").mkdir(parents=True, mode=0)
    for name in ("task", "work"):
        (top / name).symlink_to(decoy)
    top.chmod(0)
    async with working(tmp_path, POOLS["closed lines"], sandbox=bubblewrap(tmp_path)) as driver:
        assert await driver.printed(f"ls /agent; {IS_CLEAN}") == "clean"
        assert_untouched(decoy, before, driver)


async def test_checkpoint_with_symlinks_as_directories_mounts_nothing(tmp_path: Path) -> None:
    decoy, brought = decoy_in(tmp_path), tmp_path / "brought"
    before = decoy.stat()
    brought.mkdir()
    for name in ("work", "task", "out", "state"):
        (brought / name).symlink_to(decoy)
    (brought / "baseline").symlink_to(decoy / "private")
    async with working(tmp_path, POOLS["closed lines"], sandbox=bubblewrap(tmp_path)) as driver:
        checkpoint = files.snapshot(brought, driver.chunks, pytest.fail)
        assert await driver.printed(f"ls /agent; {IS_CLEAN}", checkpoint=checkpoint) == "clean"
        assert_untouched(decoy, before, driver)


async def test_export_and_doctor_skip_the_files_of_a_running_task(tmp_path: Path) -> None:
    script = f"touch $STATE/a ../b /tmp/c; mkdir -p ../{'d/' * 1100}; echo made >&2; sleep 600"
    async with working(tmp_path, POOLS["lines that run code"], sandbox=bubblewrap(tmp_path)) as driver:
        await driver.start("test-1", script)
        await driver.heard(RunOutput)
        try:
            assert list(archive._files_of(tmp_path / "agents", "agents/")) == []
            assert list(ownership.inaccessible_files(tmp_path)) == []
        finally:
            files.remove(tmp_path / "agents" / "test-1" / "d")


@pytest.mark.root
@pytest.mark.covered_by(  # CI runs these as an unprivileged user
    "tests/processes/test_agent_leftovers.py::test_files_left_by_a_task_are_harmless",
    "tests/processes/test_agent_leftovers.py::test_a_tree_that_a_killed_node_left_is_harmless",
)
def test_cleanup_also_works_for_an_unprivileged_user(tmp_path: Path) -> None:
    """Repeat some tests of this file as an ordinary user, because file modes do not restrict root."""
    bubblewrap()
    as_user = ["unshare", "--user", "--map-user=1000", "--map-group=1000"]
    again = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", f"--basetemp={tmp_path}/again"]
    chosen = "killed or standby or (closed and lines)"
    ran = subprocess.run([*as_user, *again, __file__, "-k", chosen], capture_output=True, text=True)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    assert " passed" in ran.stdout


def any_line(rng: random.Random) -> bytes:
    """Return a random line of the agent protocol, with fields of any type. One line in five is corrupted."""
    values = ["null", "true", "-1", "0.5", "1e999", "9" * 5000, "NaN", '"\\ud800"', '"\\u001b[2J\\u0000"', '"TASK"']
    values += ["{}", '{"programs": [1, {}]}', "[" * 900 + "]" * 900, "[" * 5000, json.dumps("ü" * 9000)]
    op = rng.choice(["ready", "progress", "output", "output", "effect", "done", "result", "error", "other"])
    names = rng.sample(
        ["value", "note", "kind", "text", "key", "message", "retry_after_s", "dependencies", "task"], 3
    )
    members = "".join(f', "{name}": {rng.choice(values)}' for name in names)
    line = f'{{"op": "{op}", "task": "TASK"{members}}}'.encode()
    cut = rng.randrange(len(line))
    return line if rng.random() < 0.8 else line[:cut] + rng.randbytes(20) + line[cut:]


@pytest.mark.parametrize("rounds", COUNTS)
async def test_any_protocol_line_results_in_a_serializable_report(tmp_path: Path, rounds: int) -> None:
    code = """
for line in heard():
    if line["op"] == "task":
        sys.stdout.buffer.write(bytes.fromhex(line["input"]).replace(b"TASK", line["id"].encode()) + b"\\n")
        say("result", task=line["id"], value="alive")
"""
    rng = random.Random(31)
    async with working(tmp_path, speaker(code)) as driver:
        for _ in range(150 * rounds):
            ended = await driver.work("test-1", any_line(rng).hex())
            assert not ended.lost, ended
            assert ended.error.encode() or (ended.value and is_json(ended.value) and len(ended.value) <= MAX_VALUE)
            assert await driver.result("test-1", "") == "alive"
    shown = "".join(text for report in driver.history if isinstance(report, RunOutput) for _, text in report.lines)
    assert shown.encode()
    assert not {"\x1b", "\0", "\n", "\r"} & set(shown)
