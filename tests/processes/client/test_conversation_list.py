"""Conversations on real nodes: stable IDs, listing, `--continue last`, and `zenmesh.Conversation`."""

from __future__ import annotations

from pathlib import Path

import pytest

import zenmesh
from bootstrap.home.home import Home as HomeOnDisk
from tests.support import workshop
from tests.support.commands import Machine
from tests.support.processes import Home
from tests.support.trees import repository, sh
from zenmesh.client.transport import SocketTransport
from zenmesh.files import Conflict

pytestmark = pytest.mark.processes


def test_conversation_is_continued_by_id_or_as_the_last_in_the_directory(
    alpha: Home, node: zenmesh.Client, repo: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cli, long = Machine(HomeOnDisk(alpha.directory)), "one " * 100 + "end"
    (repo / "src").mkdir()
    monkeypatch.chdir(repo / "src")
    assert "no conversation found in" in cli("task", "submit", "--continue", "last", "--text", "x").err
    first = cli.json("task", "submit", "--type", "coder", "--repo", str(repo), "--text", long, "--wait")["id"]
    other = node.submit("coder", text="elsewhere", repo=workshop.repository(tmp_path / "other"))
    node.submit("count", text="no conversation").wait()
    again = ("task", "submit", "--continue", "last", "--text", "two", "--key", "two", "--wait")
    second = cli.json(*again)
    assert (second["continues"], cli.json(*again)["id"], cli(*again).err.count("has the same key")) == (
        first,
        second["id"],
        0,
    )
    third = cli.json("task", "submit", "--continue", first[:8], "--text", "three", "--wait")
    assert third["continues"] == second["id"]

    mine, others = cli.json("conversation", "list")["conversations"][:2]
    assert (mine["id"], mine["turn_count"], mine["swarm"], mine["applied"]) == (first, 3, "beta", False)
    assert (mine["repository"], mine["directory"], others["id"]) == ("my project", str(repo), other.id)
    assert cli("task", "apply", "last").code == 0
    _, row = cli("conversation", "list", "--repo", str(repo)).out.splitlines()
    assert row.startswith(f"{first[:8]}  one one")
    assert row.split()[-6:] == ["beta", "3", "just", "now", "-", "applied"]
    assert f"> {long}\nchanged app.py\n" in cli("conversation", "show").out

    node.remove_tasks([first])
    assert [turn["prompt"] for turn in node.conversation(first)["turns"]] == ["two", "three"]
    assert node.submit(text="four", continues=first).wait()["conversation"] == first
    assert "already ended" in cli("task", "cancel", "last").err
    assert (cli.json("task", "rm", "last")["removed"], node.task("last").id) == (1, third["id"])


def test_later_turn_queries_the_node_once_before_submitting(
    alpha: Home, node: zenmesh.Client, repo: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, request, targets = node.submit("coder", text="one", repo=repo).wait(), SocketTransport.request, []

    def noting(self: SocketTransport, method: str, target: str, body: bytes = b"") -> tuple[int, bytes]:
        targets.extend([target] * ("/files/" not in target))
        return request(self, method, target, body)

    monkeypatch.setattr(SocketTransport, "request", noting)
    Machine(HomeOnDisk(alpha.directory)).json("task", "submit", "--continue", first["id"], "--text", "x", "--apply")
    assert targets[: targets.index("/v1/task/submit")] == ["/version", "/v1/conversation/show"]


def test_pagination_lists_each_conversation_once_during_archiving(node: zenmesh.Client, repo: Path) -> None:
    a, b, c = (zenmesh.Conversation(node, type="coder", repo=repo) for _ in range(3))
    for one in (a, b, c):
        one.send("one").wait()
    with pytest.raises(zenmesh.UsageError, match="not part of a conversation"):
        node.conversation(node.submit("count", text="x").id)
    a.send("two")
    ids, fields = [], {"limit": 1}
    while fields.get("before", 0) is not None:
        page = node.call("conversation/list", fields)
        ids += [row["id"] for row in page["conversations"]]
        fields["before"] = page["next"]
    assert (ids[:3], len(ids)) == ([a.id, c.id, b.id], len(set(ids)))


def test_work_is_applied_undone_and_continued(node: zenmesh.Client, repo: Path) -> None:
    talk, app = zenmesh.Conversation(node, type="shell", repo=repo), repo / "app.py"
    assert (talk.changes(), talk.cancel(), list(talk.follow())) == ([], False, [])
    first = talk.send("true")
    first.wait()
    assert talk.info()["applied"] is None
    talk.send("echo a >> app.py").wait()
    talk.send("true").wait()
    assert (talk.info()["applied"], b"+a\n" in talk.diff()) == (False, True)
    assert [change.path for change in talk.apply()] == ["app.py"]
    assert (talk.info()["applied"], talk.diff(), talk.apply()) == (True, b"", [])
    (repo / "mine").write_text("mine\n")

    found = zenmesh.Conversation(node, "last", repo=repo)
    found.send("cat mine >> app.py").wait()
    talk.apply()
    assert (found.id, app.read_text(), len(list(talk.follow(first)))) == (first.id, "x = 1\na\nmine\n", 4)
    for left in ("x = 1\na\n", "x = 1\n"):
        talk.undo()
        assert app.read_text() == left
    with pytest.raises(zenmesh.UsageError, match="nothing to undo"):
        talk.undo()


def test_rewind_applies_to_other_clients_and_changes_nothing_on_conflict(node: zenmesh.Client, repo: Path) -> None:
    talk, app = zenmesh.Conversation(node, type="shell", repo=repo), repo / "app.py"
    for script in ("echo a >> app.py", "echo b >> app.py", "touch c"):
        talk.send(script).wait()
        talk.apply()
    app.write_text("x = 1\na\nmine\n")
    with pytest.raises(Conflict, match="nothing was undone"):
        talk.rewind(2)
    assert (len(talk.lineage()), (repo / "c").exists()) == (3, True)
    app.write_text("x = 1\na\nb\n")
    assert [change.path for change in talk.rewind(2)] == ["app.py", "c"]
    assert node.submit(text="test ! -e c && cat app.py", continues=talk.id).result(120) == "x = 1\na"
    talk.send("true").wait()
    app.write_text("x = 1\n")
    told: list[str] = []
    node._session.warn, talk = told.append, zenmesh.Conversation(node, talk.id)
    assert talk.apply() == []
    assert "app.py are missing from your files" in told[0]
    assert f"run `zenmesh task apply {talk.id[:8]}`" in told[0]
    talk.rewind(3)
    assert talk.send("true").info["continues"] is None


def test_a_rewind_keeps_the_excludes_and_limits_of_later_turns(node: zenmesh.Client, repo: Path) -> None:
    sh(repo, "git add .; git commit -qm first")
    first = node.submit("shell", text="true", repo=repo, history=True)
    first.wait()
    (repo / "private").touch()
    node.submit(text="true", continues=first.id, exclude=["private"], max_tokens=500).wait()
    talk = zenmesh.Conversation(node, first.id)
    for turns in (1, 2):  # the second begins a new conversation
        talk.rewind(turns)
        assert talk.send("ls").result(120).split() == ["app.py", "unused.py"]
    assert talk.id != first.id
    assert (talk.options["history"], talk.info()["last_turn"]["limits"]) == (True, {"max_tokens": 500})


def test_commit_needs_reverted_work_applied_again_and_survives_an_undo(alpha: Home, tmp_path: Path) -> None:
    told: list[str] = []
    repo = repository(tmp_path / "repo", {"a": "a\n"})
    talk = zenmesh.Conversation(zenmesh.Client(alpha.directory, on_warning=told.append), type="shell", repo=repo)
    talk.send("echo theirs >> a").wait()
    talk.apply()
    sh(repo, "git restore .; git switch -qc right")
    assert talk.commit().commits == []
    assert any(f"run `zenmesh task apply {talk.id[:8]}`" in warning for warning in told)
    talk.apply()
    assert len(talk.commit().commits) == 1
    talk.undo()
    assert told[-1] == "only the working tree was restored: your commits to a are unchanged"
    assert sh(repo, "git show right:a; cat a") == "a\ntheirs\na\n"
