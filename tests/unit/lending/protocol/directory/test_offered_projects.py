"""Offers name their projects. A question to one changes nothing there, and its answer names a commit."""

from dataclasses import replace

import pytest

from chaos.coding.workloads.output import MAINTAINER
from lending.protocol.coding.directory.asking import AskProject
from lending.protocol.coding.lender.project import drafts, reviews
from lending.protocol.commands.review_commands import ListReviews, RejectReview
from lending.protocol.commands.task_commands import GetAgents, TaskSubmit
from lending.protocol.effects.agent_io import ProjectSeen
from lending.protocol.lender.audit.history import LentShow
from mesh.protocol.events import Notice
from tests.support.borrower import ask, pool, refused, restart, show, sim_of, submit
from tests.support.outcomes import failed_with
from wire.errors import FailureKind
from wire.time import SECOND

API = replace(MAINTAINER, type="api-dev", project="api")
COMMIT = "c0ffee" * 6 + "beef"


@pytest.fixture
def sim():
    docs = replace(pool(), knows="/docs", project="docs", lend_to=("alpha",))
    return sim_of({"beta": (API, docs)}, "alpha", "beta", "gamma")[0]


def projects(sim, name="alpha"):
    return {row["name"]: row for row in ask(sim, name, GetAgents())["projects"]}


def question(sim, **fields):
    return submit(sim, "alpha", type=API.type, data=b"how are orders cancelled?", wait_s=30, **fields)


def test_a_project_is_listed_for_its_borrowers_also_while_its_owner_is_away(sim):
    sim.world.deliver(sim["beta"], Notice(body=ProjectSeen(type=API.type, commit=COMMIT)))
    sim.world.run(SECOND)
    assert projects(sim)["beta/api"] == {
        "name": "beta/api",
        "owner": "beta",
        "type": "api-dev",
        "about": "the API",
        "commit": COMMIT,
        "takes_changes": True,
        "answers": True,
        "unavailable": None,
    }
    assert not projects(sim)["beta/docs"]["takes_changes"]
    assert list(projects(sim, "gamma")) == ["beta/api"]
    sim.world.crash(sim["beta"])
    sim.world.run(60 * SECOND)
    restart(sim, "alpha")
    assert [row["unavailable"] for row in projects(sim).values()] == ["beta is offline"] * 2


@pytest.mark.long
def test_a_question_opens_no_review_and_waits_for_none(sim, monkeypatch):
    monkeypatch.setattr(reviews, "MAX_WAITING", 1)
    change = question(sim)
    first = question(sim, read_only=True)
    further = question(sim, continues=first["id"])
    assert [(one["state"], one["read_only"], one["review"]) for one in (first, further)] == [("DONE", True, None)] * 2
    assert [review["id"] for review in ask(sim, "beta", ListReviews())["reviews"]] == [change["review"]["id"]]
    assert failed_with(
        refused(sim, "alpha", TaskSubmit(continues=change["id"], read_only=True)),
        FailureKind.USAGE,
        "--read-only",
        "middle of a conversation",
    )


@pytest.mark.long
def test_the_first_question_of_an_agent_warns_of_no_lost_changes(sim):
    answer = ask(sim, "alpha", AskProject(project="api", text="How?"))
    assert (answer["state"], show(sim, {"id": answer["task"]})["warnings"]) == ("answered", [])


def test_a_question_takes_no_files(sim):
    with_files = TaskSubmit(type=pool().type, files="ab" * 32, read_only=True)
    assert failed_with(refused(sim, "alpha", with_files), FailureKind.USAGE, "--read-only", "with files")


def test_the_owner_reads_the_whole_question_also_after_a_restart():
    sim, _ = sim_of({"beta": (replace(API, model_api="anthropic"),)}, "alpha", "beta")
    words = "Why?\n" + "It is long. " * 300
    task = submit(sim, "alpha", type=API.type, data=words.encode(), read_only=True, wait_s=30)
    restart(sim, "beta")
    (run,) = ask(sim, "beta", LentShow(task=task["id"]))["runs"]
    assert (run["borrower"], run["read_only"], run["question"]) == ("alpha", True, words)


@pytest.mark.long
def test_questions_do_not_evict_their_borrowers_changes(sim, monkeypatch):
    monkeypatch.setattr(drafts, "MAX_DRAFTS", 2)
    change = question(sim)
    ask(sim, "beta", RejectReview(review=change["review"]["id"]))
    for _ in range(2):
        question(sim, read_only=True)
    assert question(sim, continues=change["id"])["warnings"] == []
