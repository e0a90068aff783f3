"""Performs a scenario's user actions on real nodes, through their control sockets.

Requests run in threads, so that a slow node does not delay fault injection. The writes and tasks of each host are
sent in order.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from dataclasses import asdict, dataclass
from itertools import count
from pathlib import Path
from random import Random
from typing import Any, TypeVar

from bootstrap.home.socket_path import find_socket
from chaos.live import checks, worker
from chaos.live.cluster import POLL_S, LiveCluster
from chaos.live.submitters import NAP_S, WAIT_S
from chaos.live.swarm import ANSWER_S, Swarm
from chaos.scenarios.actions import Action, Batch, Decide, Move, Propose, Remove, Task, Vote, Write
from chaos.scenarios.roles import PATIENCE_MS
from chaos.scenarios.scenario import Scenario
from chaos.scenarios.submissions import arguments_of, request_of
from chaos.scenarios.summary import NO_AGENT, Summary
from chaos.workloads.governance import proposal_of, routine_proposal
from lending.protocol.commands.task_commands import TaskItem
from wire.errors import ZenmeshError
from zenmesh.client.client import Client
from zenmesh.client.task import ENDED
from zenmesh.client.transport import SocketTransport
from zenmesh.errors import Busy, NotRunning

START_S = 30.0  # how long a request waits for a node that is starting or paused
WAITING = 32  # the maximum number of actions that can be waiting concurrently

Request = Write | Remove | Task | Move | Propose | Vote | Decide
T = TypeVar("T")


class NoEffect(ZenmeshError):
    """Raised when an action cannot be performed. The message gives the reason."""


@dataclass(frozen=True, slots=True)
class _Submitted:
    action: Task
    id: str
    input: Any


class Users:
    """Sends the user requests of a scenario to all swarms, and collects the results."""

    def __init__(
        self, cluster: LiveCluster, scenario: Scenario, summary: Summary, folder: Path | None = None
    ) -> None:
        self._folder = folder or Path.cwd()
        self._cluster = cluster
        self._scenario = scenario
        self._summary = summary
        self._in_order = {host: ThreadPoolExecutor(1) for host in scenario.hosts}
        self._waiting = ThreadPoolExecutor(WAITING)
        self._requests: list[Future[None]] = []
        self._closed = threading.Event()
        self._numbers = count(1)
        self._written: dict[tuple[str, str], checks.Write] = {}  # the last acknowledged value, by host and key
        self._submitted: list[_Submitted] = []
        self._named: dict[str, dict[str, str]] = {host: {} for host in scenario.hosts}  # task IDs, by host and name
        self._proposed: list[tuple[str, str]] = []  # the host and the proposal ID of each `propose` action

    def begin(self, action: Request) -> None:
        """Start a user action in a background thread."""
        threads = self._in_order[action.host] if isinstance(action, Write | Remove | Task) else self._waiting
        self._requests.append(threads.submit(self._perform, action))

    def finish(self) -> None:
        """Wait for all requests to return. Then wait up to `settle_s` seconds for tasks and proposals to finish.

        Afterwards, add the writes and tasks to the run's evidence.
        """
        for request in self._requests:
            request.result()
        evidence, end = self._cluster.evidence, time.monotonic() + self._scenario.settle_s
        rows = [(task, self._outcome(task, end)) for task in self._submitted]
        for host, proposal in self._proposed:
            for _ in self._polls(end - time.monotonic()):
                if self._decision(host, proposal):
                    break
        evidence.written = list(self._written.values())
        evidence.own_tasks = [_result(task, row) for task, row in rows if task.action.type]
        evidence.tasks = [
            checks.Task(swarm=task.action.host, number=task.input["number"], row=row)
            for task, row in rows
            if not task.action.type
        ]

    def close(self) -> None:
        """Abandon all pending requests."""
        self._closed.set()
        for threads in (*self._in_order.values(), self._waiting):
            threads.shutdown(wait=False, cancel_futures=True)

    def _perform(self, action: Request) -> None:
        try:
            REQUESTS[type(action)](self, action)
        except ZenmeshError as error:
            self._summary.skip(action, str(error))

    def _call(self, host: str, operation: str, /, **fields: object) -> dict[str, Any]:
        return self._patiently(host, lambda swarm: swarm.call(operation, **fields))

    def _patiently(self, host: str, request: Callable[[Swarm], T]) -> T:
        """Send a request to a host, waiting for its node if it is starting or paused. Raises ZenmeshError."""
        swarm = self._cluster.swarm(host)
        for _ in self._polls(START_S):
            if swarm.process is None:
                raise NoEffect(f"{host} is down")
            with suppress(NotRunning, Busy):
                return request(swarm)
        raise NoEffect(f"{host} is not responding")

    def _polls(self, seconds: float) -> Iterator[None]:
        """Drive a polling loop: yield immediately, and then at regular intervals until `seconds` have passed."""
        end = time.monotonic() + seconds
        yield
        while time.monotonic() < end and not self._closed.wait(POLL_S):
            yield

    # memory

    def _write(self, action: Write) -> None:
        value = Random(f"{action.key} {action.at_ms}").randbytes(max(1, action.size // 2)).hex()
        self._written.pop((action.host, action.key), None)  # without an answer, either value is correct
        receipt = self._call(action.host, "memory/put", key=action.key, value=value)
        write = checks.Write(swarm=action.host, key=action.key, value=value, seq=receipt["seq"])
        self._written[action.host, action.key] = write

    def _remove(self, action: Remove) -> None:
        self._written.pop((action.host, action.key), None)
        self._call(action.host, "memory/remove", key=action.key)

    # tasks

    def _task(self, action: Task) -> None:
        if not action.type and not self._scenario.agents:
            raise NoEffect(NO_AGENT)
        numbers = [next(self._numbers) for _ in range(action.count if isinstance(action, Batch) else 1)]
        inputs = [_input(action, number) for number in numbers]
        arguments = arguments_of(action, self._folder, self._named[action.host])
        arguments["key"] = arguments.get("key") or f"action-{numbers[0]}"  # makes it safe to repeat the request
        ids = self._patiently(action.host, lambda swarm: _submit(swarm, action, arguments, inputs))
        if name := arguments.get("name"):
            self._named[action.host][name] = ids[0]
        self._summary.started(action, ids[0])
        self._submitted += [_Submitted(action, id_, one) for id_, one in zip(ids, inputs, strict=True)]

    def _outcome(self, task: _Submitted, end: float) -> dict[str, Any]:
        """Wait until a task finishes or the deadline `end` passes, and return the task's status."""
        swarm, row = self._cluster.swarm(task.action.host), {"id": task.id}
        for _ in self._polls(end - time.monotonic()):
            row = swarm.ask("task/wait", task=task.id, wait_s=WAIT_S if time.monotonic() < end else 0) or row
            if row.get("state") in ENDED:
                break
        return row

    def _move(self, action: Move) -> None:
        for _ in self._polls(PATIENCE_MS / 1_000):
            for row in self._call(action.host, "agents")["agents"]:
                if row["state"] == "busy":
                    move = self._call(action.host, "migrate", agent=row["agent"], swarm=action.other)
                    self._summary.started(action, move["id"])
                    return
        raise NoEffect(f"no agent is working on {action.host}")

    # decisions

    def _propose(self, action: Propose) -> None:
        proposal = self._submit_proposal(action)
        self._summary.started(action, proposal)
        self._proposed.append((action.host, proposal))

    def _decision(self, host: str, proposal: str) -> str:
        """Wait briefly for a proposal's outcome. Return "" if it is still open, or if the node does not respond."""
        return str(self._cluster.swarm(host).ask("decisions", proposal=proposal, wait_s=1).get("status", ""))

    def _submit_proposal(self, action: Propose) -> str:
        ids = {row["swarm"]: row["swarm_id"] for row in self._call(action.host, "members")["members"]}
        return str(self._call(action.host, "propose", **asdict(proposal_of(action, ids.__getitem__)))["proposal"])

    def _vote(self, action: Vote) -> None:
        for row in self._call(action.host, "proposals")["proposals"]:
            if action.host not in row["ballots"]:
                self._call(action.host, "vote", proposal=row["proposal"], choice=action.choice)
                return
        raise NoEffect(f"no proposal is waiting for {action.host}'s vote")

    def _decide(self, action: Decide) -> None:
        proposal, why = None, ""
        for _ in self._polls(action.for_ms / 1_000):
            try:
                proposal = proposal or self._submit_proposal(routine_proposal(action))
            except ZenmeshError as error:
                why = str(error)
                continue
            status, why = self._decision(action.host, proposal), "its proposal is still open"
            if status == "EXPIRED":
                proposal, why = None, "its proposal expired"
            elif status:
                return
        raise NoEffect(why)


def _input(action: Task, number: int) -> Any:
    """Return the input for a task that `action` submits.

    The input for the built-in agent tells it how long to sleep: a few seconds for a single task, and not at all for a
    task in a batch.
    """
    if not action.type:
        return {"number": number, "nap_s": 0 if isinstance(action, Batch) else Random(number).uniform(*NAP_S)}
    given = action.arguments or {}
    return next((given[name] for name in ("text", "data", "input") if given.get(name) is not None), None)


def _submit(swarm: Swarm, action: Task, arguments: dict[str, Any], inputs: list[Any]) -> list[str]:
    """Submit one task for each of `inputs`, and return the task IDs.

    A single task is submitted with `Client.submit`. A batch is sent directly as one `task/submit-many` request, using
    the fields that `Client.submit` would have sent.
    """
    node, type_ = SocketTransport(lambda: find_socket(swarm.path), ANSWER_S), action.type or worker.TYPE
    built_in = [{} if action.type else {"input": one} for one in inputs]
    if not isinstance(action, Batch):
        return [Client(node, reconnect_s=0).submit(type_, **arguments, **built_in[0]).id]
    fields = request_of(type_, arguments, node)
    item = {name: fields.pop(name) for name in TaskItem.__struct_fields__ if name in fields}
    items = [{**item, **own, "key": f"{item['key']}-{place}"} for place, own in enumerate(built_in)]
    return [row["id"] for row in swarm.call("task/submit-many", **fields, items=items)["tasks"]]


def _result(task: _Submitted, row: dict[str, Any]) -> dict[str, Any]:
    """Return a dictionary with a user-defined task's input and outcome.

    The dictionary is passed to the scenario's check command and included in the run's result.
    """
    asked = {"id": task.id, "host": task.action.host, "type": task.action.type, "input": task.input}
    outcome = {name: row.get(name) for name in ("state", "result", "error", "reason")}
    return {**asked, **outcome, "attempts": row.get("attempts", [])}


REQUESTS: dict[type[Action], Callable[[Users, Any], object]] = {
    Write: Users._write,
    Remove: Users._remove,
    Task: Users._task,
    Batch: Users._task,
    Move: Users._move,
    Propose: Users._propose,
    Vote: Users._vote,
    Decide: Users._decide,
}
