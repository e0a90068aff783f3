"""Six applications of sessions and messages on a real fleet, while its leader or their lender is killed.

Each scenario is a generator that yields where the fault is injected, so that one fault interrupts all six. Their
agents are in tests/support/chat_agents.py.
"""

from __future__ import annotations

import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import pytest

import zenmesh
from tests.support.documents import ROOT
from zenmesh.testing import Federation

pytestmark = pytest.mark.processes

PATIENCE_S, WEEK_S = 60, 7 * 86400
AGENTS = "chat", "writer", "timer", "ticket", "desk", "approval", "job"


@dataclass
class Fleet:
    mesh: Federation
    machines: list[zenmesh.Client]  # the first one is never killed
    staff: zenmesh.Client  # receives the agents' questions
    directory: Path
    prefix: str  # of this test's sessions and keys

    @property
    def node(self) -> zenmesh.Client:
        return self.machines[0]

    def log(self, name: str) -> list[str]:
        return (self.directory / name).read_text().splitlines()


def six_messages_arrive_at_once(fleet: Fleet):
    def submit(machine: zenmesh.Client, message: str) -> zenmesh.Task:
        return machine.submit("chat", message, session=fleet.prefix, key=f"{fleet.prefix}/{message}")

    with ThreadPoolExecutor(6) as threads:
        ids = [task.id for task in threads.map(submit, fleet.machines * 2, "abcdef")]
    yield
    turns = [submit(fleet.node, message) for message in "abcdef"]  # the browsers repeat their requests
    assert [turn.id for turn in turns] == ids
    histories = [turn.result(PATIENCE_S) for turn in turns]
    assert [history[-1] for history in histories] == list("ABCDEF")
    histories.sort(key=len)
    assert histories == [histories[-1][:count] for count in range(1, 7)]


def a_new_message_interrupts_a_reply(fleet: Fleet):
    first = fleet.node.submit("writer", "novel", session=fleet.prefix)
    assert next(first.stream(PATIENCE_S)) == "typing"
    yield
    second = fleet.node.submit("writer", "haiku", session=fleet.prefix, if_busy="cancel")
    assert second.result(PATIENCE_S) == ["haiku"]
    assert fleet.log("drafts") == ["draft novel", "discard novel", "draft haiku"]
    with pytest.raises(zenmesh.TaskCancelled) as cancelled:
        first.result(PATIENCE_S)
    assert cancelled.value.error_code == "superseded"


def a_message_shortens_a_timer(fleet: Fleet):
    timer = fleet.node.submit("timer", WEEK_S)
    timer.send("shorten", 3600, key="first")
    fleet.mesh.wait_for(lambda: timer.messages()[0]["state"] == "received", PATIENCE_S)
    yield
    timer.send("shorten", 0.2, key="second")
    timer.send("shorten", 3600, key="first")  # a late repetition does not extend it again
    assert timer.result(PATIENCE_S) == 0.2


def a_reply_arrives_early_or_never(fleet: Fleet):
    answered, ignored = fleet.node.submit("ticket", "alice"), fleet.node.submit("ticket", "bob")
    answered.send("reply", "thanks")  # the agent is still writing its email
    yield
    assert (answered.result(PATIENCE_S), ignored.result(PATIENCE_S)) == ("thanks", "escalated")
    assert fleet.log("escalations") == ["bob"]
    with pytest.raises(zenmesh.Rejected) as late:
        ignored.send("reply", "sorry")
    assert late.value.error_code == "task_ended"


def a_chat_continues_while_an_approval_waits(fleet: Fleet):
    def say(message: str) -> list[str]:
        return fleet.node.submit("desk", message, session=fleet.prefix, subtask_depth=2).result(PATIENCE_S)

    assert say("refund") == ["refund"]
    question = fleet.staff.wait_for_question(PATIENCE_S)
    assert [one["id"] for one in fleet.staff.questions()] == [question["id"]]
    assert say("hello?") == ["refund", "hello?"]
    yield
    assert say("any news?") == ["refund", "hello?", "any news?"]
    fleet.staff.task(question["task"]).answer(question["id"], value=True).result(PATIENCE_S)
    assert say("thanks") == ["refund", "hello?", "any news?", "approved", "thanks"]


def each_tenant_runs_one_job_at_a_time(fleet: Fleet):
    jobs = [
        fleet.node.submit("job", f"{tenant}/{number}", session=f"{fleet.prefix}/{tenant}")
        for number in (1, 2, 3)
        for tenant in ("acme", "zeta")
    ]
    assert [next(job.stream(PATIENCE_S)) for job in jobs[:2]] == ["started", "started"]
    yield
    for job in jobs:
        job.result(PATIENCE_S)
    in_order = ["start 1", "end 1", "start 2", "end 2", "start 3", "end 3"]
    assert (fleet.log("acme"), fleet.log("zeta")) == (in_order, in_order)


SCENARIOS = (
    six_messages_arrive_at_once,
    a_new_message_interrupts_a_reply,
    a_message_shortens_a_timer,
    a_reply_arrives_early_or_never,
    a_chat_continues_while_an_approval_waits,
    each_tenant_runs_one_job_at_a_time,
)


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("effects")


@pytest.fixture(scope="module")
def mesh(directory: Path, tmp_path_factory: pytest.TempPathFactory):
    project = tmp_path_factory.mktemp("project")
    shutil.copy(ROOT / "tests" / "support" / "chat_agents.py", project)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("CHAT_DIRECTORY", str(directory))
        patch.syspath_prepend(project)
        patch.chdir(project)
        with Federation("a", "b", "c") as federation:
            yield federation


def lend_agents(node: zenmesh.Client, stack: ExitStack, *, hosted: bool) -> None:
    for name in AGENTS:
        node.lend(name, f"chat_agents:{name}", env="CHAT_DIRECTORY", hosted=hosted)
        stack.callback(node.stop_lending, name)


@pytest.mark.parametrize(
    ("kind", "victim"),
    [
        ("lent", "leader"),
        ("lent", "lender"),
        pytest.param(
            "hosted",
            "leader",
            marks=pytest.mark.covered_by(
                "tests/processes/workers/test_chat_scenarios.py::test_six_scenarios",
                "tests/unit/lending/protocol/hosted/test_hosted_once.py"
                "::test_a_shared_task_runs_once_across_a_failover",
                "tests/unit/lending/protocol/hosted/test_hosted_sessions.py"
                "::test_turns_run_in_order_at_one_owner_and_callers_do_not_share_state",
                "tests/unit/lending/protocol/hosted/test_hosted_messages.py"
                "::test_messages_arrive_once_and_in_order_across_a_partition_and_restarts",
            ),
        ),
        ("hosted", "lender"),
        *(pytest.param(kind, "nobody", marks=pytest.mark.soak) for kind in ("lent", "hosted")),
    ],
)
def test_six_scenarios(mesh: Federation, directory: Path, kind: str, victim: str) -> None:
    for file in directory.iterdir():
        file.unlink()
    (directory / "hold").touch()
    list(mesh["a"].tasks(shared=True))  # the first use elects a leader
    leader = mesh.wait_for(lambda: mesh["a"].status()["shared_tasks"]["leader"])
    spare, lender = (name for name in "abc" if name != leader)
    with ExitStack() as stack:
        lend_agents(mesh[lender], stack, hosted=kind == "hosted")
        homes = (mesh.directory / name for name in (spare, lender, leader))
        machines = [stack.enter_context(zenmesh.connect(home, shared=True)) for home in homes]
        staff = mesh[lender] if kind == "hosted" else machines[0]
        fleet = Fleet(mesh, machines, staff, directory, f"{kind}-{victim}")
        scenarios = [scenario(fleet) for scenario in SCENARIOS]
        for scenario in scenarios:
            next(scenario)

        if victim == "leader":
            stack.enter_context(mesh.kill(leader))
        elif victim == "lender" and kind == "hosted":
            mesh.kill(lender).undo()  # hosted tasks never move
        elif victim == "lender":
            lend_agents(mesh[spare], stack, hosted=False)
            stack.enter_context(mesh.kill(lender))
        (directory / "hold").unlink()
        for scenario in scenarios:
            next(scenario, None)
