"""How the client and the control API select shared tasks."""

from __future__ import annotations

import json
from contextlib import nullcontext

import pytest

import lending.protocol.application  # noqa: F401  registers the operations of lending
import zenmesh
from lending.protocol.commands.task_commands import TaskList, TaskShow, TaskSubmit
from mesh.api import routes
from mesh.api.server import Api, Limits
from mesh.protocol.commands import Failure, FailureKind, Success
from mesh.protocol.parsing import Shared, encode
from tests.support.fakecontrol import FakeControl
from zenmesh.codes import Code, Coded

ROW = {"id": "ab", "state": "QUEUED", "warnings": []}
UNAVAILABLE = Failure(kind=FailureKind.NO_QUORUM, message=Coded(Code.SHARED_UNAVAILABLE, "no majority"))
UNKNOWN = Failure(kind=FailureKind.USAGE, message=Coded(Code.UNKNOWN_TASK, "not found"))
TOO_OLD = Failure(kind=FailureKind.USAGE, message=Coded(Code.NODE_TOO_OLD, "too old"))


class Node:
    """A transport that records the requests, and gives the outcomes in turn. The last one is repeated."""

    def __init__(self, *outcomes):
        self.outcomes, self.asked = list(outcomes), []

    def request(self, method, target, body=b""):
        self.asked.append(routes.parse(target.removeprefix(routes.PREFIX), body))
        outcome = self.outcomes.pop(0) if self.outcomes[1:] else self.outcomes[0]
        status, answer = routes.answer(outcome if isinstance(outcome, Failure) else Success(result=outcome))
        return status, json.dumps(answer).encode()


def test_the_default_applies_unless_a_call_overrides_it_or_names_a_task():
    node = Node({**ROW, "tasks": [], "next": None})
    client = zenmesh.connect(node, shared=True)
    client.submit("a"), list(client.tasks()), client.submit("a", shared=False), client.task("ab"), client.status()
    assert [isinstance(one, Shared) for one in node.asked] == [True, True, False, False, False]


@pytest.mark.parametrize("shared", [False, True])
def test_a_wait_asks_the_fleet_directly_for_a_shared_task(shared):
    node = Node({**ROW, "shared": shared}, {**ROW, "state": "DONE", "result": 3})
    assert zenmesh.connect(node).task("ab").result() == 3
    assert [isinstance(one, Shared) for one in node.asked] == [False, shared]


def test_a_wait_outlasts_a_lost_majority_but_a_submission_reports_it():
    client = zenmesh.connect(Node(ROW, UNAVAILABLE, {**ROW, "state": "DONE", "result": 3}, UNAVAILABLE))
    assert client.submit("a", shared=True).result() == 3
    with pytest.raises(zenmesh.NoQuorum):
        client.submit("a", shared=True)


def test_a_submission_is_repeated_for_as_long_as_its_files_are_arriving():
    arriving = Failure(kind=FailureKind.BUSY, message=Coded(Code.FETCHING_FILES, "not yet"), retry_after_s=0.0)
    assert zenmesh.connect(Node(arriving, arriving, ROW), reconnect_s=0).submit("a", shared=True).id == "ab"


def test_only_a_wait_is_repeated_while_a_queen_waits_for_its_backup():
    held = Failure(kind=FailureKind.NO_QUORUM, message=Coded(Code.BACKUP_NOT_READY, "it may still take effect"))
    client = zenmesh.connect(Node(ROW, held, {**ROW, "state": "DONE", "result": 3}, held, ROW))
    assert client.submit("a").result() == 3
    with pytest.raises(zenmesh.NoQuorum):
        client.submit("a")


def test_a_message_has_four_items_and_an_id():
    item = {"kind": "message", "topic": "t", "value": 1, "swarm": "a", "cursor": "c"}
    messages = zenmesh.connect(Node({"items": [{**item, "id": "m1"}], "start": "", "cursor": "c"})).subscribe()
    first = next(messages)
    assert (first, first.id) == (("t", 1, "a", "c"), "m1")


@pytest.mark.parametrize(
    ("name", "body"),
    [
        ("task/submit", b'{"type":"a","priority":"high","swarms":["b"],"input":[1.10],"rerun":false}'),
        ("task/submit", b'{"type":"a","data":"/wA="}'),
        ("task/submit-many", b'{"type":"a","items":[{"input":1,"key":"k"},{"input":{},"hints":"h"}]}'),
        ("task/answer", b'{"task":"ab","answers":{"a":["b"]},"value":null}'),
    ],
)
def test_a_forwarded_operation_has_the_body_that_the_client_sent(name, body):
    assert encode(routes.parse(name, body[:-1] + b',"shared":true}').operation) == (name, body)


def test_only_operations_on_tasks_accept_shared():
    assert routes.parse("task/list", b'{"shared": false}') == TaskList()
    for name, body in ("task/list", b'{"shared": 1}'), ("invite", b'{"shared": true}'):
        with pytest.raises(routes.BadRequest, match="shared"):
            routes.parse(name, body)


async def test_an_unknown_id_is_looked_up_in_the_fleet_but_not_for_a_submission():
    control = FakeControl({TaskShow: UNKNOWN, TaskSubmit: UNKNOWN})
    api = Api(control, Limits(), operations=True)
    assert (await api.answer("POST", "/v1/task/show", b'{"task": "ab"}')).status == 200
    assert control.asked[-1] == Shared(TaskShow(task="ab"), not_found=UNKNOWN)
    assert (await api.answer("POST", "/v1/task/submit", b'{"type": "a", "after": ["ab"]}')).status == 400


@pytest.mark.parametrize(
    ("events", "questions", "meant"),
    [
        pytest.param("question:1", 1, "1", id="the first"),
        pytest.param("question:1 answered:1 question:2", 2, "1", id="a repetition"),
        pytest.param("question:1 question:2", 2, None, id="two at once"),
        pytest.param("question:2", 2, None, id="after an earlier run's"),
    ],
)
def test_a_leader_of_the_previous_release_is_sent_the_first_questions_id(events, questions, meant):
    answered = []

    class Follower(Node):
        def request(self, method, target, body=b""):
            shown = [dict(zip(("kind", "id"), one.split(":"), strict=True)) for one in events.split()]
            result = {**ROW, "events": shown, "entries": [{"kind": "question"}] * questions, "truncated": False}
            self.outcomes = [UNKNOWN if target.endswith("conversation/show") else result]
            if target.endswith("task/answer"):
                answered.append(id_ := json.loads(body).get("id"))
                self.outcomes = [result if id_ else TOO_OLD]
            return super().request(method, target, body)

    with nullcontext() if meant else pytest.raises(zenmesh.UsageError, match="too old"):
        zenmesh.connect(Follower()).task("ab").answer(value=True)
    assert answered == ([None, meant] if meant else [None])
