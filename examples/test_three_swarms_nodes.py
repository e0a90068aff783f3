"""Tests of three_swarms.py on real nodes, with and without faults."""

import re
import threading
from concurrent.futures import Future
from pathlib import Path
from unittest.mock import Mock

import pytest
import three_swarms
from gated_benchmark import gated_benchmark, open_gate

import zenmesh
from zenmesh.testing import Federation

pytestmark = [pytest.mark.long, pytest.mark.federation("researcher", "coder", "analyst")]

TIMEOUT_S = 120  # only a failing test waits this long


@pytest.fixture
def report(tmp_path: Path) -> Path:
    return tmp_path / "report.txt"


@pytest.fixture
def benchmark_waits_for_migration(federation: Federation, report: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the application's benchmark running until its migration has ended."""
    migrate = federation["analyst"].migrate

    def migrate_and_open_gate(*args, **kwargs):
        move = migrate(*args, **kwargs)
        open_gate(report)
        return move

    monkeypatch.setattr(three_swarms, "benchmark", gated_benchmark)
    monkeypatch.setattr(federation["analyst"], "migrate", migrate_and_open_gate)


def start_application(federation: Federation, report: Path) -> Future[None]:
    """Run the application in a thread, so that the test can watch it, and can give up if it hangs."""
    future: Future[None] = Future()

    def run() -> None:
        try:
            future.set_result(three_swarms.improve_site(*federation.nodes, report=report))
        except Exception as error:
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future


def benchmark_leases(node: zenmesh.Client) -> list[dict]:
    return [lease for lease in node.leases()["leases"] if lease["type"] == "benchmark"]


def tasks_of(node: zenmesh.Client) -> dict[str, dict]:
    """Return the tasks that a node submitted, by agent type. There must be at most one of each type."""
    tasks = [node.task(row["id"]).info for row in node.tasks()]
    assert len({task["type"] for task in tasks}) == len(tasks)
    return {task["type"]: task for task in tasks}


@pytest.fixture
def proposals(federation: Federation, monkeypatch: pytest.MonkeyPatch) -> list[dict]:
    """The proposals that the coder makes, as its node lists them before anyone has voted."""
    coder, made = federation["coder"], []
    propose = coder.propose

    def propose_and_record(*args, **kwargs):
        proposal = propose(*args, **kwargs)
        made.extend(federation.wait_for(coder.proposals))
        return proposal

    monkeypatch.setattr(coder, "propose", propose_and_record)
    return made


def assert_decided(federation: Federation, proposals: list[dict], patch: str, choice: str, status: str) -> None:
    """Assert that there was one proposal, to deploy `patch`, and that both reviewers voted for `choice`."""
    (proposal,) = proposals
    assert (proposal["subject"], proposal["action"]) == ("CUSTOM", "deploy")
    assert proposal["details"] == {"patch": patch, "load_time_ms": 99.5}
    decision = federation["coder"].decision(proposal["proposal"], TIMEOUT_S)
    assert decision["status"] == status
    names = {member["swarm_id"]: member["swarm"] for member in federation["coder"].members()}
    votes = {names[vote["voter_id"]]: vote["choice"] for vote in decision["votes"]}
    assert votes == {"researcher": choice, "analyst": choice}


@pytest.mark.usefixtures("benchmark_waits_for_migration")
def test_a_faster_page_is_deployed(
    federation: Federation, report: Path, proposals: list[dict], monkeypatch, capsys
) -> None:
    researcher, coder, analyst = federation.nodes
    publish, migrate = researcher.publish, analyst.migrate
    at_migration = {}

    def publish_and_deliver(*args, **kwargs):
        """Deliver the message before returning, so that a subscription that starts too late always misses it."""
        publish(*args, **kwargs)
        next(coder.subscribe(replay=True, timeout=TIMEOUT_S))

    def observe_and_migrate(*args, **kwargs):
        task = coder.task(tasks_of(coder)["benchmark"]["id"])
        at_migration.update(leases=benchmark_leases(coder), events=list(task.typed_events(follow=False)))
        return migrate(*args, **kwargs)

    monkeypatch.setattr(researcher, "publish", publish_and_deliver)
    monkeypatch.setattr(coder, "lease", Mock(wraps=coder.lease))
    monkeypatch.setattr(analyst, "migrate", observe_and_migrate)
    start_application(federation, report).result(TIMEOUT_S)

    pools = {(offer["swarm"], offer["type"]): (offer["total"], offer["cost"]) for offer in coder.agents()["offers"]}
    assert (pools["analyst", "benchmark"], pools["researcher", "benchmark"]) == ((1, 2), (1, 5))

    message = next(analyst.subscribe(replay=True, timeout=TIMEOUT_S))
    assert (message.swarm, message.topic, message.value) == ("researcher", "findings/slow-page", "/search")
    assert federation.wait_for(lambda: researcher.memory.get("patch")) == "cache /search"

    tasks = [
        {type: (task["state"], task["swarm"]) for type, task in tasks_of(node).items()} for node in federation.nodes
    ]
    assert tasks == [
        {"research": ("DONE", "researcher")},
        {"patch": ("DONE", "coder"), "benchmark": ("DONE", "researcher")},
        {},
    ]

    # The benchmark ran on the cheaper agent, under a ten-minute lease, and had finished a round when it was moved.
    task = tasks_of(coder)["benchmark"]
    (lease,) = at_migration["leases"]
    assert (lease["swarm"], lease["cost"], lease["task"]) == ("analyst", 2, task["id"])
    coder.lease.assert_called_once_with("benchmark", duration_s=600, budget=10, wait_s=60)
    assert "finished round 1 of 20" in [event.get("text") for event in at_migration["events"]]
    assert [(move["state"], move["to"]) for move in analyst.migrations()] == [("DONE", "researcher")]
    assert [attempt["swarm"] for attempt in task["attempts"]] == ["analyst", "researcher"]
    assert task["result"]["first_round"] == 2
    assert report.read_text() == f"{task['id']} cache /search: 99.5 ms\n"
    assert benchmark_leases(coder) == []
    federation.wait_for(lambda: not any(node.leases()["lent"] for node in federation.nodes))

    assert_decided(federation, proposals, "cache /search", "APPROVE", "APPROVED")
    assert re.sub(r"pause of \d+ ms", "pause of N ms", capsys.readouterr().out).splitlines() == [
        "message:   researcher reports that /search is slow",
        "memory:    analyst sees the patch 'cache /search'",
        "lease:     coder leases benchmark-1 from analyst for 2 units an hour",
        "migration: DONE, from analyst to researcher, with a pause of N ms",
        "result:    researcher resumed at round 2 and measured 99.5 ms",
        "vote:      deploying 'cache /search' is APPROVED",
    ]


@pytest.mark.usefixtures("benchmark_waits_for_migration")
def test_a_useless_patch_is_rejected_over_slow_links(
    federation: Federation, report: Path, proposals: list[dict], monkeypatch, capsys
) -> None:
    """The page is exactly as fast as with the patch. The delay exposes any read that does not wait for its data."""
    monkeypatch.setattr(three_swarms, "LOAD_TIMES_MS", {"/home": 80, "/cart": 99.5, "/search": 20})
    with federation.slow("coder", delay_ms=100):
        start_application(federation, report).result(TIMEOUT_S)

    assert_decided(federation, proposals, "cache /cart", "REJECT", "REJECTED")
    assert report.read_text() == f"{tasks_of(federation['coder'])['benchmark']['id']} cache /cart: 99.5 ms\n"
    assert benchmark_leases(federation["coder"]) == []
    output = capsys.readouterr().out.splitlines()
    assert output[:2] == [
        "message:   researcher reports that /cart is slow",
        "memory:    analyst sees the patch 'cache /cart'",
    ]
    assert output[-1] == "vote:      deploying 'cache /cart' is REJECTED"


def test_an_isolated_lender_does_not_report_twice(federation: Federation, report: Path) -> None:
    researcher, coder, analyst = federation.nodes
    for lender in (researcher, analyst):
        lender.lend("benchmark", gated_benchmark)
    task = coder.submit("benchmark", {"patch": "cache /search", "report": str(report)})
    next(task.events(TIMEOUT_S))

    first_lender = federation.lender_of(task)
    with federation.isolate(first_lender):  # its agent keeps running, alongside the retry
        open_gate(report)
        assert task.result(TIMEOUT_S)["load_time_ms"] == 99.5
    assert task.info["swarm"] != first_lender

    federation.wait_for(
        lambda: all(agent["state"] != "busy" for agent in federation[first_lender].agents()["agents"])
    )
    assert report.read_text() == f"{task.id} cache /search: 99.5 ms\n"
