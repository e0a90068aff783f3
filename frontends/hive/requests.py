"""Executes the requests that the hive stores in its memory, each exactly once.

A request's ID is the hash of its key and text. The request is recorded as BEGUN in the journal before it is sent to
the node. If the bridge crashes at that point, it finds a submitted task again by its idempotency key, and a plan by
its name. Other operations have no idempotency key, so they are not repeated. Their outcome is reported to the hive as
unknown.
"""

from __future__ import annotations

import hashlib
import json
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Annotated, Any

import msgspec

from frontends.hive.hives import PRIVATE
from frontends.hive.journal import Answer, Journal
from zenmesh import Client, NotRunning, StorageError, Task, Unavailable, UsageError, ZenmeshError
from zenmesh.client.restrictions import check_model_choice
from zenmesh.client.session import session_of
from zenmesh.client.submission import as_list
from zenmesh.plans.plan_file import PlanFile
from zenmesh.results import Priority, Subject

PENDING = ("BEGUN", "QUEUED", "RUNNING")
MAX_RESULT = 16_000  # characters
MAX_STEPS = 100  # per plan
PRUNE_S = 3600  # interval for pruning the journal
_UNKNOWN = (
    "the bridge or the node stopped during this request, so its outcome is unknown: check federation:leases and"
    " federation:proposals"
)


class _Request(msgspec.Struct, tag_field="op", tag=str.lower, forbid_unknown_fields=True):
    """A request from the hive: a JSON object whose `op` field selects one of the subclasses."""


class Submit(_Request):
    """A hive request that submits a task to an agent."""

    type: str | None = None
    text: str | None = None
    input: Any = None
    repo: bool = False
    continues: str | None = None
    to: str | tuple[str, ...] = ()
    lease: str | None = None
    priority: Priority | None = None
    budget: float | None = None
    max_tokens: int | None = None
    deadline_s: float | None = None
    max_usd: float | None = None
    after: tuple[str, ...] = ()
    check: str | None = None
    best_of: int | None = None


class Step(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """One step in a plan that the hive has requested.

    Unlike a step in a plan file, it cannot specify a repository path. It can only send the hive's own repository.
    """

    text: str
    type: str | None = None
    swarm: str | None = None
    repo: bool = False
    needs: tuple[str, ...] = ()
    check: str | None = None
    best_of: int | None = None
    max_usd: float | None = None
    before_acceptance: bool = False


class Plan(_Request):
    """Run a plan of interdependent steps."""

    steps: Annotated[dict[str, Step], msgspec.Meta(max_length=MAX_STEPS)]
    max_usd: float | None = None


class Cancel(_Request):
    """Stop a task or a plan."""

    task: str = ""
    plan: str = ""


class Borrow(_Request):
    """Lease agents for a period of time."""

    type: str
    count: int = 1
    duration_s: int = 1800
    budget: float | None = None
    to: str | None = None


class Release(_Request):
    """Release a leased agent."""

    lease: str


class Propose(_Request):
    """Submit a proposal for the queens to vote on."""

    subject: Subject
    action: str
    details: dict[str, Any]
    deadline_s: int = 600


class Requests:
    """Converts the hive's requests into calls to the node, and tracks the resulting tasks."""

    def __init__(
        self, node: Client, journal: Journal, directory: Path, may_propose: bool, say: Callable[[str], None]
    ) -> None:
        self._node, self._journal, self._directory = node, journal, directory
        self._may_propose, self._say = may_propose, say
        self._pruned = 0.0

    def answers(self, requests: Mapping[str, str]) -> dict[str, Answer]:
        """Map the key of each request in `requests` to its response in the journal, if it has one."""
        return {key: answer for key, text in requests.items() if (answer := self._journal.get(_id_of(key, text)))}

    def advance(self, key: str, text: str) -> None:
        """Start a new hive request, or check the progress of a pending one.

        Temporary errors are raised, so that the caller can retry. Other errors are recorded as the request's outcome.
        """
        id_ = _id_of(key, text)
        known = self._journal.get(id_)
        if known and known["state"] not in PENDING:
            return
        try:
            if known and "task" in known:
                answer = self._answer_of(self._node.task(known["task"]))
            elif known and "plan" in known:
                answer = self._answer_of_plan(id_)
            else:
                answer = self._begin(id_, _parse(text), again=known is not None)
        except (Unavailable, StorageError):
            raise
        except ZenmeshError as error:
            answer = {"state": "FAILED", "error": str(error)}
        if answer != known:
            self._journal.put(id_, answer)
        if not known or answer["state"] != known["state"]:
            self._say(f"request {key}: {answer['state']} {answer.get('error') or answer.get('task', '')}".strip())

    def prune(self, requests: Mapping[str, str]) -> None:
        """Prune old requests from the journal. `requests` contains all requests that the hive currently stores."""
        if abs((now := time.time()) - self._pruned) > PRUNE_S:
            self._journal.prune((_id_of(key, text) for key, text in requests.items()), now)
            self._pruned = now

    def _begin(self, id_: str, request: _Request, *, again: bool) -> Answer:
        if not again:
            self._journal.put(id_, {"state": "BEGUN"})
        if isinstance(request, Submit):
            # Submitting the key again would restart a task that has failed meanwhile.
            found = (
                next((task for task in self._node.tasks(shared=False) if task["key"] == id_), None) if again else None
            )
            return self._answer_of(self._node.task(found["id"]) if found else self._submit(id_, request))
        if isinstance(request, Plan):
            if not again or all(plan["name"] != id_ for plan in self._node.plans()):
                self._node.run_plan(self._plan_file(id_, request))
            return self._answer_of_plan(id_)
        if again:
            return {"state": "UNKNOWN", "error": _UNKNOWN}
        try:
            return {"state": "DONE", **self._call(request)}
        except NotRunning:
            raise
        except Unavailable as error:
            return {"state": "FAILED", "error": str(error)}

    def _submit(self, id_: str, request: Submit) -> Task:
        check_model_choice(session_of(self._node), as_list(request.to))
        fields = msgspec.structs.asdict(request)
        last_turn = self._own_task(request.continues) if request.continues is not None else None
        if fields.pop("repo") or (last_turn and last_turn.info.get("repo")):
            fields |= {"repo": self._directory, "exclude": PRIVATE}
        fields["after"] = [self._own_task(task).id for task in request.after]
        return self._node.submit(
            key=id_, shared=False, despite_block=(), **fields
        )  # only the user may override a block

    def _plan_file(self, id_: str, request: Plan) -> PlanFile:
        """Build the plan for a hive request.

        The plan is named after the request, so it cannot overwrite a user's plan.
        """
        check_model_choice(session_of(self._node), [step.swarm for step in request.steps.values() if step.swarm])
        steps = json.loads(msgspec.json.encode(request.steps))
        for step in steps.values():
            if step.get("repo"):
                step |= {"repo": ".", "exclude": list(PRIVATE)}
        budget = {} if request.max_usd is None else {"max_usd": request.max_usd}
        return PlanFile(self._directory / id_, {"name": id_, "steps": steps, **budget})

    def _answer_of(self, task: Task) -> Answer:
        """Build the response to the hive for a task.

        A task that changes a lender's project is reported as RUNNING until the project's owner has reviewed the
        change.
        """
        if not task.info.get("works_on"):
            return _answer_of(task)
        found = self._node.call("task/review", {"task": task.id, "wait_s": 0})
        turn = self._node.task(found["task"]["id"])
        answer, review = _answer_of(turn) | {"task": task.id}, turn.info.get("review")
        if review is None:
            return answer
        if found["open"]:
            answer["state"] = "RUNNING"
        elif review["state"] != "accepted":
            answer |= {"state": "FAILED", "error": "the project's owner did not accept the change"}
        return answer | {
            "review": {"state": review["state"], "comment": review["comment"], "branch": review["branch"]}
        }

    def _answer_of_plan(self, name: str) -> Answer:
        plan = self._node.plan(name)
        steps, most = {}, MAX_RESULT // len(plan.info["steps"])
        for step in plan.info["steps"]:
            row = steps[step["name"]] = {"state": step["state"], "task": step["task"], "reason": step["reason"]}
            if step["state"] == "DONE" and plan.info["state"] != "RUNNING":
                row |= _answer_of(plan.task(step["name"]), most)
        return {"state": plan.info["state"], "plan": name, "steps": steps}

    def _call(self, request: _Request) -> Answer:
        fields = msgspec.structs.asdict(request)
        match request:
            case Cancel(plan=name) if name:
                if self._journal.get(name) is None:
                    raise UsageError(f"this hive did not run the plan {name}")
                self._node.plan(name).cancel()
                return {"cancelled": True}
            case Cancel():
                return {"cancelled": self._own_task(request.task).cancel()}
            case Borrow():
                check_model_choice(session_of(self._node), as_list(request.to))
                return {"leases": self._node.lease(**fields)}
            case Release():
                return {"released": self._node.release(request.lease)["lease"]}
            case Propose() if self._may_propose:
                return {"proposal": self._node.propose(**fields)}
        raise UsageError("a hive can only submit proposals if it was attached with --vote")

    def _own_task(self, id_: str) -> Task:
        """Return the task with this ID. Raises UsageError if this hive did not submit it.

        The hive must not access the user's other tasks, because they may contain files from other repositories.
        """
        task = self._node.task(id_)
        if self._journal.get(task.info["key"]) is None:
            raise UsageError(f"this hive did not submit task {id_}")
        return task


def _id_of(key: str, text: str) -> str:
    return "hive-" + hashlib.sha256(json.dumps([key, text]).encode()).hexdigest()[:32]


def _parse(text: str) -> _Request:
    try:
        fields = {"op": "submit", **msgspec.json.decode(text, type=dict[str, Any])}
        request: _Request = msgspec.convert(fields, Submit | Plan | Cancel | Borrow | Release | Propose)
    except (msgspec.DecodeError, RecursionError) as error:
        raise UsageError(f'{error}. Example request: {{"type": "coder", "text": "..."}}') from None
    return request


def _answer_of(task: Task, most: int = MAX_RESULT) -> Answer:
    """Build the response to the hive for a task.

    The state and result are the first fields, because `claude-flow memory query` shows only the first 100 characters
    of a value.
    """
    info = task.info
    answer: Answer = {"state": info["state"]}
    if info["state"] == "DONE":
        result = info["result"]
        if info.get("output_files"):  # it may not fit in memory
            result = next(task.iter_output(), b"").decode(errors="replace")
        text = result if isinstance(result, str) else json.dumps(result, ensure_ascii=False)
        cut = len(text) > most or info.get("output_files")
        answer |= {"result": text[:most], "cut": True} if cut else {"result": result}
    elif info["state"] == "FAILED":
        answer["error"] = info["error"]
    elif info["state"] == "QUEUED":
        answer["reason"] = info["reason"]
    return answer | {"task": task.id, "swarm": info["swarm"]}
