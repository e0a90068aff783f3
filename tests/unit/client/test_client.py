"""The client against scripted answers: lost answers, full nodes, cancellation, and where it looks for a node."""

from __future__ import annotations

import inspect
import itertools
import json
import subprocess
import sys
import threading
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
import trio

import lending.protocol.application  # noqa: F401  registers the operations of lending
import zenmesh
from bootstrap.daemon.pools import CALL_SERVER
from bootstrap.home.socket_path import prepare_socket, release_socket, socket_directory
from lending.agents.calls import TaskSocket
from lending.protocol.effects.agent_io import AnswerCall
from mesh.api import routes
from mesh.api.server import Limits
from mesh.protocol.commands import Failure, FailureKind, Success
from tests.support.fakecontrol import FakeControl, serving, serving_in_thread
from tests.support.outcomes import raises
from zenmesh.client.async_client import in_thread
from zenmesh.client.batch import AHEAD, GROUP
from zenmesh.client.session import Session, session_of
from zenmesh.client.transport import TaskSocketTransport
from zenmesh.common.waiting import caller_deadline
from zenmesh.errors import code_of


class Scripted:
    """A transport that checks each request as a node does, and lets a function answer."""

    def __init__(self, answer: Callable[[str, dict[str, Any]], Any]) -> None:
        self._answer = answer

    def request(self, method: str, target: str, body: bytes = b"") -> tuple[int, bytes]:
        name = target.removeprefix(routes.PREFIX)
        routes.parse(name, body)
        assert len(body) <= Limits().body_bytes
        outcome = self._answer(name, json.loads(body))
        status, answer = routes.answer(outcome if isinstance(outcome, Failure) else Success(result=outcome))
        return status, json.dumps(answer).encode()

    def close(self) -> None:
        pass


class EchoNode:
    """A fake node that echoes inputs, ends the newest tasks first, and holds at most `room` unfetched results."""

    def __init__(self, room: int) -> None:
        self.room = room
        self.held: dict[str, object] = {}
        self.ids = (f"{number:032x}" for number in itertools.count())

    def __call__(self, name: str, fields: dict[str, Any]) -> Any:
        if name == "task/wait-many":
            return {
                "tasks": [{"id": one, "state": "DONE", "result": self.held.pop(one)} for one in fields["tasks"][-7:]]
            }
        if len(self.held) + len(fields["items"]) > self.room:
            return Failure(kind=FailureKind.REJECTED, message="full", retry_after_s=3600)
        new = {next(self.ids): item["input"] for item in fields["items"]}
        self.held |= new
        return {"tasks": [{"id": one, "warnings": []} for one in new]}


@pytest.mark.matrix
@pytest.mark.parametrize("inputs", [list(range(450)), [["x" * 400_000]] * 5, []], ids=["many", "large", "none"])
def test_map_keeps_its_order_and_frees_space_by_fetching_results(inputs: list[object]) -> None:
    assert list(zenmesh.Client(Scripted(EchoNode(room=150))).map("echo", inputs, timeout=60)) == inputs


def test_a_map_reads_a_bounded_number_of_inputs_ahead() -> None:
    endless = itertools.count()
    assert next(zenmesh.Client(Scripted(EchoNode(room=10**6))).map("echo", endless, key="k")) == 0
    assert next(endless) <= AHEAD + GROUP + 1


def test_a_submission_whose_answer_was_lost_is_repeated_with_its_key() -> None:
    keys = []

    def answer(name: str, fields: dict[str, Any]) -> Any:
        keys.append(fields["key"])
        if len(keys) == 2:
            raise zenmesh.NotRunning("killed")
        return {"id": "0a"}

    node = zenmesh.Client(Scripted(answer))
    node.submit("echo")
    node.submit("echo")
    assert keys[0] != keys[1] == keys[2]


def test_a_move_is_followed_to_its_end() -> None:
    answers = {"migrate": {"id": "0a", "state": "MOVING"}, "migrations": {"migrations": [{"state": "DONE"}]}}
    assert zenmesh.Client(Scripted(lambda name, _: answers[name])).migrate("a-1", to="beta")["state"] == "DONE"


def test_a_drain_waits_for_conversations_that_move() -> None:
    states = iter({"draining": True, "working": 0, "moving": moving} for moving in (2, 1, 0))
    assert zenmesh.Client(Scripted(lambda *_: next(states))).drain(wait=True)["moving"] == 0


def test_a_conversation_without_its_files_sends_only_a_repository_that_is_named(tmp_path: Path, caplog) -> None:
    """Its excludes are known only by those files."""
    turn = {"id": "0a" * 16, "type": "coder", "state": "DONE", "repo": True, "sent_files": None}
    answers = {"conversation/show": {"id": turn["id"], "turns": [turn]}, "task/show": turn}
    node = zenmesh.Client(Scripted(lambda name, _: answers[name]))
    with pytest.raises(zenmesh.UsageError, match="start a new conversation"):
        node.submit(text="more", continues="0a0a")
    with pytest.raises(zenmesh.ZenmeshError, match="git repository"):
        node.submit(text="more", continues="0a0a", repo=tmp_path)
    assert "or exclude patterns" in caplog.text


def test_an_open_proposal_is_waited_for() -> None:
    answers = iter([*[Failure(kind=FailureKind.NO_QUORUM, message="open")] * 2, {"status": "APPROVED"}])
    node = zenmesh.Client(Scripted(lambda *_: next(answers)))
    with pytest.raises(zenmesh.WaitTimeout):
        node.decision("0a", timeout=0)
    assert node.decision("0a")["status"] == "APPROVED"


@pytest.mark.parametrize("kind", FailureKind)
def test_each_failure_has_its_own_exception_class(kind: FailureKind) -> None:
    node = zenmesh.Client(Scripted(lambda *_: Failure(kind=kind, message="no", retry_after_s=2.5)), reconnect_s=0)
    with pytest.raises(zenmesh.ZenmeshError, match="no") as raised:
        node.memory.get("key")
    assert (code_of(raised.value), raised.value.retry_after_s) == (kind, 2.5)


@pytest.mark.parametrize("value", [float("nan"), object, "\ud800"], ids=ascii)
def test_non_json_value_is_a_usage_error(value: object, tmp_path: Path) -> None:
    with pytest.raises(zenmesh.UsageError):
        zenmesh.connect(tmp_path).submit("echo", value)


def test_a_misspelled_limit_is_not_ignored(tmp_path: Path) -> None:
    with pytest.raises(TypeError, match="max_token"):
        zenmesh.connect(tmp_path).submit("echo", max_token=5)


def test_client_waits_only_for_a_node_that_has_answered_before(tmp_path: Path) -> None:
    warnings: list[str] = []
    node = zenmesh.connect(tmp_path, reconnect_s=0.01, on_warning=warnings.append)
    for waited in (0, 1):
        with pytest.raises(zenmesh.NotRunning, match="zenmesh up") as raised:
            node.status()
        assert len(warnings) == waited
        assert sum("reconnect_s=" in note for note in getattr(raised.value, "__notes__", ())) == waited
        with serving_in_thread(FakeControl(), tmp_path / "control.sock"):
            node.status()


def restarting(*answers: Any) -> zenmesh.Client:
    """Return a client whose node stops during the first long poll, and otherwise gives these answers in order."""
    remaining, stops = iter(answers), [zenmesh.NotRunning("stopped")]

    def answer(_: str, fields: dict[str, Any]) -> Any:
        if fields.get("wait_s", 0) >= 1 and stops:
            raise stops.pop()
        return next(remaining)

    return zenmesh.Client(Scripted(answer))


def test_a_new_client_waits_for_decisions_across_a_restart() -> None:
    decided = {"status": "APPROVED"}
    pages = {"decisions": [], "next": 0}, {"decisions": [decided], "next": 1}
    assert next(restarting(*pages).follow_decisions()) == decided
    assert restarting(Failure(kind=FailureKind.NO_QUORUM, message="open"), decided).decision("0a") == decided


def test_tasks_are_awaited_across_a_switch_of_federations_but_decisions_are_not() -> None:
    joining = Failure(kind=FailureKind.NOT_MEMBER, message="requesting to join")
    running, done = ({"id": "0a", "state": state} for state in ("RUNNING", "DONE"))
    task = restarting(running, joining, done).task("0a")
    task.wait()
    assert task.info["state"] == "DONE"
    with pytest.raises(zenmesh.NotMember):
        next(restarting({"decisions": [], "next": 9}, joining).follow_decisions())
    with pytest.raises(zenmesh.NotMember):
        restarting(joining).task("0a")


def test_the_socket_of_a_long_home_is_found_while_it_is_private(tmp_path: Path) -> None:
    home = tmp_path / ("long" * 30)
    home.mkdir()
    path = prepare_socket(home, socket_directory(home))
    with serving_in_thread(FakeControl(), path):
        path.parent.chmod(0o777)
        with pytest.raises(zenmesh.NotRunning, match="private"):
            zenmesh.connect(home).status()
        path.parent.chmod(0o700)
        assert zenmesh.connect(home).status()["lifecycle"] == "OPERATIONAL"
    release_socket(home)


def test_an_agent_never_falls_back_to_its_lenders_home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ZENMESH_HOME", str(tmp_path))
    monkeypatch.setenv("ZENMESH_SOCKET", str(tmp_path / "task.sock"))
    with (
        serving_in_thread(FakeControl(), tmp_path / "control.sock"),
        pytest.raises(zenmesh.UsageError, match=r"--memory-prefix.*memory_prefix="),
    ):
        zenmesh.connect().status()


async def test_a_task_call_waits_for_the_borrower_unless_it_has_a_timeout(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("zenmesh.client.transport._BORROWER_S", 0.01)
    calls, values = [], []
    lender = TaskSocket("run", CALL_SERVER, calls.append)
    lender.open(path := tmp_path / "task.sock")
    node = zenmesh.AsyncClient(TaskSocketTransport(lambda: path, 0.01))

    async def increment():
        values.append(await node.memory.incr("job/lines"))
        nursery.cancel_scope.cancel()

    with closing(lender):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(lender.serve)
            nursery.start_soon(increment)
            while not calls:
                await trio.lowlevel.checkpoint()
            with pytest.raises(zenmesh.WaitTimeout):
                await anext(node.map("count", ["a b"], timeout=0.1))
            lender.answer(AnswerCall(run="run", call=calls[0].call, result=b'{"value": 7}'))
    assert values == [7]


def test_a_timeout_covers_every_request_of_a_watch_or_an_event_stream() -> None:
    def answer(name: str, fields: dict[str, Any]) -> Any:
        if name == "task/show":
            return {"id": fields["task"], "state": "RUNNING"}
        assert not caller_deadline.get().left_s, f"{name} would wait for an offline borrower"
        if name == "memory/watch":
            return Failure(kind=FailureKind.USAGE, message="unsupported")
        if name == "shared/get":
            return Failure(kind=FailureKind.FAILED, message="missing")
        return {"keys": {}} if name == "shared/list" else Failure(kind=FailureKind.BUSY, message="busy")

    node = zenmesh.Client(Scripted(answer))
    watch, task = node.memory.watch, node.task("a" * 32)
    for stream in watch("job/a", timeout=0), watch(prefix="job/", timeout=0), task.typed_events(0):
        with pytest.raises(zenmesh.WaitTimeout):
            next(stream)


@pytest.mark.parametrize("method", ["output", "result", "events", "typed_events"])
def test_a_timeout_covers_the_requests_after_a_task_has_finished(method: str) -> None:
    running, done = {"id": "0a", "state": "RUNNING"}, {"id": "0a", "state": "DONE", "output_files": "0b"}

    def answer(name: str, _: dict[str, Any]) -> Any:
        if name == "task/show":
            return running if "events" in method else done
        assert not caller_deadline.get().left_s, f"{name} would wait for an offline borrower"
        if name == "task/events":
            return {"task": done, "events": [], "next": 0, "ended": True}
        return Failure(kind=FailureKind.BUSY, message="busy")

    task = zenmesh.Client(Scripted(answer), reconnect_s=float("inf")).task("0a")
    with pytest.raises(zenmesh.WaitTimeout):
        list(getattr(task, method)(timeout=0))


@pytest.mark.parametrize("method", ["wait_for_question", "stream"])
def test_a_timeout_covers_the_requests_for_a_tasks_state(method: str) -> None:
    def answer(name: str, _: dict[str, Any]) -> Any:
        if name == "task/stream":
            return {"items": [], "ended": True, "state": "FAILED"}
        assert not caller_deadline.get().left_s, f"{name} would wait for an offline node"
        return Failure(kind=FailureKind.BUSY, message="busy")

    running = {"id": "0a", "state": "RUNNING", "revision": 1}
    task = zenmesh.Task(session_of(zenmesh.Client(Scripted(answer), reconnect_s=float("inf"))), running)
    with pytest.raises(zenmesh.WaitTimeout):
        list(getattr(task, method)(timeout=0))


@pytest.mark.parametrize("method", ["output", "result", "map"])
def test_a_timeout_covers_the_download_of_a_large_output(method: str) -> None:
    done = {"id": "0a", "state": "DONE", "output_files": "0b" * 32, "warnings": []}

    class StopsBeforeTheDownload(Scripted):
        def request(self, method: str, target: str, body: bytes = b"") -> tuple[int, bytes]:
            if target.startswith("/v1/files/"):
                raise zenmesh.NotRunning("stopped")
            return super().request(method, target, body)

    node = zenmesh.Client(StopsBeforeTheDownload(lambda *_: {**done, "tasks": [done]}), reconnect_s=float("inf"))
    with pytest.raises(zenmesh.WaitTimeout):
        next(node.map("echo", [1], timeout=0)) if method == "map" else getattr(node.task("0a"), method)(timeout=0)


@pytest.mark.parametrize(
    ("before", "after", "cancelled"),
    [("RUNNING", "CANCELLED", True), ("RUNNING", "DONE", False), ("CANCELLED", "CANCELLED", False)],
)
def test_a_subtask_is_reported_as_cancelled_if_only_the_repeated_call_is_rejected(before, after, cancelled) -> None:
    class TaskSocketScripted(Scripted, TaskSocketTransport):
        pass

    def answer(name: str, _: dict[str, Any]) -> Any:
        if name == "task/show":
            return {"id": "0a", "state": states[-1]}
        states.append(after)
        return Failure(kind=FailureKind.REJECTED, message="task 0a has already ended")

    states = ["RUNNING"]
    subtask = zenmesh.Client(TaskSocketScripted(answer)).task("0a")
    states.append(before)
    assert subtask.cancel() is cancelled


def test_a_watch_fetches_omitted_values_in_pages() -> None:
    values, asked = {f"key/{number}": number for number in range(12)}, []

    def answer(name: str, fields: dict[str, Any]) -> Any:
        asked.append(name)
        keys = fields.get("keys", list(values))
        page = {key: values[key] for key in keys[:4]}
        return {"values": page, "omitted": keys[4:], "removed": [], "complete": True, "cursor": "1"}

    assert dict(itertools.islice(zenmesh.Client(Scripted(answer)).memory.watch(prefix="key/"), 12)) == values
    assert len(asked) == 3


async def test_callers_beyond_the_limit_of_connections_wait_their_turn(tmp_path: Path) -> None:
    control, node = FakeControl(), zenmesh.AsyncClient(tmp_path)
    async with serving(control, tmp_path / "control.sock", limits=Limits(connections=3)), trio.open_nursery() as all_:
        for number in range(30):
            all_.start_soon(node.memory.put, "key", number)
    assert sorted(int(put.value) for put in control.asked) == list(range(30))


async def test_a_cancelled_wait_frees_its_thread() -> None:
    page = {"values": {"key": 1}, "removed": [], "omitted": [], "complete": True, "cursor": "1"}
    node, ended = zenmesh.Client(Scripted(lambda *_: page)), threading.Event()

    def watch() -> None:
        try:
            for _ in node.memory.watch("key"):
                trio.from_thread.run_sync(scope.cancel)
        finally:
            ended.set()

    with trio.CancelScope() as scope:
        await in_thread(watch)
    assert ended.wait(30)


@pytest.mark.parametrize("name", ["Client", "Task", "Memory"])
def test_every_method_can_be_awaited(name: str) -> None:
    for method, function in inspect.getmembers(getattr(zenmesh, name), inspect.isfunction):
        if not method.startswith("_"):
            counterpart = getattr(getattr(zenmesh, f"Async{name}"), method)
            iterates = inspect.isgeneratorfunction(function) or method == "stream"
            assert inspect.iscoroutinefunction(counterpart) != iterates


@pytest.mark.long
def test_the_client_needs_only_the_standard_library() -> None:
    """Without dependencies, the client imports quickly, and an agent can use it with any Python."""
    root = Path(zenmesh.__file__).parents[1]
    subprocess.run([sys.executable, "-S", "-c", "import zenmesh; zenmesh.connect('.')"], cwd=root, check=True)


class OldNode:
    """A transport to a node that knows no operation."""

    def request(self, method: str, target: str, body: bytes = b"") -> tuple[int, bytes]:
        failure = Failure(kind=FailureKind.USAGE, message=routes.no_operation("x"))
        return 404, json.dumps(routes.answer(failure)[1]).encode()


def test_operation_missing_from_the_running_node_prompts_a_restart() -> None:
    session = Session(OldNode(), 0, print, None)
    with raises(zenmesh.UsageError, error_code="node_too_old"):
        session.call("federation/agents")
    with pytest.raises(zenmesh.UsageError, match="no operation"):
        session.call("misspelled")
