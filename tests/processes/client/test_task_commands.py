"""The `task` commands against real nodes: repositories, exact bytes and batches."""

from __future__ import annotations

import gzip
import signal
import subprocess
from datetime import timedelta
from pathlib import Path

import pytest

import zenmesh
from bootstrap.home.home import Home as HomeOnDisk
from tests.support.commands import Machine
from tests.support.processes import ZENMESH, Home

pytestmark = [pytest.mark.processes, pytest.mark.usefixtures("forks")]


@pytest.fixture
def cli(alpha: Home) -> Machine:
    return Machine(HomeOnDisk(alpha.directory))


def piped(alpha: Home, *arguments: str, stdin: bytes = b"") -> bytes:
    return subprocess.check_output([*ZENMESH, "task", *arguments, "--home", str(alpha.directory)], input=stdin)


@pytest.mark.smoke
def test_two_turns_change_a_repository(cli: Machine, repo: Path) -> None:
    first = cli.json("task", "submit", "--type", "coder", "--repo", str(repo), "--text", "one", "--wait", "--apply")
    assert {row["path"]: row["status"] for row in first["applied"]} == {"app.py": "modified", "unused.py": "deleted"}
    (repo / "app.py").write_text("x = 2\n# one\n")
    second = cli("task", "submit", "--continue", first["id"][:8], "--text", "two", "--wait", "--apply")
    assert (second.code, second.out) == (0, "changed app.py\n")
    assert "modified  app.py" in second.err
    assert (repo / "app.py").read_text() == "x = 2\n# one\n# two\n"


def test_patch_applies_with_git_and_a_conflict_changes_nothing(cli: Machine, alpha: Home, repo: Path) -> None:
    task = cli.json("task", "submit", "--type", "coder", "--repo", str(repo), "--text", "grüße", "--wait")["id"]
    subprocess.run(["git", "apply", "--check"], input=piped(alpha, "diff", task), cwd=repo, check=True)
    assert "+# grüße" in cli.json("task", "diff", task)["diff"]
    (repo / "app.py").write_text("x = 1\n# mine\n")
    refused = cli("task", "apply", task)
    assert (refused.code, "conflict in app.py" in refused.err, (repo / "unused.py").exists()) == (1, True, True)
    (repo / "app.py").write_text("x = 1\n")
    assert len(cli.json("task", "apply", task)["changes"]) == 2


def test_directory_task_reports_sent_and_deleted_files(cli: Machine, repo: Path, tmp_path: Path) -> None:
    submit = ("task", "submit", "--type", "shell", "--dir", str(repo), "--wait", "--text", "rm unused.py; ls -A")
    assert ".env" in cli(*submit).err
    task = cli.json(*submit, "--exclude", ".env", "--exclude", ".gitignore", "--out", str(tmp_path / "out"))
    assert (task["result"].split(), task["deleted"]) == (["app.py"], ["unused.py"])


def test_last_is_the_newest_submission_from_this_directory(
    cli: Machine, alpha: Home, repo: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(repo)
    assert "no task was submitted from" in cli("task", "wait", "last").error(2)
    with zenmesh.connect(alpha.directory) as node:
        turn = node.submit("coder", text="one", repo=repo)
        plain = cli.json("task", "submit", "--type", "count", "--text", "two words")["id"]
        node.submit("count", text="from another program")
        assert cli.json("task", "wait", "last")["id"] == plain
        assert (cli.json("task", "rm", "last")["removed"], cli.json("task", "wait", "last")["id"]) == (1, turn.id)
        cli.json("task", "submit", "--type", "count", "--text", "older")
        later = node.submit(text="two", continues="last")
        assert cli.json("task", "wait", "last")["id"] == later.id
    monkeypatch.chdir(tmp_path)
    assert "no task was submitted from" in cli("task", "wait", "last").error(2)


def test_raw_bytes_go_through_pipes(alpha: Home) -> None:
    data = gzip.compress(b"report")
    assert piped(alpha, "submit", "--type", "cat", "--input-file", "-", "--raw", stdin=data) == data
    assert piped(alpha, "submit", "--type", "cat", "--text", "-", "--raw", stdin=b"a\r\nb") == b"a\r\nb"


@pytest.mark.parametrize(
    ("output", "changed"),
    [
        *((output, False) for output in (b"", b"a\nb\n", b"a", b"  6\n", b'{\n "a": 1}', b'"a"')),
        *((output, True) for output in (b"a\r\n", b"K\xf6ln", b"\x1b[2J", b"3.10\n", b"a\n\n", b'{"a": 1, "a": 2}')),
    ],
)
def test_output_is_never_changed_silently(cli: Machine, tmp_path: Path, output: bytes, changed: bool) -> None:
    (tmp_path / "input").write_bytes(output)
    ran = cli("task", "submit", "--type", "cat", "--input-file", str(tmp_path / "input"), "--wait")
    assert (ran.code, "--raw" in ran.err, "\x1b" in ran.out) == (0, changed, False)


def test_a_failure_shows_its_report_and_attempts(cli: Machine) -> None:
    ran = cli("task", "submit", "--type", "shell", "--text", "echo test_$((1+1)) broke; exit 3", "--wait")
    assert (ran.code, ran.out, "test_2 broke" in ran.err) == (6, "", True)
    (row,) = cli.json("task", "list", "--state", "failed", "--type", "shell", "--limit", "1")["tasks"]
    assert " on beta" in cli("task", "show", row["id"]).out
    assert cli("task", "logs", row["id"], "--follow").out == "test_2 broke\n"
    assert cli.json("task", "rm", row["id"][:8])["removed"] == 1
    assert cli("task", "show", row["id"]).code == 2


def test_failures_are_found_and_retried(cli: Machine, alpha: Home, tmp_path: Path) -> None:
    script = f"cat {tmp_path}/fix # {'x' * 300}"
    for key in "job/1", "job/2":
        assert cli("task", "submit", "--type", "shell", "--text", script, "--key", key, "--wait").code == 6
    first = cli.json("task", "show", "--key", "job/1")["id"]
    assert "job/2 " in cli("task", "list", "--unresolved", "--key-prefix", "job/", "--since", "1h").out
    assert cli.json("task", "list", "--key-prefix", "job/", "--until", "2020-01-31T09:00")["tasks"] == []
    assert f"task input {first[:8]}" in cli("task", "show", "--key", "job/1").out
    assert (piped(alpha, "input", first), cli.json("task", "input", first)["json"]) == (script.encode(), False)
    assert cli.json("task", "input", "--key", "job/1")["id"] == first
    assert "fix: No such file" in cli.json("task", "logs", "--key", "job/1")["log"]
    for wrong in (), (first, "--key", "job/1"), ("--key", "job"):
        assert cli("task", "input", *wrong).code == cli("task", "logs", *wrong).code == 2
    for wrong in (), (first, "--all"), ("--since", "yesterday"), ("--state", "done"), ("--key-prefix", ""):
        assert cli("task", "retry", *wrong).code == 2

    (tmp_path / "fix").write_text("fixed")
    assert cli("task", "retry", "--key-prefix", "job/", "--dry-run").out == "would start 2 tasks\n"
    rerun = cli.json("task", "retry", first[:8])["tasks"][0]["retried_as"]
    assert cli("task", "retry", "--key-prefix", "job/").out.startswith("retrying 1 task\nstarted task ")
    assert cli("task", "wait", rerun).out == cli("task", "wait", "--key", "job/1").out == "fixed\n"
    assert cli("task", "wait").code == 2
    assert f"already been retried as {rerun[:8]}" in cli("task", "retry", first).out
    assert f"retried as {rerun[:8]} (done)" in cli("task", "list", "--key", "job/1").out
    refused = cli("task", "retry", rerun)
    assert (refused.code, "it has succeeded" in refused.err) == (6, True)

    assert cli("task", "rm", "--key", "").code == 2
    assert [cli.json("task", "rm", "--key", key)["removed"] for key in ("job", "job/1")] == [0, 2]
    assert {row["key"] for row in cli.json("task", "list", "--key-prefix", "job/")["tasks"]} == {"job/2"}


async def test_a_large_input_is_read_back_and_retried_from_python(alpha: Home, tmp_path: Path) -> None:
    script = f"cat {tmp_path}/fix # {'x' * 2_000_000}"
    async with zenmesh.AsyncClient(alpha.directory) as node:
        await (await node.submit("shell", text=script, key="large")).wait()
        failed = await node.task(key="large")
        assert await failed.input() == script.encode()
        assert await (await node.submit("cat", {"a": [1]})).input() == {"a": [1]}
        assert [row["id"] async for row in node.tasks(key="large", since=timedelta(hours=1))] == [failed.id]

        (tmp_path / "fix").write_text("fixed")
        assert (await node.retry_tasks([]))["started"] == 0
        assert (await node.retry_tasks(key="large"))["started"] == 1
        rerun = await failed.retry()
        assert await rerun.result() == "fixed"
        with pytest.raises(zenmesh.Rejected, match="it has succeeded"):
            await rerun.retry()


@pytest.mark.smoke
def test_a_batch_keeps_its_order_and_retries_only_failures(cli: Machine, tmp_path: Path) -> None:
    (tmp_path / "lines").write_bytes(
        f"\ufeffecho x >> {tmp_path}/ran; echo 1\r\ncat {tmp_path}/two\r\necho 3\r\n".encode()
    )
    command = ("task", "map", "--type", "shell", "--text", str(tmp_path / "lines"))
    ran = cli(*command)
    assert (ran.code, ran.out, "line 2: " in ran.err) == (6, "1\nnull\n3\n", True)
    (tmp_path / "two").write_text("2")
    again = cli.json(*command, "--key", ran.err.partition("--key ")[2].split()[0])
    assert ([task["result"] for task in again["tasks"]], (tmp_path / "ran").read_text()) == ([1, 2, 3], "x\n")


def test_a_batch_skips_blank_lines_and_accepts_cr_line_ends(cli: Machine, tmp_path: Path) -> None:
    (tmp_path / "lines").write_bytes(b"\recho 2\r \t\r\necho 4\n\n")
    command = ("task", "map", "--type", "shell", "--text", str(tmp_path / "lines"))
    ran = cli(*command)
    assert (ran.code, ran.out.split(), "1, 3, 5" in ran.err) == (0, ["null", "2", "null", "4", "null"], True)
    assert [task["summary"] for task in cli.json(*command)["tasks"]] == ["echo 2", "echo 4"]


def test_a_batch_accepts_concatenated_files_unless_their_encodings_differ(cli: Machine, tmp_path: Path) -> None:
    command = ("task", "map", "--type", "shell", "--text", str(tmp_path / "lines"))
    (tmp_path / "lines").write_bytes("echo 1\n".encode("utf-8-sig") * 2)
    assert cli(*command).out.split() == ["1", "1"]
    for encoding, line in {"utf-16-le": "echo 2\r\n", "cp1252": "echo café\r\n"}.items():
        (tmp_path / "lines").write_bytes(b"echo 1\r\n" + line.encode(encoding))
        ran = cli(*command)
        assert (ran.code, ran.out, "line 2 " in ran.err) == (2, "", True)


def test_batch_resumes_after_ctrl_c_and_a_finished_batch_reruns(cli: Machine, alpha: Home, tmp_path: Path) -> None:
    note = f"echo x >> {tmp_path}/ran"
    (tmp_path / "lines").write_text(
        f"{note}; echo 1\n{note}; until [ -e {tmp_path}/gate ]; do sleep 0.05; done; echo 2"
    )
    command = ("task", "map", "--type", "shell", "--text", str(tmp_path / "lines"))
    with subprocess.Popen(
        [*ZENMESH, *command, "--home", str(alpha.directory)],
        stdout=subprocess.PIPE,
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),  # in the background it is ignored
    ) as process:
        first = process.stdout and process.stdout.readline()
        process.send_signal(signal.SIGINT)
    assert (first, process.returncode) == (b"1\n", 130)
    (tmp_path / "gate").touch()
    for runs in (2, 4):
        assert (cli(*command).out, (tmp_path / "ran").read_text().count("x")) == ("1\n2\n", runs)


def test_keys_are_listed_in_pages(cli: Machine) -> None:
    for key in ("page a", "page b"):
        cli.json("memory", "put", key, "1")
    assert "--after 'page a'" in cli("memory", "list", "page", "--limit", "1").err
    assert cli.json("memory", "list", "page", "--after", "page a")["keys"]["alpha"] == ["page b"]


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        (["submit", "--text", "a"], "--type is required"),
        (["submit", "--type", "cat", "--text", "a", "--input", "1"], "only one of"),
        (["submit", "--type", "cat", "--apply"], "add --repo"),
        (["submit", "--type", "cat", "--repo", ".", "--dir", "."], "not both"),
        (["submit", "--type", "cat", "--repo", ""], "is empty"),
        (["submit", "--type", "cat", "--exclude", "a"], "require a repository or a directory"),
        (["submit", "--type", "cat", "--to", "beta", "--to", "nobody"], "nobody"),
        (["map", "--type", "cat", __file__], "line 1 of"),
        (["list", "--state", "lost"], "expected one of queued"),
        (["list", "--credentials", "file"], "https:// URL"),
        (["rm"], "which tasks"),
    ],
)
def test_usage_errors_name_the_problem(cli: Machine, arguments: list[str], said: str) -> None:
    ran = cli("task", *arguments)
    assert (ran.code, said in ran.err) == (2, True), ran.err
