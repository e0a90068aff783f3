"""A federation that has stopped on any release starts on this one. Its data is intact, and its open work finishes.

`tests/support/freezing.py` left the work. Each kind is checked by the function of the same name here.
"""

from __future__ import annotations

import tomllib
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

import zenmesh
from tests.support.cases import in_soak
from tests.support.coding import TURN_S, git, submit, typed
from tests.support.old_homes import launch_at, thaw
from tests.support.processes import Federation, Home, agree, all_vote
from tests.support.releases import COMMITS, PREVIOUS

pytestmark = [pytest.mark.processes, pytest.mark.sandbox]

DOWNTIME_S = 1800  # longer than the workers' sleep
STORED_FIELDS = ("id", "key", "type", "state", "swarm", "attempt", "result", "error", "ended_ms")


@dataclass
class Thawed:
    """The running federation, what its release reported, and the actions that must be in the ledger at the end."""

    release: str
    place: Path
    reported: dict[str, Any]
    alice: Home
    bob: Home
    carol: Home
    node: zenmesh.Client  # Bob's
    actions: list[str] = field(default_factory=list)

    def task(self, label: str) -> zenmesh.Task:
        return self.node.task(self.reported["tasks"][label])

    def result(self, label: str) -> Any:
        return self.task(label).result(TURN_S)

    def approve(self, label: str) -> Any:
        (task := self.task(label)).wait_for_question(TURN_S)
        task.answer(value=True)
        return self.result(label)

    def did(self, label: str, *actions: str) -> None:
        self.actions += [f"{label}/{action}" for action in actions]


def memory(it: Thawed) -> None:
    for home in it.alice, it.bob, it.carol:
        assert home.get("plan") == {"alice": {"goal": "ship"}}
        assert home.get("note") == {"alice": "by alice", "bob": "by bob"}
        assert home.get("gone") == {}
    it.carol.put("note", "by carol")
    it.bob.wait_for("note", {"alice": "by alice", "bob": "by bob", "carol": "by carol"})


def decisions(it: Thawed) -> None:
    assert "APPROVED" in it.reported["decisions"].values()
    assert it.reported["decisions"].items() <= it.carol.decisions().items()
    assert it.carol.propose("--wait").json["status"] == "APPROVED"  # by the voters' stored settings


def counters(it: Thawed) -> None:
    assert it.carol.cli("memory", "incr", "orders").json["value"] == 3


def tasks(it: Thawed) -> None:
    ended = [row for row in it.reported["rows"] if row["ended_ms"] is not None]
    assert {"done": "DONE", "failed": "FAILED", "held-cancelled": "CANCELLED"}.items() <= {
        (row["key"], row["state"]) for row in ended
    }
    today = {row["id"]: row for row in it.bob.call("task/list")["tasks"]}
    for row in ended:
        names = [name for name in STORED_FIELDS if name in row]
        assert {name: today[row["id"]][name] for name in names} == {name: row[name] for name in names}
    assert it.result("done") == "done"
    assert it.node.submit("plain", "done", key="done").id == it.task("done").id
    assert it.node.submit("plain", "new").result(TURN_S) == "new"
    assert [offer["tags"] for offer in it.bob.call("agents")["offers"] if offer["type"] == "plain"] == [["quick"]]
    it.actions += ["done", "new"]


def running_tasks(it: Thawed) -> None:
    labels = ["held-kept", "held-running", "queued"]
    assert [it.result(label) for label in labels] == labels
    it.actions += labels


def saved_progress(it: Thawed) -> None:
    assert it.result("saving") == "shipped"
    it.did("saving", "pay", "ship")


def conversations(it: Thawed) -> None:
    second = it.task("second turn")
    assert second.diff().endswith(b" one\n+two\n")
    assert {row["last_turn"]["id"]: row["turn_count"] for row in it.node.conversations()}[second.id] == 2
    third = it.node.submit(text="$ echo three >> log", continues=second.id, repo=it.place / "shop")
    heard = [line for line in third.result(TURN_S).splitlines() if line.startswith("$")]
    assert heard == [f"$ echo {word} >> log" for word in ("one", "two", "three")]
    third.apply()
    assert (it.place / "shop/log").read_text().split() == ["one", "two", "three"]


def reviews(it: Thawed) -> None:
    accepted, waiting = (it.task(label).refresh() for label in ("accepted", "in review"))
    assert (accepted["review"]["state"], waiting["review"]["state"]) == ("accepted", "waiting")
    typed(it.alice, "review", "accept", waiting["review"]["id"], "--branch", "later")
    assert git(it.place / "api", "diff", "--name-only", "later^", "later") == "in review\n"
    subject = git(it.place / "api", "log", "-1", "--format=%s", "later")
    assert subject.startswith("echo in review" if it.release == "0.4" else "Own")  # 0.4 kept no commits for a review
    typed(it.bob, "task", "wait", waiting["id"], "--review")
    assert submit(it.bob, "cat in*", "--type", "api", "--after", waiting["id"], "--wait")["result"] == "in review"


def requests(it: Thawed) -> None:
    request = it.task("request").id
    assert request in [row["id"] for row in it.bob.call("request/sent")["requests"]]
    open_reviews = it.alice.status()["reviews"]
    typed(it.alice, "review", "send-back", request, "-m", "echo tax >> requested")
    it.alice.wait_until(lambda status: status["reviews"] == open_reviews, "the revision", TURN_S)
    typed(it.alice, "review", "accept", request, "--branch", "requested")
    assert git(it.place / "api", "show", "requested:requested") == "currency\ntax\n"
    typed(it.bob, "task", "wait", request, "--review")


def plans(it: Thawed) -> None:
    ended = typed(it.bob, "plan", "run", it.place / "shop/notes.toml", "--wait", "--json").json
    assert [step["state"] for step in ended["steps"]] == ["DONE"] * 3
    it.actions += ["plan-first", "plan-held-second", "plan-third"]


def bookings(it: Thawed) -> None:
    (booked,), (promised,) = it.bob.call("leases")["bookings"], it.alice.call("leases")["promised"]
    assert (booked["state"], booked["type"], booked["booking"]) == ("booked", "plain", promised["booking"])


def blocks(it: Thawed) -> None:
    assert it.alice.status()["blocked"] == ["carol"]


def topics(it: Thawed) -> None:
    it.node.publish("orders", 3)
    with zenmesh.connect(it.carol.directory) as node:
        messages = node.subscribe("orders", replay=True, timeout=TURN_S)
        assert [next(messages).value for _ in range(3)] == [1, 2, 3]


def steps(it: Thawed) -> None:
    assert it.approve("order") == [3, "order/quote", "pay", "blue", "ship"]
    it.did("order", "parse", "quote", "pay", "ship")
    assert it.approve("concurrent") == ["buy-ink", "buy-paper", True]
    it.did("concurrent", "find-ink", "buy-ink", "find-paper", "buy-paper")


def shared_tasks(it: Thawed) -> None:
    it.carol.wait_until(lambda status: status["shared_tasks"]["serving"], "a leader", TURN_S)
    with zenmesh.connect(it.carol.directory, shared=True) as node:
        done, order = (node.task(it.reported["tasks"][label]) for label in ("shared-done", "shared-order"))
        assert done.result(TURN_S) == "shared-done"
        order.answer(order.wait_for_question(TURN_S)["id"], value=True)
        assert order.result(TURN_S) == [3, "shared-order/quote", "pay", "blue", "ship"]
    it.actions.append("shared-done")
    it.did("shared-order", "parse", "quote", "pay", "ship")


def histories(it: Thawed) -> None:
    assert it.result("sleep") == "remind"
    it.did("sleep", "pay", "remind")
    it.task("receive").send("note", "second")
    assert it.result("receive") == ["first", "second"]
    it.did("receive", "pay")
    (cancelled := it.task("reserve")).cancel()
    it.bob.wait_until(lambda _: cancelled.refresh()["cleanup_state"] == "done", "the cleanup", TURN_S)
    it.did("reserve", "reserve", "release")


def sessions(it: Thawed) -> None:
    for type_ in "durable", "hosted":
        assert it.approve(f"{type_}-turn") == ["first", "amex"]
        assert it.task(f"{type_}-turn").refresh()["warnings"] == []
        it.did(f"{type_}-turn", "visa", "amex")
        assert it.node.submit(type_, ["remember", "last"], session="chat").result(TURN_S) == ["first", "amex", "last"]


def checked_replays(it: Thawed) -> None:
    assert it.approve("values") == [True] * 4
    assert it.task("values").refresh()["warnings"] == []
    it.did("values", "bill", "pack", "pay")
    assert set(it.task("warned").refresh()["warning_codes"]) == {"change_lost"}
    assert it.approve("warned") == "ship"
    retried = it.task("stopped").retry(accept_warnings=True)
    it.bob.wait_until(lambda _: retried.questions() or retried.refresh()["ended_ms"], "the next question", TURN_S)
    assert retried.refresh()["error"] is None
    retried.answer(value=True)
    assert retried.result(TURN_S) == "ship"
    for label in "warned", "stopped":
        it.did(label, "fill", "pay", "ship")


def revisions_and_files(it: Thawed) -> None:
    for label in "upload", "hosted-upload", "shared-upload":
        assert it.approve(label) == [2, ["label"], "fragile"]
        it.did(label, "pay")


def backups(it: Thawed) -> None:
    def is_copied(status: dict[str, Any]) -> bool:
        return [(copy["state"], copy["changes"]) for copy in status["backups"].values()] == [("linked", 0)]

    it.bob.wait_until(is_copied, "the backup's copy", TURN_S)


def settings_of(home: Home) -> dict[str, Any]:
    return tomllib.loads((home.directory / "config.toml").read_text())


def address_of(home: Home) -> str:
    return home.wait_until(lambda status: status["addresses"], "an address", TURN_S)["addresses"][0]


def start(federation: Federation, reported: dict[str, Any]) -> list[Home]:
    """Start all nodes, and return them when the voters work together. Their stored addresses are stale."""
    alice, bob, carol = voters = [federation.home(name) for name in ("alice", "bob", "carol")]
    bootstrap = "--bootstrap", address_of(alice.run())
    for home in bob, carol:
        home.run(*bootstrap)
    for home in voters:
        status = home.wait_until(lambda seen: all_vote(seen) and seen["quorum"]["weight"] == 3, "all voters", TURN_S)
        assert status["federation_id"] == reported["federation_id"]
        assert {row["swarm"]: row["swarm_id"] for row in status["members"]} == reported["members"]
        home.wait_ready(TURN_S)
        home.wait_until(lambda seen: seen["consensus"]["protocol_version"] >= 8, "rules 8", TURN_S)
    if "backups" in reported["parts"]:
        federation.home("spare").run(*bootstrap).wait_ready(TURN_S)
    return voters


@contextmanager
def thawed(release: str, place: Path) -> Iterator[tuple[Federation, dict[str, Any]]]:
    """Yield a release's stopped federation and its report. The programs that were held can now finish."""
    reported = thaw(release, place)
    for name in "ledger", "ledger.held-kept", "ledger.held-running", "ledger.plan-held-second", "ledger.saving":
        (place / name).touch()
    with (
        pytest.MonkeyPatch.context() as patch,
        Federation(place, launch_at(place, reported["stopped_s"] + DOWNTIME_S)) as federation,
    ):
        patch.setenv("LEDGER", str(place / "ledger"))
        patch.setenv("XDG_STATE_HOME", str(place / "bob.state"))
        yield federation, reported


def check_nothing_was_skipped(homes: list[Home]) -> None:
    for home in homes:
        assert home.metrics()["node_disk_records_skipped_total"] == 0
        assert "offence" not in home.log_path.read_text()


@pytest.mark.parametrize("release", COMMITS)
def test_a_stopped_federation_starts_and_finishes_its_work(tmp_path: Path, release: str) -> None:
    with thawed(release, tmp_path) as (federation, reported):
        settings = [settings_of(Home(tmp_path / name, name)) for name in ("alice", "bob", "carol")]
        voters = start(federation, reported)
        assert [settings_of(home) for home in voters] == settings
        with zenmesh.connect(voters[1].directory) as node:
            it = Thawed(release, tmp_path, reported, *voters, node)
            for part in reported["parts"]:
                globals()[part](it)
        assert Counter((tmp_path / "ledger").read_text().split()) == Counter(it.actions)
        agree(voters, TURN_S)
        check_nothing_was_skipped(federation.homes)


@pytest.mark.parametrize("release", ["0.5", *in_soak(*list(COMMITS)[5:-1]), PREVIOUS])
def test_a_backup_finishes_the_work_in_its_stored_copy(tmp_path: Path, release: str) -> None:
    with thawed(release, tmp_path) as (federation, reported):
        alice, spare, carol = homes = [federation.home(name) for name in ("alice", "spare", "carol")]
        address = address_of(alice.run())
        for home in spare, carol:
            home.run("--bootstrap", address)
        spare.wait_until(lambda status: status["role"] == "queen" and not status["read_only"], "a takeover", TURN_S)
        (former,) = spare.status()["backups"]  # the older rules would let it take over again, so the queen awaits it
        typed(spare, "backup", "rm", former, "--root-key", tmp_path / "bob" / "keys" / "root.key")
        with zenmesh.connect(spare.directory) as node:
            it = Thawed(release, tmp_path, reported, alice, spare, carol, node)
            for part in tasks, running_tasks, saved_progress, plans, steps, histories, sessions, checked_replays:
                if part.__name__ in reported["parts"]:
                    part(it)
        ledger = [entry for entry in (tmp_path / "ledger").read_text().split() if not entry.startswith("shared")]
        assert Counter(ledger) == Counter(it.actions)
        check_nothing_was_skipped(homes)


def test_a_request_without_a_budget_is_revised_when_its_requester_returns(tmp_path: Path) -> None:
    with thawed("0.7", tmp_path) as (federation, reported):
        request = reported["tasks"]["request"]
        alice, bob = federation.home("alice"), federation.home("bob")
        address = address_of(alice.run())
        assert "when bob's node is online" in typed(alice, "review", "send-back", request, "-m", "touch more").err
        (row,) = [row for row in alice.call("request/received")["requests"] if row["id"] == request]
        assert (row["state"], row["waits_for"]) == ("sent_back", "requester")
        bob.run("--bootstrap", address)
        federation.home("spare").run("--bootstrap", address)  # under the old rules, its queen waits for it
        alice.wait_until(lambda status: status["reviews"] == 2, "the revision, beside the other review", TURN_S)
        typed(alice, "review", "accept", request, "--branch", "revised")
        typed(bob, "task", "wait", request, "--review")
    assert git(tmp_path / "api", "diff", "--name-only", "main", "revised").split()[-2:] == ["more", "requested"]


def test_an_old_home_without_a_quorum_creates_a_new_federation(tmp_path: Path) -> None:
    reported = thaw("0.5", tmp_path)
    with Federation(tmp_path) as federation:
        alice = federation.home("alice")
        alice.cli("federation", "create", "--name", "anew", "--abandon")
        assert alice.run().wait_until(all_vote, "its vote")["federation_id"] != reported["federation_id"]
        dave = federation.home("dave").init().configure(voting={"default": "approve"})
        dave.join(alice.invite())
        dave.run().wait_ready(TURN_S)
        dave.wait_until(all_vote, "its vote")
        dave.wait_for("plan", {"alice": {"goal": "ship"}})
        assert dave.propose("--wait").json["status"] == "APPROVED"
