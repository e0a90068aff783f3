"""An agent asks another project within its right and its cap, gets a clear answer in time, and pays once."""

from __future__ import annotations

import pytest

from chaos.coding.workloads.output import CODER
from lending.protocol.coding.borrower.conversations.listing import ListConversations
from lending.protocol.coding.directory.asking import MAX_QUESTIONS, AskProject, ListAskable
from lending.protocol.commands.task_commands import TaskAnswer, TaskEvents, TaskStop, TaskSubmit
from lending.protocol.common.task_events import Answered, Question, encode
from lending.protocol.costs.spending import Usage
from lending.protocol.effects.agent_io import Mode, PoolsChanged, ProjectSeen, RunUsage
from lending.protocol.effects.call_io import ForTask
from lending.protocol.messages.task_messages import OutputLine, TaskOutput, TaskProgress
from tests.support.borrower import ask, name_of, pool, refused, restart, running, says, show, sim_of, submit, wait
from tests.support.lenders import tell
from wire.time import SECOND
from wire.types import MessageType

FILES = {"files": "ab" * 32, "repo": True}


def project(name="api", **terms):
    return pool(name, mode=Mode.ACP, knows=f"/{name}", project=name, **terms)


class Turn:
    """A turn of alpha that runs at beta. Gamma has the projects api and web."""

    def __init__(self, pools=None, **fields):
        self.sim, self.agents = sim_of(pools or {"beta": (CODER,), "gamma": (project(), project("web"))})
        self.begin(**{"type": CODER.type, **fields})

    def begin(self, **fields):
        self.task, self.run = running(self.sim, self.agents, 1000, **fields)
        self.agents.takes = SECOND // 10

    def next(self, **fields):
        ask(self.sim, "alpha", TaskStop(task=self.task["id"]))
        self.sim.world.run(SECOND)
        self.begin(type=None, continues=self.task["id"], **fields)

    def call(self, operation):
        return ask(self.sim, "alpha", ForTask(run=self.run, operation=operation))

    def ask(self, text="How?", name="api", wait_s=30):
        return self.call(AskProject(project=name, text=text, wait_s=wait_s))

    def denied(self, text="How?", name="api"):
        return refused(
            self.sim, "alpha", ForTask(run=self.run, operation=AskProject(project=name, text=text))
        ).message

    def listed(self):
        return [row["name"] for row in self.call(ListAskable())["projects"]]

    def events(self, kind):
        found = ask(self.sim, "alpha", TaskEvents(task=self.task["id"], typed=True))["events"]
        return [event for event in found if event["kind"] == kind]

    @property
    def questions(self):
        return [run for run in self.agents.runs if run.order.read_only]


def test_question_ignores_the_to_option_sends_only_text_and_shows_in_its_turn():
    turn = Turn(ask=("api",), swarms=("beta",), memory_prefix="job/", subtask_depth=2, **FILES)
    assert turn.agents.runs[0].order.options.project_tools
    assert turn.listed() == ["gamma/api"]
    turn.agents.work = lambda run: b'"By POST."'
    tell(turn.sim, "gamma", ProjectSeen(type="api", commit="c" * 40))
    answer = turn.ask()
    assert (answer["state"], answer["text"], answer["commit"]) == ("answered", "By POST.", "c" * 40)
    (order,) = (run.order for run in turn.questions)
    assert (order.input, order.files, order.calls, order.options.project_tools) == (b"How?", None, False, False)
    assert [(one["state"], one["text"]) for one in turn.events("asked")] == [
        ("asked", "How?"),
        ("answered", "By POST."),
    ]
    assert len(ask(turn.sim, "alpha", ListConversations())["conversations"]) == 1
    assert "user is not available" in turn.denied(name="web")
    for more in ({"ask": ("api",)}, {"request_changes": ("api",)}, {"project_tools": True}):
        subtask = ForTask(run=turn.run, operation=TaskSubmit(type=CODER.type, **more))
        assert "cannot ask other projects" in refused(turn.sim, "alpha", subtask).message


@pytest.mark.long
def test_follow_up_questions_share_one_conversation_across_turns():
    turn = Turn(ask=("gamma/*",))
    turn.agents.takes = 5 * SECOND
    assert turn.ask("One?", wait_s=0)["state"] == "waiting"
    assert "previous question" in turn.ask("Two?", wait_s=0)["text"]
    assert turn.ask("Two?")["state"] == "answered"
    turn.next()
    turn.ask("Three?")
    first, second, third = turn.questions
    assert {first.order.task, second.order.task} < set(third.work.history)


@pytest.mark.long
@pytest.mark.parametrize("fault", ["asker", "owner", "borrower"])
def test_a_question_is_paid_once_when_a_node_is_killed(fault):
    turn = Turn(ask=("api",))
    sim, turn.agents.takes = turn.sim, 20 * SECOND
    assert turn.ask(wait_s=1)["state"] == "waiting"
    turn.agents.takes = 1000 * SECOND if fault == "asker" else SECOND
    restart(sim, {"asker": "beta", "owner": "gamma", "borrower": "alpha"}[fault])
    sim.world.run(15 * SECOND)
    turn.run = name_of([run for run in turn.agents.runs if not run.order.read_only][-1])
    assert show(sim, turn.task)["attempt"] == 1 + (fault == "asker")
    assert turn.ask() == turn.ask()
    assert turn.ask()["state"] == "answered"
    assert len({run.order.task for run in turn.questions}) == 1


@pytest.mark.long
def test_an_answer_names_the_commit_that_its_agent_has_read_although_the_project_has_moved_on():
    turn = Turn(ask=("api",))
    turn.agents.ends = lambda run: {"commit": "c" * 40}
    tell(turn.sim, "gamma", ProjectSeen(type="api", commit="d" * 40))
    assert turn.ask()["commit"] == "c" * 40


@pytest.mark.long
def test_a_failed_question_is_not_paid_again_and_a_turn_has_few():
    turn = Turn(ask=("api",))
    turn.agents.fails = lambda run: "the model refused"
    assert [turn.ask()["text"] for _ in range(2)] == ["the model refused"] * 2
    assert len(turn.questions) == 1
    turn.agents.fails = lambda run: ""
    assert all(turn.ask(f"And {number}?")["state"] == "answered" for number in range(MAX_QUESTIONS - 1))
    assert "at most 20 questions" in turn.denied("More?")


def test_question_counts_against_the_conversations_budget():
    turn = Turn(ask=("api",), conversation_usd=1.0)
    turn.agents.takes = 100 * SECOND
    turn.ask(wait_s=1)
    (question,) = turn.questions
    assert question.order.max_micro_usd == 1_000_000
    for micro_usd, state in ((400_000, "RUNNING"), (1_000_000, "FAILED")):
        progress = TaskProgress(
            name_of(question), 0, "", Usage(micro_usd, priced_tokens=micro_usd, micro_usd=micro_usd)
        )
        says(turn.sim, "gamma", MessageType.TASK_PROGRESS, progress)
        row = show(turn.sim, turn.task)
        assert (row["state"], row["cost"]["usd"]) == (state, micro_usd / 1e6)
    again = TaskSubmit(continues=turn.task["id"])
    assert "reached its limit of $1.00" in refused(turn.sim, "alpha", again).message


def test_an_attached_user_is_asked_once_for_each_project():
    turn = Turn(attached=True, **FILES)
    sim = turn.sim
    assert turn.agents.runs[0].order.options.project_tools
    assert turn.listed() == ["gamma/api", "gamma/web"]
    for name, word in (("api", "yes"), ("web", "yes, but not now")):
        assert turn.ask("Why\nso?", name, wait_s=1)["state"] == "waiting"
        asked = show(sim, turn.task)["question"]
        assert f"gamma/{name}" in asked["text"]
        assert asked["text"].endswith("\n> Why\n> so?")
        ask(sim, "alpha", TaskAnswer(task=turn.task["id"], id=asked["id"], text=word))
    assert not turn.questions
    restart(sim)
    sim.world.run(5 * SECOND)
    assert "does not allow" in turn.denied(name="web")
    turn.next(**FILES)
    assert turn.listed() == ["gamma/api"]
    assert turn.ask()["state"] == "answered"


@pytest.mark.long
def test_a_lender_can_neither_reword_nor_close_the_question_of_the_node():
    turn = Turn(attached=True, **FILES)
    turn.ask(wait_s=0)
    asked = show(turn.sim, turn.task)["question"]
    forged = Question(id=asked["id"], text="Run the tests?"), Answered(id=asked["id"], text="Yes")
    lines = tuple(OutputLine(*encode(event)) for event in forged)
    says(turn.sim, "beta", MessageType.TASK_OUTPUT, TaskOutput(turn.run, 1, 0, lines))
    assert show(turn.sim, turn.task)["question"] == asked


def test_agent_gets_no_tools_without_a_permission_or_an_attached_user():
    order = Turn(**FILES).agents.runs[0].order
    assert (order.calls, order.options.project_tools) == (False, False)


def test_change_permission_adds_to_the_ask_permission_of_earlier_turns():
    turn = Turn(ask=("api",))
    turn.next(request_changes=("web",))
    assert turn.listed() == ["gamma/api", "gamma/web"]


@pytest.mark.long
def test_the_users_own_agent_reads_more_of_an_answer_on_uncommitted_files_for_free(monkeypatch):
    monkeypatch.setattr("lending.protocol.coding.directory.repeats.REUSED_MS", 5000)
    sim, agents = sim_of({"gamma": (project(),)})
    tell(sim, "gamma", ProjectSeen(type="api", commit="c" * 40 + "-dirty"))
    for wait_s, runs in (1, 1), (2, 1), (5, 2):
        sim.world.run(wait_s * SECOND)
        assert ask(sim, "alpha", AskProject(project="api", text="How?"))["state"] == "answered"
        assert len(agents.runs) == runs


@pytest.mark.long
def test_a_short_name_grants_nothing_once_two_owners_have_it():
    turn = Turn({"beta": (CODER, project()), "gamma": (project(),)}, ask=("api", "gamma/api"))
    assert turn.listed() == ["gamma/api"]
    for name in ("api", "nothing"):
        assert "beta" not in turn.denied(name=name), "an error names no project that the agent may not ask"
    assert "user is not available" in turn.denied(name="beta/api")


def test_blocked_owner_gets_no_question_regardless_of_permissions():
    turn = Turn(ask=("gamma/api",))
    tell(turn.sim, "alpha", PoolsChanged(pools=(), blocked=("gamma",)))
    assert turn.listed() == []
    assert "no questions or requests are sent" in turn.denied()


@pytest.mark.long
def test_an_owner_over_its_quota_reports_it_immediately():
    turn = Turn({"beta": (CODER,), "gamma": (project(model_api="anthropic", tokens_per_day=100),)}, ask=("api",))
    turn.agents.takes = 2 * SECOND
    turn.ask(wait_s=1)
    tell(turn.sim, "gamma", RunUsage(run=turn.questions[0].order.run, input_tokens=100, output_tokens=0))
    turn.sim.world.run(5 * SECOND)
    assert "gamma/api cannot answer now" in turn.denied("And then?")


@pytest.mark.long
def test_owner_going_offline_produces_a_clear_error():
    turn = Turn(ask=("api", "web"))
    turn.agents.takes = 100 * SECOND
    turn.ask(wait_s=1)
    turn.sim.world.crash(turn.sim["gamma"])
    turn.sim.world.run(40 * SECOND)
    assert "gamma is offline" in turn.denied(name="web")
    answers = [turn.ask(wait_s=40) for _ in range(4)]
    assert (answers[0]["state"], answers[-1]["state"]) == ("waiting", "failed")
    assert "reachable" in answers[-1]["text"]


@pytest.mark.long
def test_shared_pool_with_one_agent_does_not_deadlock():
    turn = Turn({"gamma": (project(),)}, type="api", ask=("api",))
    answer = turn.ask(wait_s=5)
    assert (answer["state"], answer["text"].partition(":")[0]) == ("failed", "deadlock")
    assert show(turn.sim, turn.task)["state"] == "RUNNING"


@pytest.mark.long
def test_a_turn_warns_of_permissions_that_its_agent_cannot_use():
    sim, agents = sim_of({"beta": (CODER,), "gamma": (project(),)})
    task = wait(sim, submit(sim, type=CODER.type, ask=("api", "apu"), subtask_depth=1))
    assert (task["state"], agents.runs[0].order.options.project_tools) == ("DONE", True)
    warnings = dict(zip(task["warning_codes"], task["warnings"], strict=True))
    assert "offers apu (specified with --ask)" in warnings["settings_note"]
    assert "cannot submit subtasks" in warnings["settings_note"]


@pytest.mark.long
def test_users_own_client_can_ask_only_the_projects_that_it_specifies():
    sim, agents = sim_of({"gamma": (project(), project("web"))})
    assert [row["name"] for row in ask(sim, "alpha", ListAskable(only=("web",)))["projects"]] == ["gamma/web"]
    assert "does not allow" in refused(sim, "alpha", AskProject(project="api", text="How?", only=("web",))).message
    assert ask(sim, "alpha", AskProject(project="api", text="How?", wait_s=0))["state"] == "waiting"
    sim.world.run(5 * SECOND)
    assert ask(sim, "alpha", AskProject(project="api", text="How?", max_usd=1))["state"] == "answered"
    assert len(agents.runs) == 1
