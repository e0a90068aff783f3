"""Derives a new task (a next turn, an attempt, a check or a subtask) from its parent task.

`zenmesh.common.settings` defines which settings each kind inherits. No other code copies a setting between tasks. An
automatic retry is not a derived task. It runs the same task again, with the remaining budget (see `Task.order`).
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from msgspec import structs

from lending.protocol.borrower.api.replies import Refused
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.steps.starts import copy_schedule
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.costs.spending import Limits
from lending.protocol.messages.task_messages import MAX_REVISIONS
from mesh.protocol.commands import FailureKind
from mesh.protocol.core.context import Context
from wire.time import Instant
from zenmesh.common.checker import CHECKER
from zenmesh.common.settings import SETTINGS, Derived, Gets, Setting, inherit

MAX_SENT_BACK = MAX_REVISIONS  # turns in a row that an owner's comments may start
TURNS = (Derived.TURN, Derived.CHAT, Derived.SAY, Derived.SEND_BACK)

_STORED = [setting for setting in SETTINGS.values() if setting.stored]
_BLANK = Task(id="", number=0, key="", type="", input=b"", submitted_ms=0)


def derive(kind: Derived, task: Task, parent: Task, among: int = 1) -> None:
    """Fill in the settings that a new task inherits from `parent`. Raises Refused.

    On entry, `task` has only its explicitly specified settings. `among` is the number of tasks that share the
    parent's limits.
    """
    if kind in TURNS:
        _join_conversation(task, parent)
    if kind is Derived.SEND_BACK:
        _check_send_back(parent)
        task.in_plan, task.sent_back = parent.in_plan, parent.sent_back + 1
        task.charged_to = parent.charged_to
    if kind is Derived.SUBTASK:
        _check_subtask(task, parent)
        task.parent = parent.id
        if outer := parent.terms.session or parent.terms.outer_session:
            above = dict.fromkeys((*parent.terms.farther_sessions, parent.terms.outer_session))
            farther = tuple(name for name in above if name not in ("", outer))
            task.terms = structs.replace(task.terms, outer_session=outer, farther_sessions=farther)
        if parent.terms.hops or parent.terms.is_hosted:
            stays = parent.terms.is_hosted and task.swarms in ((), parent.swarms)
            task.terms = structs.replace(
                task.terms, caller=parent.terms.caller, hops=parent.terms.hops, is_hosted=stays
            )
        task.origin = task.repository = ""  # otherwise `last` in the user's directory could select this subtask
    _inherit(kind, task, parent, among)
    if kind is Derived.SUBTASK and task.files:  # they can only be its parent's
        task.terms = structs.replace(task.terms, files_digest=parent.terms.files_digest)
    if kind in (*TURNS, Derived.CHECK):
        task.budget.count_turns([parent])


def derive_replacement(task: Task, last: Task) -> None:
    """Set up the first turn of a new conversation that replaces an old one.

    The turn inherits its settings and budget from `last`, the old conversation's last turn.
    """
    _inherit(Derived.CHAT, task, last)
    task.budget.count_replaced(last)


def derive_rerun(context: Context, failed: Task, now: Instant, *, cleans_up: str = "") -> Task:
    """Return a retry or a cleanup of a fully loaded task, with the same key, input and settings."""
    task = Task(
        id=context.rng.bytes(16).hex(),
        number=0,
        key=failed.key,
        type=failed.type,
        input=failed.input,
        submitted_ms=context.wall_ms(now),
        raw=failed.raw,
        input_files=failed.input_files,
        files=failed.files,
        reuses_key=True,
        trace_context=failed.trace_context,
        cleans_up=cleans_up,
    )
    for setting in _STORED:
        set_setting(task, setting, get_setting(failed, setting))
    task.retries += failed.retries_used
    # Approving a plan ends plan mode, but the new task's agent has to propose its own plan.
    task.plan |= any(remark.reply and remark.reply.approve for remark in failed.remarks)
    task.batch, task.in_batch, task.input_hints = failed.batch, failed.in_batch, failed.input_hints
    task.stored_revision = failed.code_revision
    if (terms := failed.terms).hops or terms.is_hosted:
        task.terms = structs.replace(
            task.terms,
            caller=terms.caller,
            request=terms.request,
            hops=terms.hops,
            is_hosted=terms.is_hosted,
            has_owners_limit=terms.has_owners_limit,
        )
    if failed.terms.session or failed.terms.outer_session:  # a cleanup replays from the same state
        task.terms = structs.replace(
            task.terms,
            outer_session=terms.outer_session,
            farther_sessions=terms.farther_sessions,
            start_state=terms.start_state,
            has_superseded=terms.has_superseded,
        )
    if failed.files:
        task.terms = structs.replace(task.terms, files_digest=terms.files_digest, first_files=terms.first_files)
    if terms.while_trusted:
        task.terms = structs.replace(task.terms, while_trusted=terms.while_trusted)
    copy_schedule(task, failed)
    return task


def charge_to(task: Task, requester: Task, limits: Limits) -> None:
    """Make the turn `requester` pay for a task that it sends to another project. Raises Refused.

    The task does not inherit the permissions of `requester`.
    """
    if 0 in (limits.tokens, limits.micro_usd):
        raise Refused(
            FailureKind.REJECTED,
            "cannot send a task to another project: this turn has reached its token or spending limit",
        )
    task.charged_to, task.max_tokens, task.max_micro_usd = requester.id, limits.tokens, limits.micro_usd
    task.priority, task.budget_milli = requester.priority, requester.budget_milli


def _inherit(kind: Derived, task: Task, parent: Task, among: int = 1) -> None:
    if parent.terms.while_trusted and (kind is Derived.SUBTASK or not task.swarms):
        task.terms = structs.replace(task.terms, while_trusted=parent.terms.while_trusted)
    free = parent.budget.free
    left = {"max_tokens": free.tokens, "max_usd": free.micro_usd, "conversation_usd": free.micro_usd}
    passed = _settings_of(parent, kind)
    passed = {name: value for name, value in passed.items() if task.repo or not SETTINGS[name].of_directory}
    for name, value in inherit(kind, passed, _settings_of(task, kind), left, among).items():
        set_setting(task, SETTINGS[name], value)


def clear_settings(task: Task) -> None:
    """Reset all of a task's settings to their defaults, so that `derive` determines every one of them."""
    for setting in _STORED:
        set_setting(task, setting, get_setting(_BLANK, setting))


def get_setting(task: Task, setting: Setting) -> Any:
    """Return the stored value of a setting."""
    if setting.stored == "options":
        return getattr(task.options, setting.name)
    if setting.stored == "terms":
        return getattr(task.terms, setting.name)
    return getattr(task, setting.stored)


def set_setting(task: Task, setting: Setting, value: Any) -> None:
    if setting.stored == "options":
        task.options = replace(task.options, **{setting.name: value})
    elif setting.stored == "terms":
        if value != getattr(task.terms, setting.name):  # otherwise each task would have its own `NO_TERMS`
            task.terms = structs.replace(task.terms, **{setting.name: value})
    else:
        setattr(task, setting.stored, value)


def _settings_of(task: Task, kind: Derived) -> dict[str, Any]:
    """Return the task's non-default settings, keyed by name.

    The result also includes any numeric setting that a derived task of this `kind` must not exceed, even if the
    setting has its default value.
    """
    return {
        setting.name: value
        for setting in _STORED
        if (value := get_setting(task, setting)) != get_setting(_BLANK, setting)
        or (isinstance(value, int) and setting.inherited[kind] is Gets.WITHIN)
    }


def _join_conversation(task: Task, last: Task) -> None:
    if task.type not in ("", last.type):
        raise Refused(FailureKind.USAGE, f"task {last.id[:8]} is of type {last.type}, not {task.type}")
    if last.works_on and task.swarms not in ((), last.swarms):
        raise Refused(
            FailureKind.USAGE, f"this conversation works on a project of {last.at} and cannot move to another swarm"
        )
    if task.read_only and not last.read_only:
        raise Refused(
            FailureKind.USAGE, "--read-only cannot be enabled in the middle of a conversation: start a new one"
        )
    task.works_on, task.builds_on, task.requested = last.works_on, last.builds_on, last.requested
    task.type, task.continues, task.conversation = last.type, last.id, last.conversation or last.id
    task.consents = tuple((id_, yes) for id_, yes in last.consents if yes)
    task.origin, task.repository = task.origin or last.origin, task.repository or last.repository


def _check_send_back(last: Task) -> None:
    """Raise Refused if the change from turn `last` cannot be sent back to its agent for another turn."""
    rules = {
        "the task is a subtask": last.parent or last.started_by,
        f"the task has reached its limit of {last.budget.used_up}": last.budget.used_up,
        "the task's remaining budget is reserved for an attempt that has not"
        " reported its usage": last.budget.is_all_reserved,
        f"the change was sent back {MAX_SENT_BACK} times in a row": last.sent_back >= MAX_SENT_BACK,
        "the borrower has cancelled the conversation's last turn": last.state is TaskState.CANCELLED,
    }
    if why := next((rule for rule, broken in rules.items() if broken), ""):
        raise Refused(FailureKind.REJECTED, why)


def _is_within(name: str, prefix: str | None) -> bool:
    return prefix is not None and name.startswith(prefix)


def _check_subtask(task: Task, parent: Task) -> None:
    """Raise Refused if a subtask requests more permissions than its parent has."""
    prefix, topics = task.memory_prefix, task.options.topic_prefix
    rules = {
        "this task is not allowed to submit subtasks": parent.subtask_depth > 0,
        f"its subtask_depth must be less than {parent.subtask_depth}": task.subtask_depth < parent.subtask_depth,
        "it specifies a swarm that its parent is not allowed to use": (
            parent.terms.is_hosted or all(map(parent.admits, task.swarms))
        ),
        "its memory_prefix must start with its parent's memory_prefix": prefix is None or parent.may_use_key(prefix),
        "its topic_prefix must start with its parent's topic_prefix": topics is None or parent.may_publish(topics),
        "a subtask can only use the files that were sent to its parent": task.files in (None, parent.files),
        "it cannot run for a different user": task.terms.user in ("", parent.terms.user),
        "its session must have the name of its parent's session, or start with its parent's session_prefix": (
            task.terms.session in ("", parent.terms.session or parent.terms.outer_session)
            or _is_within(task.terms.session, parent.terms.session_prefix)
        ),
        "its session_prefix must start with its parent's session_prefix": (
            task.terms.session_prefix is None or _is_within(task.terms.session_prefix, parent.terms.session_prefix)
        ),
        "it cannot ask other projects": not (task.askable or task.options.project_tools),
        "it cannot have attachments": not task.attachments,
        "it cannot have personal files": not task.personal,
        "it cannot depend on other tasks": not task.after,
        "it cannot be charged to another task": not task.charged_to,
        "it cannot compare multiple attempts": not task.comparison,
        "it cannot use the agent that runs checks": task.type != CHECKER,
    }
    for rule, holds in rules.items():
        if not holds:
            raise Refused(FailureKind.REJECTED, f"subtask rejected: {rule}")
