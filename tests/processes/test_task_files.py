"""Bytes, trees and repositories round-trip intact through real nodes and the command line."""

from __future__ import annotations

import json
import random
import subprocess
import sys

import pytest

import zenmesh
from bootstrap.home.socket_path import find_socket
from chaos.live.settings import lent_to_all
from tests.support.api_client import Client
from tests.support.commands import conforms
from tests.support.directories import download
from tests.support.processes import ZENMESH, Federation
from tests.support.trees import LINES, exactly, repository, scramble, sh, write
from wire.types import MIB
from zenmesh.client.submission import MAX_DATA

pytestmark = [pytest.mark.processes, pytest.mark.usefixtures("forks")]

SEEDS = [1, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(2, 12))]

# An agent that runs one script at its first lender, waits to be moved, and runs a second script at the next.
MOVER = """
import json, os, subprocess, sys
def say(op, **fields): print(json.dumps({"op": op, **fields}), flush=True)
say("ready", version="1")
for order in map(json.loads, sys.stdin):
    if order["op"] == "drain":
        break
    if order["op"] == "task":
        moved = os.path.exists(mark := os.path.join(order["state"], "begun"))
        open(mark, "w").close()
        subprocess.run(["sh", "-ec", order["input"][moved], order["out"]], cwd=order["dir"], check=True)
        say("result" if moved else "progress", task=order["id"], value=0.5)
"""


@pytest.fixture(scope="module")
def homes(tmp_path_factory):
    pools = [
        {"type": "cat", "command": ["cat"]},
        {"type": "shell", "command": ["sh", "-e"]},
        {"type": "mover", "mode": "lines", "command": [sys.executable, "-c", MOVER]},
    ]
    with Federation(tmp_path_factory.mktemp("files")) as federation:
        bob, alice = federation.form("bob", "alice", agents={"bob": pools[2]})
        alice.configure(agents=list(map(lent_to_all, pools))).call("agents/reload")
        bob.wait_until(lambda _: len(bob.call("agents")["offers"]) == len(pools), "all offers")
        alice.wait_offered("mover")
        yield {"bob": bob, "alice": alice}


def moved(homes, *options):
    """Submit a task, move it once it is under way, and return its id."""
    bob = homes["bob"]
    task = {"task": bob.cli("task", "submit", "--type", "mover", *options).json["id"]}
    bob.wait_until(lambda _: bob.call("task/show", task)["progress"], "the task is under way")
    before = bob.call("task/show", task)
    homes[before["swarm"]].cli("migrate", before["agent"], "--wait")
    assert bob.cli("task", "wait", task["task"]).json["swarm"] != before["swarm"]
    return task["task"]


@pytest.mark.parametrize("seed", SEEDS)
def test_arbitrary_bytes_round_trip_through_cat(homes, seed, tmp_path):
    draw = random.Random(seed)
    words = [b"", b"\r\n", b"\n", b" ", b"\0", b"\xef\xbb\xbf", b"1.0", b"null", b'"', "ü".encode(), b"\xfc", b"\x1b"]
    words += [b"1.10", b"\\ud800"]
    samples = [b"", *words, *(b"".join(draw.choices(words, k=draw.randint(2, 5))) for _ in range(20))]
    samples += [draw.randbytes(size) for size in (draw.randrange(MIB), MAX_DATA, MAX_DATA + 1, MIB - 1, MIB + 1)]
    samples += [word * draw.randrange(MIB // 4, MIB) for word in (b"\0", b"\n", b"a")]
    with zenmesh.connect(homes["bob"].directory) as node:
        assert [task.output() for task in node.map_tasks("cat", samples, timeout=120)] == samples
        assert node.submit("cat", data=samples[-1]).output() == samples[-1]
    (tmp_path / "input").write_bytes(data := draw.randbytes(3 * MIB))
    options = "--type", "cat", "--input-file", tmp_path / "input", "--wait", "--raw", "--home", homes["bob"].directory
    assert subprocess.check_output([*ZENMESH, "task", "submit", *options], timeout=60) == data


@pytest.mark.parametrize("seed", SEEDS)
def test_arbitrary_tree_round_trips_through_a_task_and_a_move(homes, seed, tmp_path):
    tree = write(tmp_path / "tree", {"first": ""})
    scramble(tree, random.Random(seed), 80)
    task = moved(homes, "--dir", str(tree), "--files", "--input", '["true", "cp -a . \\"$0\\""]')
    homes["bob"].cli("task", "wait", task, "--out", str(tmp_path / "out"))
    assert exactly(tmp_path / "out") == exactly(tree)


def test_a_patch_has_the_work_before_and_after_a_move(homes, tmp_path):
    top = repository(tmp_path / "shop", {"a": "a", "b": "b", "c": "c", "kept": "", ".gitignore": "*.o\n"})
    task = moved(homes, "--repo", str(top), "--input", '["rm a; echo x > b", "git rm -q c; touch d d.o"]')
    homes["bob"].cli("task", "apply", task)
    assert sh(top, "git status -s --ignored").splitlines() == [" D a", " M b", " D c", "?? d"]


def test_second_turn_includes_the_changes_of_the_first(homes, tmp_path):
    bob, top = homes["bob"], repository(tmp_path / "my shop", {"app.py": LINES})
    first = bob.cli("task", "submit", "--type", "shell", "--repo", str(top), "--text", "echo 1 >> app.py", "--wait")
    write(top, {"app.py": "mine\n" + LINES})
    bob.cli("task", "submit", "--continue", first.json["id"], "--text", "git mv app.py main.py", "--apply")
    assert sh(top, "ls; cat main.py") == f"main.py\nmine\n{LINES}1\n"


def test_dry_run_unchanged_turn_conflict_markers_and_undo_work(homes, tmp_path):
    top = repository(tmp_path / "repo", {"a.txt": LINES, ".gitignore": "*.md\n", "notes.md": "mine"})

    def run(*arguments, code=0, cwd=top):
        command = [*ZENMESH, "task", *arguments, "--home", homes["bob"].directory]
        done = subprocess.run(command, cwd=cwd, capture_output=True, text=True, check=False)
        assert done.returncode == code, done.stderr
        return done

    listed = run("submit", "--repo", ".", "--include", "*.md", "--exclude", ".*", "--dry-run").stdout
    assert listed.split() == [str(len(LINES)), "a.txt", "4", "notes.md"]
    conforms(json.loads(run("submit", "--repo", ".", "--dry-run", "--json").stdout), "task-submit")
    said = run("submit", "--type", "shell", "--repo", ".", "--text", "touch new.md", "--wait").stderr
    assert "no files were changed" in said
    assert said.count("new files that git ignores") == 1
    assert "at alice: new files that git ignores (new.md)" in said
    task = zenmesh.Client(homes["bob"].directory).submit("shell", text="echo theirs >> a.txt", repo=top)
    task.wait()
    write(top, {"a.txt": LINES + "mine\n"})
    error = json.loads(run("apply", task.id, "--json", code=1).stdout)["error"]
    assert ("with --conflicts" in error["message"], error["error_code"]) == (True, "conflict")
    for options, status in (([task.id, "--conflicts"], "conflict"), (["--undo"], "modified")):
        printed = json.loads(run("apply", *options, "--json", code=int(status == "conflict")).stdout)
        conforms(printed, "task-apply")
        assert printed["changes"] == [{"path": "a.txt", "status": status, "old_path": None}]
    assert (top / "a.txt").read_text() == LINES + "mine\n"
    write(top, {"a.txt": LINES})
    task.apply()
    assert "modified  a.txt" in run("apply", "--undo", "--repo", top.name, cwd=tmp_path).stdout
    assert (top / "a.txt").read_text() == LINES
    run("apply", task.id, cwd=tmp_path)
    write(top, {"a.txt": LINES + "mine\n"})
    assert "Run `zenmesh task apply --undo` with --conflicts" in run("apply", "--undo", code=1).stderr


def test_only_new_files_are_returned_and_only_new_chunks_are_transferred(homes, tmp_path):
    bob, large = homes["bob"], random.Random(1).randbytes(5 * MIB + 8)
    corpus, results = write(tmp_path / "corpus", {"texts/one": "one word"}), tmp_path / "results"
    (corpus / "large").write_bytes(large)
    client, before = Client(find_socket(bob.directory)), bob.metrics().get("node_chunk_bytes_received_total", 0)
    task = zenmesh.connect(bob.directory).submit(
        "shell", text="tr a-z A-Z < texts/one > texts/ONE; cp large copy", dir=corpus, want_files=True
    )
    download(client, bytes.fromhex(task.wait()["files"]), results)
    assert sorted(path.name for path in results.rglob("*")) == ["ONE", "copy", "texts"]
    assert ((results / "texts/ONE").read_text(), (results / "copy").read_bytes()) == ("ONE WORD", large)
    assert bob.metrics()["node_chunk_bytes_received_total"] - before < MIB
