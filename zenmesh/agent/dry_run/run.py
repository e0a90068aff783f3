"""Runs a worker's function on a stored task, and says what a real attempt would do."""

from __future__ import annotations

import asyncio
import inspect
import json
import os
import sys
import tempfile
import threading
import time
from collections.abc import Awaitable, Callable
from contextvars import copy_context
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal

from zenmesh.agent.current import CURRENT_TASK
from zenmesh.agent.dry_run.node import DryNode
from zenmesh.agent.dry_run.stalls import is_stalled
from zenmesh.agent.dry_run.stored_task import StoredTask
from zenmesh.agent.errors import Failed, exit_as_failure, unwrap_group
from zenmesh.agent.process.conclusion import Outcome, call_function
from zenmesh.agent.process.connection import claim_standard_streams, encode_message
from zenmesh.agent.process.event_loop import run_cancellable, run_until_complete
from zenmesh.agent.process.failures import advice_for, ends_process
from zenmesh.agent.replay.redaction import redact_text
from zenmesh.agent.runner import Agent
from zenmesh.agent.task import Task
from zenmesh.agent_contract import is_reserved
from zenmesh.codes import Code, Coded

_POLL_S = 0.002
_OVERRUN_S = 3.0  # how long code outside steps is watched, once everything stored has been replayed
_MAX_REASON = 2000  # characters
_OUTSIDE = frozenset({"socket.connect", "socket.sendto", "http.client.send", "subprocess.Popen", "os.system"})
_REPEATING = (Code.ACTION_SKIPPED, Code.CALL_REPLACED, Code.FAILURE_RETRIED)
_RUNNING: list[DryNode] = []  # for the audit hook, which is global


@dataclass(kw_only=True)
class TaskReplay:
    """What a worker would do with a stored task, up to its first new step."""

    outcome: Literal["continues", "finishes", "repeats", "fails", "unchecked"]
    """With "repeats", the task would continue or finish, but may repeat an action or a call under another name."""
    reason: str = ""
    """Why it would repeat an action or fail, or why it could not be checked."""
    next: list[str] = field(default_factory=list)
    """What it would do next, such as "run step 'ship'". Concurrent branches have one entry each."""
    unreached: list[str] = field(default_factory=list)
    """The once-only steps, and the steps before an open question, that the replay did not reach."""
    warnings: list[Coded] = field(default_factory=list)
    """The warnings that the task would get. Each is a `str` with a `code`."""
    result: Any = None
    """The function's result, if it has finished."""
    error: BaseException | None = None
    """The exception that would fail the task, with its traceback."""


def dry_run(
    agent: Agent,
    data: dict[str, Any],
    loop: asyncio.AbstractEventLoop,
    *,
    as_retry: bool,
    is_hosted: bool,
    on_overrun: Callable[[], None] = lambda: None,
) -> TaskReplay:
    """Replay a task. If a new step hides an answer's earlier steps, find out whether it was added or renamed.

    Another thread calls `on_overrun` if the function has replayed everything, and keeps running outside its steps.
    """
    if reason := data["unavailable"]:
        return TaskReplay(outcome="unchecked", reason=reason)
    if (revision := data.get("revision") or 1) > agent.revision:
        return TaskReplay(outcome="continues", next=[f"wait for a pool with revision {revision}"])
    if data.get("after", ()) is None:
        return TaskReplay(outcome="continues", next=["wait for its dependencies"])
    stored = StoredTask(data, as_retry=as_retry)
    found, node = _replay(agent, stored, loop, is_hosted, on_overrun, tries_renames=False)
    if found.outcome != "continues" or not (node.has_new_work and node.list_skipped()):
        return found
    stored = StoredTask(data, as_retry=as_retry)
    second, node = _replay(agent, stored, loop, is_hosted, on_overrun, tries_renames=True)
    stale = (one for one in second.warnings if one.code == Code.STALE_ANSWER and one not in found.warnings)
    if (warning := next(stale, None) or _predict_stale_answer(node)) is not None:
        found.warnings.append(warning)
        if (warnings := node.task._context.replay.warnings).are_fatal:
            found.outcome, found.error = "fails", warnings.failure or Failed(warning, retry=False)
            found.reason = warnings.cause or str(warning)
    return found


def _predict_stale_answer(node: DryNode) -> Coded | None:
    """Return the warning for an open question that the function has reached without a step that it has replaced."""
    replay = node.task._context.replay
    for wait in sorted(node.awaited & node.stored.waits.keys()):
        for old in replay.history.preceding.get(wait, ()):
            if old in node.renamed and old not in replay.checks.asked:
                text = (
                    f"step {node.renamed[old]!r} has replaced step {old!r}, so the awaited answer or message may"
                    " refer to other data. Keep the old name until the waiting tasks have ended"
                )
                return Coded(Code.STALE_ANSWER, text)
    return None


def _replay(
    agent: Agent,
    stored: StoredTask,
    loop: asyncio.AbstractEventLoop,
    is_hosted: bool,
    on_overrun: Callable[[], None],
    *,
    tries_renames: bool,
) -> tuple[TaskReplay, DryNode]:
    """Replay a task up to its first new step. `loop` runs an async function, unless the agent uses trio."""
    with tempfile.TemporaryDirectory(prefix="zenmesh-replay-") as directory:
        is_hosted, revision = is_hosted or agent.is_hosted, agent.revision
        node = DryNode(stored, Path(directory), revision=revision, is_hosted=is_hosted, tries_renames=tries_renames)
        task, replay, found = node.task, node.task._context.replay, TaskReplay(outcome="finishes")
        ignored, ended = {one.ident or 0 for one in threading.enumerate()}, threading.Event()
        ignored.discard(threading.get_ident())
        watcher = threading.Thread(target=_watch, args=(node, ignored, ended, on_overrun), daemon=True)
        watcher.start()
        _RUNNING.append(node)
        try:
            value = copy_context().run(_call, task, agent.work, loop if agent._loop == "asyncio" else None)
            found.result = json.loads(encode_message("result", {"value": value}))["value"]
        except BaseException as error:
            if ends_process(error, task):
                raise
            if task.suspended:
                found.outcome, found.next = "continues", list(node.next.values())
            else:
                found.outcome, found.error = "fails", exit_as_failure(unwrap_group(error)[0])
                found.reason = _describe_error(found.error, task)
        finally:
            _RUNNING.remove(node)
            task._attempt.end()
            ended.set()
            watcher.join()
    found.warnings = [one for text, one in replay.warnings.issued.items() if text not in replay.warnings.earlier]
    found.unreached = _list_unreached(node) if found.outcome == "continues" else []
    repeats = [*(str(one) for one in found.warnings if one.code in _REPEATING), *_find_replaced_action(node)]
    if repeats and found.outcome != "fails":
        found.outcome, found.reason = "repeats", repeats[0]
    return found, node


def _call(task: Task, work: Callable[[Task], object], loop: asyncio.AbstractEventLoop | None) -> object:
    __tracebackhide__ = True
    CURRENT_TASK.set(task)
    if not inspect.isawaitable(value := call_function(task, work)):
        return value

    async def finish(pending: Awaitable[object] = value) -> Outcome:
        return await run_cancellable(task, lambda task: pending)

    if loop is not None:
        return run_until_complete(loop, finish(), lambda: task)()
    import trio

    return trio.run(finish)()


def _watch(node: DryNode, ignored: set[int], ended: threading.Event, on_overrun: Callable[[], None]) -> None:
    """Halt the attempt once it has nothing left to replay, and shorten the waits that cannot end otherwise."""
    context, turns = node.task._context, node.task._context.replay.turns
    seen, since, stalls = None, 0.0, 0
    while not ended.wait(_POLL_S):
        with node.changes:
            if (state := (turns.progress, node.requests, len(node.next), context.replay.polling)) != seen:
                seen, since, stalls = state, time.monotonic(), 0
            is_done = bool(node.next) and not (turns.is_replaying or context.replay.polling)
            # The function's own timeout must not expire for work that a real attempt would perform.
            horizon_s = turns.patience_s if not is_done else 0 if node.has_new_work else context.hooks.idle_s
            try:
                stalls = stalls + 1 if not node.is_waking and is_stalled(ignored, turns.trio_task, horizon_s) else 0
            except (RuntimeError, AttributeError):  # the event loop has woken up, or has other private fields
                stalls = 0
            if is_done and (stalls > 1 or time.monotonic() - since > context.hooks.idle_s):
                node.halt()
            elif stalls > 1:
                context.replay.give_up()
                stalls = 0
            elif time.monotonic() - since > _OVERRUN_S and _is_caught_up(node):
                on_overrun()


def _is_caught_up(node: DryNode) -> bool:
    """Return True if the function has asked for everything that is stored, and for nothing new."""
    replay = node.task._context.replay
    is_behind = replay.turns.is_replaying or not node.awaited.issuperset(node.stored.waits)
    is_ending = node.next or node.task._attempt.is_stopping or replay.warnings.issued.keys() - replay.warnings.earlier
    return not (is_behind or is_ending or replay.checks.unasked_actions)


def _is_past_records(node: DryNode) -> bool:
    """Return True if the function has reached code that no attempt may have run yet, or that one is running now."""
    replay = node.task._context.replay
    if not _is_caught_up(node):
        return False
    if node.stored.data.get("progress") and replay.checks.saved and not replay.places.is_resuming:
        return True  # it has saved another value
    return bool(replay.checks.asked) and _has_asked_for_last(node) and not _list_skipped_actions(node)


def _list_unreached(node: DryNode) -> list[str]:
    """Return the steps and actions that the real attempt must still ask for, unless a stored step contains them."""
    replay = node.task._context.replay
    preceding = (step for wait in node.stored.waits for step in replay.history.preceding.get(wait, ()))
    unasked = [step for step in preceding if step not in replay.checks.asked and not is_reserved(step)]
    actions = _list_skipped_actions(node) if node.has_new_work else []
    return list(dict.fromkeys([*replay.checks.unasked_actions, *actions, *unasked]))


def _find_replaced_action(node: DryNode) -> list[str]:
    """Detect the repetitions for which a real attempt gets no warning, such as a renamed `Task.once`."""
    stored = node.stored
    for name in node.next:
        if name in stored.actions and name not in node.actions and (False, name) not in stored.steps:
            return [f"step {name!r} would run again, because it is no longer once-only"]
        if name not in stored.actions and name in node.actions and (False, name) in stored.steps:
            return [f"step {name!r} would run again, because it has become once-only"]
    new = [key for key in node.actions if key not in stored.actions and key in node.next]
    if not (new and (skipped := _list_skipped_actions(node)) and _has_diverged(node)):
        return []
    return [f"it skips the once-only action {skipped[0]!r}, which an earlier attempt started, and starts {new[0]!r}"]


def _list_skipped_actions(node: DryNode) -> list[str]:
    """Return the stored keys of `Task.once` that the function has not asked for. The history does not have them."""
    skipped = node.stored.actions.keys() - node.actions - node.task._context.replay.history.once_only
    return sorted(key for key in skipped if (True, key) not in node.stored.steps)


def _has_diverged(node: DryNode) -> bool:
    """Return False if a skipped action may only be inside a step that the replay had no need to run."""
    replay, waits = node.task._context.replay, node.stored.waits
    steps = {name for name in replay.checks.asked if name not in node.actions or name in replay.history.once_only}
    has_missed_wait = bool(waits) and node.awaited.isdisjoint(waits)
    return has_missed_wait or not steps or not _has_asked_for_last(node)


def _has_asked_for_last(node: DryNode) -> bool:
    """Return True if the function has asked for the recorded calls, and for the last stored step."""
    replay = node.task._context.replay
    calls = {name for name, call in replay.history.calls.items() if len(call.key) == 1}
    # A step is stored after those inside it, so no step that was found contains the last one.
    stored = (name for once, name in node.stored.steps if not (once or is_reserved(name)))
    last = sorted(stored, key=lambda name: node.stored.steps[False, name]["index"])[-1:]
    return replay.checks.asked.issuperset([*calls, *last])


def _describe_error(error: BaseException, task: Task) -> str:
    if (warnings := task._context.replay.warnings).has_stopped:  # the error says that the task was stopped
        return redact_text(warnings.cause)
    text = str(error) if isinstance(error, Failed) else f"{type(error).__name__}: {error}"
    return redact_text(text[:_MAX_REASON]) + advice_for(error, task)


def serve(agent: Agent) -> None:
    """Answer each stored task on standard input with a line of JSON, for a `ReplayProcess`."""
    lines, output = claim_standard_streams()
    asyncio.set_event_loop(loop := asyncio.new_event_loop())
    output.write(b'{"op": "ready", "revision": %d}\n' % agent.revision)
    output.flush()

    def answer(found: TaskReplay, *, is_last: bool = False) -> None:
        fields = {name: getattr(found, name) for name in ("outcome", "reason", "next", "unreached", "warnings")}
        fields |= {"warning_codes": [one.code for one in found.warnings], "is_last": is_last}
        if found.outcome == "fails" and found.reason in found.warnings:
            fields["reason"] = f"this warning would stop it: {found.reason}"
        output.write(encode_message("replayed", fields) + b"\n")
        output.flush()

    def abandon() -> None:
        answer(TaskReplay(outcome="continues", next=["run code outside its steps"]), is_last=True)
        os._exit(0)  # nothing else stops that code

    def audit(event: str, args: object) -> None:
        """An open pool has a network, so new code outside steps would act now, and again in the real attempt."""
        for node in _RUNNING[:] if event in _OUTSIDE else ():
            with node.changes:
                if _is_past_records(node):
                    abandon()

    sys.addaudithook(audit)
    for data in map(json.loads, lines):
        answer(dry_run(agent, data, loop, as_retry=True, is_hosted=data["is_hosted"], on_overrun=abandon))
        for leftover in (leftovers := asyncio.all_tasks(loop)):
            leftover.cancel()
        if leftovers:
            loop.run_until_complete(asyncio.wait(leftovers, timeout=1))
