"""Nodes of the previous release and of this one move tasks, and exchange files, reviews and messages."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import zenmesh
from tests.support import small_acp_agent, stepping_agent
from tests.support.coding import git, repository, submit, typed
from tests.support.earlier import Earlier
from tests.support.processes import Federation, Home, agree

pytestmark = [pytest.mark.processes, pytest.mark.history]

PATIENCE_S = 60.0
Homes = dict[str, Home]


@pytest.fixture(scope="module")
def homes(tmp_path_factory: pytest.TempPathFactory, previous: Earlier) -> Iterator[Homes]:
    """Two lenders, `old` and `new`, and a borrower of each version."""
    with Federation(tmp_path_factory.mktemp("mixed")) as federation:
        old, old_user = (federation.home(name, previous.launch) for name in ("old", "old-user"))
        new, new_user = (federation.home(name).init() for name in ("new", "new-user"))
        for home in (old, old_user):
            previous.zenmesh("init", "--home", str(home.directory), "--swarm", home.name, "--project", "demo")
        for home in (old, new):
            home.lend(type="stepper", mode="lines", command=[sys.executable, stepping_agent.__file__, home.name])
        previous.zenmesh("federation", "create", "--home", str(old.directory), "--name", "test")
        old.run().wait_ready(PATIENCE_S)
        previous.zenmesh("join", old.invite(), "--home", str(old_user.directory))
        for home in (new, new_user):
            home.join(old.invite())
        for home in [home.run() for home in (old_user, new, new_user)]:
            home.wait_ready(PATIENCE_S)
        everybody = [old, old_user, new, new_user]
        agree(everybody, PATIENCE_S)
        yield {home.name: home for home in everybody}
        for home in everybody:
            assert not {name: count for name, count in home.metrics().items() if "offence" in name and count}
            assert home.metrics()["node_unknown_messages_total"] == 0


def wait_free(home: Home, lender: str) -> None:
    def is_free(_: object) -> bool:
        return any(offer["swarm"] == lender and offer["free"] for offer in home.call("agents")["offers"])

    home.wait_until(is_free, f"a free agent of {lender}", PATIENCE_S)


def wait_for(home: Home, task: str, **wanted: str) -> dict[str, Any]:
    def is_so(_: object) -> bool:
        return wanted.items() <= home.call("task/show", {"task": task}).items()

    home.wait_until(is_so, f"a task with {wanted}", PATIENCE_S)
    return home.call("task/show", {"task": task})


@pytest.mark.parametrize(
    ("first", "second", "user"),
    [
        ("old", "new", "new-user"),
        ("new", "old", "old-user"),
        pytest.param("old", "new", "old-user", marks=pytest.mark.soak),
        pytest.param("new", "old", "new-user", marks=pytest.mark.soak),
    ],
)
def test_a_task_moves_to_the_other_version_and_back(
    homes: Homes, previous: Earlier, tmp_path: Path, user: str, first: str, second: str
) -> None:
    """A running task moves between an old and a new lender. The old command line submits it, even to a new node."""
    borrower, finish = homes[user], tmp_path / "finish"
    (tmp_path / "sent").write_text("grüße")
    homes[second].call("drain")
    wait_free(borrower, first)
    options = ["--input", json.dumps(str(finish)), "--dir", str(tmp_path), "--home", str(borrower.directory)]
    previous.zenmesh("task", "submit", "--type", "stepper", *options)
    task = borrower.call("task/list")["tasks"][-1]["id"]
    wait_for(borrower, task, note=first)
    homes[second].call("drain", {"undo": True})
    starts = [first]
    for source, destination in ((first, second), (second, first)):
        lender = homes[destination]
        lender.wait_until(lambda _, it=lender: it.call("agents")["agents"][0]["state"] == "free", "room", PATIENCE_S)
        wait_free(homes[source], destination)
        moved = homes[source].call("migrate", {"agent": "stepper-1", "wait": True})
        assert moved["state"] == "DONE", moved["cause"]
        starts.append(destination)
        wait_for(borrower, task, swarm=destination, note=" ".join(starts))
    finish.touch()
    done = wait_for(borrower, task, state="DONE")
    assert (done["attempt"], done["result"]) == (1, {"starts": starts, "sent": "grüße"})


@pytest.mark.parametrize(("lender", "user"), [("old", "new-user"), ("new", "old-user")])
def test_a_conversation_edits_a_repository(homes: Homes, tmp_path: Path, lender: str, user: str) -> None:
    borrower, type_, repo = homes[user], f"{lender}-coder", repository(tmp_path / "repo", {"log": "zero\n"})
    typed(homes[lender], "lend", type_, "--to", user, "--mode", "acp", "--", sys.executable, small_acp_agent.__file__)
    borrower.wait_offered(type_)
    options = "--repo", repo, "--wait", "--apply"
    first = submit(borrower, "$ echo one >> log", "--type", type_, *options)
    second = submit(borrower, "$ echo two >> log", "--continue", first["id"], *options)
    assert "echo one" in second["result"]
    assert (repo / "log").read_text().split() == ["zero", "one", "two"]


@pytest.mark.parametrize(("lender", "user"), [("old", "new-user"), ("new", "old-user")])
def test_a_request_is_revised_and_accepted(homes: Homes, tmp_path: Path, lender: str, user: str) -> None:
    owner, borrower, project = homes[lender], homes[user], f"{lender}-api"
    repo = repository(tmp_path / project, {"fields": "id\n"})
    typed(owner, "lend", project, "--to", user, "--works-on", repo, "--", "sh")
    borrower.wait_offered(project)

    def request(text: str) -> str:
        return borrower.call("project/request", {"project": project, "text": text, "approved": True})["task"]

    typed(borrower, "task", "wait", first := request("echo currency >> fields"))
    typed(owner, "review", "send-back", first, "-m", "echo tax >> fields")
    owner.wait_until(lambda status: status["reviews"] == 1, "the revision", PATIENCE_S)
    typed(owner, "review", "accept", first, "--branch", "currency")
    typed(borrower, "task", "wait", first, "--review")
    assert git(repo, "show", "currency:fields") == "id\ncurrency\ntax\n"
    assert typed(borrower, "task", "wait", request("cat fields")).out == "id\ncurrency\ntax\n"


@pytest.mark.parametrize(("sender", "receiver"), [("old", "new-user"), ("new", "old-user")])
def test_messages_are_delivered(homes: Homes, sender: str, receiver: str) -> None:
    with zenmesh.connect(homes[sender].directory) as shop, zenmesh.connect(homes[receiver].directory) as billing:
        messages = billing.subscribe(sender, timeout=PATIENCE_S)
        shop.publish_many(sender, range(3))
        assert [next(messages).value for _ in range(3)] == [0, 1, 2]
