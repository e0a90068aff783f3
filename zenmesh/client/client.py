"""The synchronous client for a node, also used by the CLI, the web server and the MCP server."""

from __future__ import annotations

import math
import os
import time
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO, Literal, Self, Unpack, cast

import zenmesh.client.finding as finding
import zenmesh.client.listing as listing
from zenmesh.client.batch import Batch
from zenmesh.client.last_task import find_last_task
from zenmesh.client.memory import Memory
from zenmesh.client.messages import Subscription, publish
from zenmesh.client.packing_ahead import PackingAhead
from zenmesh.client.projects import at_project, find_project
from zenmesh.client.questions import open_questions, wait_for_question
from zenmesh.client.restrictions import restricted
from zenmesh.client.session import RECONNECT_S, Restrictions, Session, without_none
from zenmesh.client.submission import (
    TaskOptions,
    apply_id_of,
    as_list,
    data_fields,
    digest_fields,
    json_fields,
    key_fields,
    new_key,
    option_fields,
    preview_of,
    send_task,
    type_fields,
    uses_files,
    work_fields,
)
from zenmesh.client.target import StrPath, home_named, is_home, open_transport
from zenmesh.client.task import ENDED, Task, printable
from zenmesh.client.task_sessions import SessionSnapshot, list_sessions, read_session
from zenmesh.client.transport import Transport
from zenmesh.client.typed_values import check_result_type
from zenmesh.codes import Code, Coded
from zenmesh.common.coded_rows import warnings_in
from zenmesh.common.command_text import check_commands
from zenmesh.common.waiting import Deadline, blocking, keep_if_cancelled, undo_if_cancelled
from zenmesh.errors import MessagesMissed, NoQuorum, Rejected, UsageError

if TYPE_CHECKING:
    from datetime import datetime, timedelta

    import zenmesh.results as results
    from zenmesh.client.helper import Helper
    from zenmesh.client.lending import Worker
    from zenmesh.files import Preview
    from zenmesh.plans.plan import Plan
    from zenmesh.plans.plan_file import PlanFile

_LOOK_S = 0.2  # polling interval for a migration or a drain


def _log(warning: str) -> None:
    import logging

    logging.getLogger("zenmesh").warning("%s", printable(warning))


_LEASE_POLL_S = 2  # short, so that an interrupted program is unlikely to be granted a lease later


class Client:
    """A client for one zenmesh node. `zenmesh.connect` is an alias of this class.

    The client is thread-safe and can be used as a context manager. It connects lazily: if the node is not running,
    the first call raises `NotRunning`. The `memory` attribute provides access to the federation's shared memory.

    - `target`: the node's home directory, the URL of `zenmesh web`, or a custom `Transport`. Inside a sandbox, the
      default is the task's socket. Otherwise it is `$ZENMESH_URL`, `$ZENMESH_HOME` or `~/.zenmesh`, in that order.
    - `credentials`: the file written by `zenmesh access grant`, required for a URL. Defaults to
      `$ZENMESH_CREDENTIALS`.
    - `reconnect_s`: how many seconds waits, reads and submissions keep retrying after the connection to the node is
      lost. Other writes raise `NotRunning`, and may or may not have taken effect.
    - `on_warning`: called with each warning, for example about a skipped file. The warning is a `str` with a `code`
      attribute. By default, warnings are logged to the "zenmesh" logger.
    - `on_transfer`: called with the transferred and total byte counts during file transfers.
    - `restrictions`: whether to apply `to`, `exclude` and the spending limits from your settings file. With
      "default", an explicit argument overrides the setting. With "strict", the argument must stay within it. With
      None, the file is ignored.
    - `shared`: True to submit and list the fleet's shared tasks, or False for the node's own. With None, lists cover
      both kinds, and a fleet refuses a key or session unless the call or config.toml chooses. A task ID refers to
      either kind.
    """

    def __init__(
        self,
        target: StrPath | Transport | None = None,
        *,
        credentials: StrPath | None = None,
        reconnect_s: float = RECONNECT_S,
        on_warning: Callable[[Coded], None] | None = None,
        on_transfer: Callable[[int, int], None] | None = None,
        restrictions: Restrictions = None,
        shared: bool | None = None,
    ) -> None:
        self._home: Path | None = None
        self._helper: Helper | None = None  # set for the nodes of a local federation
        if target is None or isinstance(target, str | os.PathLike):
            self._home = home_named(target) if is_home(target) else None
            target = open_transport(target, credentials)
        self._session = Session(target, reconnect_s, on_warning or _log, on_transfer, restrictions, shared)
        self._ahead = PackingAhead(self._session)
        self.memory = Memory(self._session)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the connections to the node. Tasks keep running and leases remain active."""
        self._ahead.stop()
        self._session.transport.close()

    def call(self, operation: str, fields: Mapping[str, object] | None = None) -> dict[str, Any]:
        """Call any API operation by name, such as "task/show", and return its result.

        The request is sent once and is not retried. An error response is raised as a subclass of `ZenmeshError`.
        """
        return self._session.call(operation, fields)

    def request(self, method: str, target: str, body: bytes = b"") -> tuple[int, bytes]:
        """Send a raw HTTP request to the node, and return the response's status code and body.

        `target` is the request path, such as "/v1/status". Error responses are returned, not raised.
        """
        return self._session.request(method, target, body)

    # tasks

    def submit(
        self,
        type: str | Sequence[str] | None = None,
        input: object = None,
        *,
        text: str | None = None,
        data: bytes | BinaryIO | None = None,
        key: str | None = None,
        continues: str | Task | None = None,
        keep_limits: bool = False,
        settings_of: str | None = None,
        charge_to: str | None = None,
        project: str | None = None,
        shared: bool | None = None,
        rerun: bool = True,
        **options: Unpack[TaskOptions],
    ) -> Task:
        """Submit a task to an agent of the given `type`, and return its `Task` once the node has persisted it.

        Specify at most one of `input` (a JSON value, a pydantic model or a dataclass), `text` and `data` (bytes or a
        binary file). `TaskOptions` lists the remaining keyword arguments, such as `repo`, `to` and `max_usd`.

        - `key`: an idempotency key. Submitting the same key again returns the existing task, unless that task failed.
          Other input raises `Rejected`, unless it corrects a failed task that has started no once-only action.
        - `rerun`: if false, return the task with this `key` even if it failed or was cancelled.
        - `shared`: make the task belong to the fleet, so that it survives this machine, and its key means the same
          task on every machine. Defaults to the client's setting. Raises `NoQuorum` without a majority of the voters.
        - `continues`: the conversation to continue, given as its ID, its last turn or that turn's ID. "last" selects
          the latest conversation in `repo` or the current directory. `type` is then optional.
        - `keep_limits`: inherit `max_usd`, `max_tokens` and `deadline_s` from the previous turn, unless specified.
        - `settings_of`: a task ID. Start a new conversation with the settings that a `keep_limits` turn would inherit
          from that task, but without its files and history.
        - `charge_to`: the ID of a task whose reported cost will include the cost of this task.
        - `project`: a name from `projects()`, instead of `type`. The task requests a change to that project, or asks
          a question about it if `read_only` is set.

        With `best_of=N`, N agents attempt the task, and `type` may be a list of types. The result is the smallest
        change that passes `check` in your local sandbox, and `info["comparison"]` describes all attempts.

        Raises `UsageError` for invalid arguments, and `Rejected` if the node refuses the task.
        """
        if project is not None:
            type, options = at_project(self.project(project), as_list(type), options)
        last_turn = self._continued(continues, options, key)
        if last_turn is not None and last_turn["state"] not in ENDED:
            raise UsageError(
                f"task {last_turn['id'][:8]} has not finished: wait for it before continuing the conversation"
            )
        fields = type_fields(type) | key_fields(shared, rerun) | work_fields(self._session, input, text, data, key)
        fields |= without_none(continues=last_turn and last_turn["id"])
        if keep_limits and last_turn is not None:
            fields["keep_limits"] = True
        fields |= without_none(settings_of=settings_of, charge_to=charge_to)
        parent = self.task(settings_of).info if settings_of and not last_turn else last_turn
        is_chat = keep_limits or settings_of is not None
        options = restricted(self._session, as_list(type), options, parent, keep_limits=is_chat)
        own = None
        if options.get("repo") or (last_turn and last_turn.get("repo")):
            from zenmesh.coding.conversation.project import Project

            own = Project(self._session, as_list(type), options, parent, is_chat=is_chat)
            fields |= own.fields
        fields |= option_fields(self._session, options, last_turn)
        if key is not None:
            fields |= digest_fields(self._session, fields)
        send = partial(send_task, self._session, fields)
        task = Task(self._session, undo_if_cancelled(send, self._cancel_task) if key is None else send())
        if own:
            own.remember(task.info)
        if last_turn is None and (handover := options.get("handover")):
            from zenmesh.coding.handover import authorship

            authorship.remember(task.id, handover[1])
        for warning in warnings_in(task.info, task.id):
            task._warn_once(warning)
        if sent := fields.get("files"):
            from zenmesh.client.new_rules import warn_of_earlier_tasks

            warn_of_earlier_tasks(self._session, str(sent))
        return task

    def run(
        self,
        type: str,
        input: object = None,
        *,
        text: str | None = None,
        data: bytes | BinaryIO | None = None,
        key: str | None = None,
        timeout: float | None = None,
        result_type: Any = Any,
        shared: bool | None = None,
        rerun: bool = True,
        **options: Unpack[TaskOptions],
    ) -> Any:
        """Submit a task and return its result, like `submit(...).result(...)`. A short task needs only one request.

        The task keeps running if the call raises `WaitTimeout`, or is interrupted or cancelled. To wait for it again,
        repeat the call with the same `key`.
        """
        check_result_type(result_type)
        session, deadline = self._session, Deadline(timeout, "the node did not confirm the submission")
        if uses_files(session, options):
            submit = partial(self.submit, type, input, text=text, data=data, key=key, shared=shared, rerun=rerun)
            task = deadline.run(partial(blocking(submit), **options))
            keep_if_cancelled()
        else:
            fields = type_fields(type) | key_fields(shared, rerun) | work_fields(session, input, text, data, key)
            fields |= option_fields(session, options)
            task = Task(session, session.retry("task/submit", fields, deadline, waits=True))
            for warning in warnings_in(task.info, task.id):
                task._warn_once(warning)
        deadline.what = f"task {task.id[:8]} did not finish"
        return task._result(deadline, result_type)

    def check(self, tasks: str | Sequence[str], *, check: str | None = None, setup: str | None = None) -> Task:
        """Run a check on the results of one or more tasks in your local closed sandbox.

        `tasks` is a task ID or a list of IDs. The `check` and `setup` commands default to those that the tasks were
        submitted with. Returns a new task that compares the results in the same way as `best_of` does.
        """
        ids = [self.task(one).id if one == listing.LAST else one for one in as_list(tasks)]
        check_commands(fields := without_none(tasks=ids, check=check, setup=setup, key=new_key()))
        send = partial(self._session.retry, "task/check", fields)
        return Task(self._session, undo_if_cancelled(send, self._cancel_task))

    def _cancel_task(self, row: Mapping[str, Any]) -> None:
        self.call("task/cancel", {"task": row["id"]})

    @blocking
    def preview(self, *, continues: str | None = None, **options: Unpack[TaskOptions]) -> Preview:
        """Return a `Preview` of the files that `submit` would send with these arguments, without sending anything."""
        last_turn = self._continued(continues, options)
        return preview_of(self._session, restricted(self._session, (), options, last_turn), last_turn)

    def _continued(
        self, continues: str | Task | None, options: TaskOptions, key: str | None = None
    ) -> results.TaskInfo | None:
        if continues is None:
            return None
        if isinstance(continues, str):
            directory = options.get("repo") or options.get("dir")
            continues = listing.turn_to_continue(self._session, continues, directory, key)
        elif continues.info["state"] not in ENDED:
            continues.refresh()
        if continues.info.get("shared"):
            why = f"task {continues.id[:8]} is shared, so it cannot be part of a conversation: submit a new task"
            raise UsageError(Coded(Code.NOT_SHAREABLE, why))
        return continues.wait_for_checkpoint()

    def task(self, id: str | None = None, *, key: str | None = None, shared: bool | None = None) -> Task:
        """Return the task with the given ID or ID prefix, or the newest task with the given `key`.

        The ID "last" selects the latest turn or `zenmesh task submit` in the current directory. Raises `UsageError`
        if there is no such task.

        This node's own tasks are searched before the fleet's, unless `shared` is set for a key.
        """
        if (id is None) == (key is None):
            raise UsageError("specify either a task ID or a key")
        if key is not None:
            id = self._session.retry("task/find", {"key": key, "shared": shared})["id"]
        if id == listing.LAST:
            id = find_last_task(self._session)
        return Task(self._session, self._session.retry("task/show", {"task": id}))

    def tasks(
        self,
        *,
        state: results.TaskState | None = None,
        type: str | None = None,
        swarm: str | None = None,
        parent: str | None = None,
        key: str | None = None,
        key_prefix: str | None = None,
        since: datetime | timedelta | None = None,
        until: datetime | timedelta | None = None,
        unresolved: bool = False,
        shared: bool | None = None,
        caller: str | None = None,
        waiting_for: results.WaitKind | None = None,
        min_wait: timedelta | None = None,
        user: str | None = None,
        session: str | None = None,
    ) -> Generator[results.TaskInfo]:
        """Yield information about the matching tasks, newest first, without their results.

        Filter by `state`, agent `type`, the `swarm` that runs the task, the ID of the `parent` task, the exact
        `key`, or a `key_prefix`. `since` and `until` select tasks by when they ended, and accept a `datetime`, or a
        `timedelta` before now. With `unresolved`, yield only the failed tasks that have not been run again.
        `shared` selects only the fleet's tasks, or if false, only this node's own. With `caller`, yield only that
        swarm's requests to your hosted agents; `key` and `key_prefix` then refer to its keys. `waiting_for` and
        `min_wait` select open tasks by what they are waiting for, and for how long. `user` and `session` also
        select the tasks that theirs have started. For requests to hosted agents, they need `caller`.
        """
        fields = without_none(state=state, type=type, swarm=swarm, parent=parent, unresolved=unresolved or None)
        fields |= without_none(caller=caller, user=user, session=session) | finding.wait_filters(
            waiting_for, min_wait
        )
        yield from finding.matching(
            self._session, fields | finding.filters(key, key_prefix, since, until) | {"shared": shared}
        )

    def retry_tasks(
        self,
        ids: str | Sequence[str] | None = None,
        *,
        state: Literal["FAILED", "CANCELLED"] | None = None,
        type: str | None = None,
        swarm: str | None = None,
        key: str | None = None,
        key_prefix: str | None = None,
        since: datetime | timedelta | None = None,
        until: datetime | timedelta | None = None,
        dry_run: bool = False,
        shared: bool | None = None,
        accept_warnings: bool = False,
    ) -> results.Retried:
        """Run failed tasks again, as `Task.retry` does, and report what happened to each of them.

        Select the tasks by their `ids`, or with the filters of `tasks`. Without either, all unresolved failures are
        retried. With `dry_run`, nothing is started.
        """
        fields = without_none(state=state, type=type, swarm=swarm) | finding.filters(key, key_prefix, since, until)
        if ids is not None and fields:
            raise UsageError("specify either task IDs or filters, not both")
        chosen = finding.unresolved_ids(self._session, {**fields, "shared": shared}) if ids is None else as_list(ids)
        return finding.retry(self._session, chosen, dry_run=dry_run, accept_warnings=accept_warnings)

    def questions(self, *, shared: bool | None = None, for_callers: bool = False) -> Generator[results.OpenQuestion]:
        """Yield the open questions that workers have asked with `task.ask`, oldest first.

        `shared` narrows the list as in `tasks`. To answer one, call
        `client.task(question["task"]).answer(question["id"], value=...)`. Questions that your hosted agents have
        sent to their callers are listed only with `for_callers`.
        """
        yield from open_questions(self._session, shared=shared, for_callers=for_callers)

    def wait_for_question(self, timeout: float | None = None, *, shared: bool | None = None) -> results.OpenQuestion:
        """Wait until `questions` is not empty, and return the oldest question. It remains open until it is answered.

        Raises `WaitTimeout` after `timeout` seconds.
        """
        return wait_for_question(self._session, timeout, shared)

    def session(
        self, type: str, name: str, *, caller: str | None = None, shared: bool | None = None
    ) -> SessionSnapshot:
        """Return the current `state` and `info` of a session. The state of an unknown session is None.

        If there is both a shared and an unshared session, return the one that was used last, unless `shared` selects
        one. At the owner of a hosted agent, `caller` selects the swarm whose session it is.
        """
        return read_session(self._session, type=type, name=name, caller=caller, shared=shared)

    def sessions(
        self, type: str | None = None, *, prefix: str | None = None, shared: bool | None = None
    ) -> Generator[results.SessionInfo]:
        """Yield all sessions, or those of one `type` whose names start with `prefix`, without their state."""
        yield from list_sessions(self._session, type=type, prefix=prefix, shared=shared)

    def remove_session(self, type: str, name: str, *, caller: str | None = None, shared: bool | None = None) -> bool:
        """Erase a session's state, but not its tasks. Return False if the session did not exist.

        Raises `Rejected` if the session has unfinished tasks.
        """
        scopes = self._session.scopes(without_none(type=type, name=name, caller=caller, shared=shared))
        removals = [self.call("session/rm", fields) for fields in reversed(scopes)]
        for warning in (warning for result in removals for warning in warnings_in(result)):
            self._session.warn(warning)
        return any(result["removed"] for result in removals)

    def conversations(self, *, directory: StrPath | None = None) -> Generator[results.ConversationInfo]:
        """Yield all conversations, or only those about `directory`, starting with the most recently active."""
        for row in listing.rows(self._session, directory):
            yield blocking(listing.with_notes)(self._session, row)

    @blocking
    def conversation(
        self, id: str = "last", *, directory: StrPath | None = None, after: str | None = None
    ) -> results.ConversationTurns:
        """Return a conversation and its turns.

        `id` is the ID of any of its turns, or "last" for the latest conversation in `directory` (default: the current
        directory). If `after` is a turn ID, only later turns are included.
        """
        if id == listing.LAST:
            id = listing.last_in(self._session, directory)["id"]
        found = listing.show(self._session, id, after=after)
        return listing.with_notes(self._session, cast("results.ConversationTurns", found))

    @blocking
    def export_conversation(
        self, id: str = "last", *, program: str | None = None, directory: StrPath | None = None
    ) -> results.ExportedConversation:
        """Export a conversation's messages as a new session of your locally installed coding agent.

        `id` is interpreted as in `conversation`. `program` is "claude" or "codex", and defaults to the one that the
        conversation used. `directory` is where you will resume the session, and defaults to the directory that was
        sent. The result includes the command that resumes it.
        """
        from zenmesh.coding.handover.inbound import export

        self.task(self.conversation(id, directory=directory)["last_turn"]["id"]).wait_for_checkpoint()
        return export(self._session, self.conversation(id, directory=directory), program, directory)

    @blocking
    def remove_conversation(self, id: str) -> results.Removed:
        """Delete a finished conversation, and ask its lenders to delete their copies.

        `id` is interpreted as in `conversation`. The conversation's prompts are also removed from your chat history,
        and its applied changes can no longer be undone.
        """
        from zenmesh.client import notes
        from zenmesh.coding.conversation import prompts
        from zenmesh.coding.handover import authorship
        from zenmesh.files.borrower import journal

        if id == listing.LAST:
            id = listing.last_in(self._session, None)["id"]
        first, works = id, {id}
        with suppress(UsageError):  # the task is unknown or not part of a conversation
            found = self._session.retry("conversation/show", {"conversation": id, "results": False})
            first, works = found["id"], set(map(apply_id_of, found["turns"]))
        typed = prompts.typed_in(self._session, id)
        removed = cast("results.Removed", self.call("conversation/rm", {"conversation": id}))
        warnings = *prompts.forget(typed), *authorship.forget(first), *journal.forget(works)
        removed.setdefault("warnings", []).extend(warnings)
        notes.forget(first)
        return removed

    def remove_tasks(
        self,
        ids: Sequence[str] | None = None,
        *,
        user: str | None = None,
        session: str | None = None,
        caller: str | None = None,
        shared: bool | None = None,
    ) -> int:
        """Delete finished tasks, with their subtasks, results and keys. Return the number deleted.

        Select them by up to 1,000 `ids`, or by the filters of `tasks`. Warnings say what remains.
        """
        if ids is not None and not ids:
            return 0
        fields = without_none(tasks=ids, user=user, session=session, caller=caller, shared=shared)
        removed = finding.remove(self._session, self._session.scopes(fields))
        for warning in removed.get("warnings", ()):
            self._session.warn(warning)
        return int(removed["removed"])

    def map(
        self,
        type: str,
        inputs: Iterable[object],
        *,
        as_json: bool = False,
        key: str | None = None,
        timeout: float | None = None,
        result_type: Any = Any,
        shared: bool | None = None,
        rerun: bool = True,
        **options: Unpack[TaskOptions],
    ) -> Generator[Any]:
        """Run one task per input, and yield the results in input order.

        Strings and bytes are passed to the agent unchanged, unless `as_json` is set. Other values are encoded as
        JSON. `shared`, `rerun` and `options` are the same as for `submit`, and apply to every task. `result_type` is
        the same as for `Task.result`.

        If you stop iterating early, the remaining tasks are cancelled, unless you specify a `key`. With a key, the
        remaining tasks keep running, and repeating the call reuses their results.

        Raises `TaskFailed` at the first failed task, and `WaitTimeout` if the whole batch takes longer than `timeout`
        seconds.
        """
        check_result_type(result_type)
        deadline = Deadline(timeout, "the batch did not finish")
        tasks = self.map_tasks(
            type, inputs, as_json=as_json, key=key, timeout=timeout, shared=shared, rerun=rerun, **options
        )
        with closing(tasks):
            for task in tasks:
                yield task._result(deadline, result_type)

    def map_tasks(
        self,
        type: str,
        inputs: Iterable[object],
        *,
        as_json: bool = False,
        key: str | None = None,
        timeout: float | None = None,
        shared: bool | None = None,
        rerun: bool = True,
        **options: Unpack[TaskOptions],
    ) -> Generator[Task]:
        """Like `map`, but yield each finished `Task` instead of its result. Failed tasks are yielded too."""
        if isinstance(inputs, str | bytes):
            raise UsageError("inputs must be a list, not a single string: each character would become a task")
        session = self._session
        items = (
            data_fields(session, one) if isinstance(one, str | bytes) and not as_json else json_fields(session, one)
            for one in inputs
        )
        make_fields = blocking(self._batch_fields) if uses_files(session, options) else self._batch_fields
        if not key and ((session.shared if shared is None else shared) or options.get("session")):
            rerun = False  # its keys only recur if a failover repeats a submission
        common = make_fields(type, options) | key_fields(shared, rerun)
        yield from Batch(session, common, key, Deadline(timeout, "the batch did not finish")).run(items)

    def _batch_fields(self, type: str, options: TaskOptions) -> dict[str, object]:
        options = restricted(self._session, [type], options)
        common: dict[str, object] = {"type": type}
        if options.get("repo"):
            from zenmesh.coding.conversation.project import Project

            common |= Project(self._session, [type], options).fields
        common |= option_fields(self._session, options)
        return common | digest_fields(self._session, common)

    # plans

    @blocking
    def run_plan(
        self, file: StrPath | PlanFile, *, dry_run: bool = False, keep_base: bool | Callable[[str], bool] = False
    ) -> Plan:
        """Submit the steps of a plan file and return the `Plan`.

        Running the same file again submits only the steps that are missing or have changed. With `dry_run`, nothing
        is submitted.

        With `keep_base`, steps start from the same files as in the previous run, even if you have edited your files
        since then. A plan that is still running always keeps its files. `keep_base` can also be a function that is
        called for each repository with a completed step. The function receives a description of your changes, and
        returns whether to keep the old files.

        Raises `UsageError`, with a line number for each error, if the file is invalid.
        """
        from zenmesh.plans.plan import run
        from zenmesh.plans.plan_file import PlanFile

        read = file if isinstance(file, PlanFile) else PlanFile(Path(file).expanduser())
        return run(self._session, read, self.agents(), dry_run=dry_run, keep_base=keep_base)

    def plan(self, name: str) -> Plan:
        """Return the plan with the given name."""
        from zenmesh.plans.plan import Plan

        return Plan(self._session, self._session.retry("plan/show", {"name": name}))

    def plans(self) -> list[results.PlanSummary]:
        """List the plans on this node, newest first."""
        return list(self._session.retry("plan/list")["plans"])

    # reviews of changes to this node's projects

    def reviews(self, *, all: bool = False) -> list[results.Review]:
        """List the changes to your projects that are awaiting review, oldest first.

        With `all`, list every review that the node still stores.
        """
        return list(self._session.retry("review/list", {"all": all})["reviews"])

    def review(self, id: str) -> results.Review:
        """Return the review with the given ID or ID prefix, including its diff."""
        return self._review("show", id)

    def accept_review(self, id: str, *, branch: str | None = None, comment: str | None = None) -> results.Review:
        """Accept a change, commit it to a new branch, and return the updated review.

        `branch` overrides the default branch name, and `comment` is shown to the borrower. Your working tree and
        other branches are not modified.
        """
        return self._review("accept", id, branch=branch, comment=comment)

    def reject_review(self, id: str, *, comment: str | None = None) -> results.Review:
        """Reject a change and return the updated review. `comment` is shown to the borrower."""
        return self._review("reject", id, comment=comment)

    def send_back(self, id: str, comment: str) -> results.Review:
        """Ask the agent to revise a change, with `comment` as its next prompt. Return the updated review."""
        return self._review("send-back", id, comment=comment)

    def _review(self, action: str, id: str, **fields: object) -> results.Review:
        return cast("results.Review", self._session.retry(f"review/{action}", without_none(review=id, **fields)))

    # agents and leases

    def agents(self) -> results.Agents:
        """List this node's agents and the agents that other swarms offer to it."""
        return cast("results.Agents", self._session.retry("agents"))

    def schema(self, type: str, *, to: str | None = None, timeout: float | None = None) -> results.AgentSchema:
        """Return an agent type's description, and the JSON Schemas of its input and result.

        `to` is the lender to ask. By default, this is your own swarm, or else a lender with the most common schema.
        The lender wrote the text, so treat it as untrusted. A task that may submit subtasks can also call this.

        Waits while the lender is offline or its agent is starting. Raises `UsageError` if nobody lends this type.
        """
        deadline = Deadline(timeout, f"the schema of {type} is not available")
        fields = without_none(type=type, swarm=to)
        return cast("results.AgentSchema", self._session.retry("agents/schema", fields, deadline))

    @blocking
    def lend(
        self,
        /,
        type: str,
        worker: Worker | None = None,
        *,
        count: int | None = None,
        concurrency: int | None = None,
        to: str | Sequence[str] | None = None,
        closed: bool | None = None,
        read: StrPath | Sequence[StrPath] | None = None,
        env: str | Sequence[str] | Mapping[str, str] | None = None,
        force: bool = False,
        hosted: bool | None = None,
        requests_per_day: int | None = None,
        subtask_depth: int | None = None,
        memory_prefix: str | None = None,
        topic_prefix: str | None = None,
        **settings: object,
    ) -> dict[str, Any]:
        """Lend agents of the given `type`, like `zenmesh lend`, and return the same result as `zenmesh lend --json`.

        `worker` is "module:function", a top-level function of a module, or a command as a list. A function receives a
        `zenmesh.agent.Task`, and runs in a separate process with this program's interpreter and `sys.path`. If the
        type already exists, only the arguments that you specify are changed. If its code has changed, its workers
        restart after their current task, and the result lists the type under "code_changed". If the new code cannot
        be imported, this raises `UsageError` and the old code keeps serving.

        - `count`: the number of processes.
        - `concurrency`: the number of tasks that each process runs concurrently. More than 1 requires an async
          function. Defaults to the value in the function's `@agent` decorator, or 1.
        - `to`: the swarms that may borrow the agents, or "*" for all members. Defaults to this swarm and its fleet.
        - `closed`: whether to run the agents in the closed sandbox. Defaults to True, except in a `LocalFederation`.
        - `read`: additional paths that the sandbox exposes.
        - `env`: the agents' environment variables, as a mapping, or as names whose values come from the node.
        - `force`: deploy code even if it would break an unfinished task, or if a hosted agent stops being hosted.
        - `hosted`: run other swarms' requests as this node's own tasks, like `@agent(hosted=True)`. To lend a
          function or a `lines` program outside your fleet, specify True or False, here or in its decorator.
        - `requests_per_day`: a hosted agent's limit for each calling swarm, or 0 for no limit.
        - `subtask_depth`, `memory_prefix`, `topic_prefix`: a hosted agent's access to this node, as in `submit`.
        - `settings`: any other fields of a pool in config.toml, such as `cost` or `max_duration_s`. A pool that
          uses a model gets a daily quota for each borrower, and a warning reports it unless you pass `usd_per_day` or
          `tokens_per_day`.

        This edits the node's config.toml, so it raises `UsageError` for a remote node and inside a task.
        """
        from zenmesh.client import lending

        lists = {"lend_to": to, "readable": read, "environment": env}
        settings |= without_none(**{name: lending.as_list(value) for name, value in lists.items()})
        settings |= without_none(command=worker and lending.command_of(worker), count=count, closed=closed)
        settings |= without_none(concurrency=concurrency, hosted=hosted, requests_per_day=requests_per_day)
        settings |= without_none(subtask_depth=subtask_depth, memory_prefix=memory_prefix, topic_prefix=topic_prefix)
        lent = lending.change_pool(self._home, self._helper, type, settings, force=force)
        for warning in (*warnings_in(lent), *lending.environment_warnings(self._helper, lent["pool"])):
            self._session.warn(warning)
        return lent

    @blocking
    def stop_lending(self, type: str) -> None:
        """Remove this node's agents of the given `type`, like `zenmesh lend --stop`. Running tasks finish."""
        from zenmesh.client import lending

        lending.change_pool(self._home, self._helper, type, None)

    def trust(self, *swarms: str, remove: bool = False) -> list[str]:
        """Add trusted lenders, or `remove` them, like `zenmesh trust`. Return the resulting list.

        A task without `to` runs only in this swarm, in its fleet, or at a trusted lender. `"*"` means every member.
        """
        from zenmesh.client import lending

        if swarms:
            return lending.change_trust(self._home, swarms, remove=remove)
        return self.status().get("trusted", ["*"])

    def projects(self) -> list[results.OfferedProject]:
        """List the projects that this swarm can send requests to, including those whose owners are offline."""
        return self.agents()["projects"]

    def project(self, name: str) -> results.OfferedProject:
        """Return the project with the given name, such as "api" or "alice/api".

        Raises `Rejected` if there is no such project, and `UsageError` if the name is ambiguous.
        """
        return find_project(name, self.projects())

    def all_agents(self, wait_s: float = 3) -> list[results.MemberAgents]:
        """List every member's pools and agents, and who is leasing them.

        Waits up to `wait_s` seconds for the members to respond.
        """
        return list(self._session.retry("federation/agents", {"wait_s": wait_s})["members"])

    def lease(
        self,
        type: str,
        count: int = 1,
        *,
        duration_s: int = 7200,
        budget: float | None = None,
        to: str | None = None,
        context: str | None = None,
        priority: results.Priority = "normal",
        wait_s: float = 0,
    ) -> list[results.Lease]:
        """Lease up to `count` agents of the given type for `duration_s` seconds, and return the granted leases.

        You may receive fewer than you requested. `budget` caps the hourly price, `to` selects the lending swarm, and
        `context` is a note for the lender. To run a task on a leased agent, pass the lease ID to `submit` as `lease`.

        If no agent is free, this waits for up to `wait_s` seconds, and then raises `Rejected`. Waiting requests are
        served in order of `priority`, which is also the default priority of tasks that you submit to the lease.
        """
        fields = without_none(type=type, count=count, duration_s=duration_s, budget=budget, swarm=to, context=context)
        fields["priority"] = priority
        deadline = Deadline(wait_s, "no agent became available")
        while True:
            poll_s = math.ceil(min(_LEASE_POLL_S, deadline.left_s))
            request = partial(self.call, "lease/request", fields | {"wait_s": poll_s})
            try:
                return list(undo_if_cancelled(request, self._release_granted)["leases"])
            except Rejected as error:
                if error.retry_after_s is None or deadline.left_s <= 0:
                    raise

    def _release_granted(self, granted: Mapping[str, Any]) -> None:
        for lease in granted["leases"]:
            self.release(lease["id"])

    def release(self, lease: str) -> results.Lease:
        """End the lease with the given ID, returning the agent to its lender. Return the updated lease."""
        return cast("results.Lease", self.call("lease/release", {"lease": lease}))

    def leases(self) -> results.Leases:
        """List this node's leases and bookings, both as a borrower and as a lender."""
        return cast("results.Leases", self._session.retry("leases"))

    def book(
        self,
        type: str,
        count: int = 1,
        *,
        at: datetime | str | None = None,
        within_s: int = 0,
        duration_s: int = 7200,
        budget: float | None = None,
        to: str | None = None,
        dry_run: bool = False,
        context: str | None = None,
    ) -> results.Negotiation:
        """Reserve agents in advance by booking the best offer. Return the offers and the outcome.

        The booking starts at `at` (default: now) or up to `within_s` seconds later, and lasts `duration_s` seconds.
        `at` can be a string such as "tomorrow 9:30". With `dry_run`, the offers are listed but nothing is booked. The
        other arguments are the same as for `lease`.
        """
        from zenmesh.common.times import parse_time

        at_s = parse_time(at, time.time()) if isinstance(at, str) else at.timestamp() if at else None
        fields = without_none(
            type=type, count=count, duration_s=duration_s, within_s=within_s, budget=budget, swarm=to
        )
        fields |= without_none(
            at_ms=None if at_s is None else max(0, round(at_s * 1000)), book=not dry_run, context=context
        )
        request = partial(self.call, "booking/request", fields)
        return cast("results.Negotiation", undo_if_cancelled(request, self._release_booked))

    def _release_booked(self, negotiation: Mapping[str, Any]) -> None:
        for booking in negotiation["bookings"]:
            self.release_booking(booking["id"])

    def release_booking(self, booking: str) -> results.Booking:
        """Release a booking that this node made as a borrower, and return the updated booking."""
        return cast("results.Booking", self.call("booking/release", {"booking": booking}))

    def cancel_booking(self, booking: str) -> results.Booking:
        """Cancel another swarm's booking of this node's agents, and return the updated booking."""
        return cast("results.Booking", self.call("booking/cancel", {"booking": booking}))

    # migrations

    def migrate(
        self, agent: str, *, to: str | None = None, wait: bool = True, timeout: float | None = None
    ) -> results.Move:
        """Migrate one of this node's working agents to another swarm, optionally specified by `to`.

        Returns the migration, whose `state` reports the outcome. By default, this waits for the migration to end, and
        raises `WaitTimeout` after `timeout` seconds. With `wait=False`, it returns once the migration has started.
        """
        deadline = Deadline(timeout, f"the migration of {agent} did not finish")
        move = self.call("migrate", without_none(agent=agent, swarm=to))
        while wait and move["state"] == "MOVING":
            deadline.pause(_LOOK_S)
            found = self._session.retry("migrations", {"move": move["id"]}, deadline)["migrations"]
            move = found[0] if found else {**move, "state": "ABORTED", "cause": "the node restarted"}
        return cast("results.Move", move)

    def migrations(self) -> list[results.Move]:
        """List this node's outgoing migrations."""
        return list(self._session.retry("migrations")["migrations"])

    def cancel_migration(self, id: str) -> results.Move:
        """Cancel a migration, so that the agent remains on this node.

        This fails once the agent has been transferred.
        """
        return cast("results.Move", self.call("migration/cancel", {"move": id}))

    def drain(self, *, undo: bool = False, wait: bool = False, timeout: float | None = None) -> results.Drain:
        """Stop accepting new tasks and migrate running work to other swarms. Return the drain status.

        With `undo`, resume accepting tasks. With `wait`, block until all agents are idle, no migration is in progress
        and all once-only results are stored, and raise `WaitTimeout` after `timeout` seconds.
        """
        deadline = Deadline(timeout, "the node did not finish draining")
        state = self.call("drain", {"undo": undo})
        while wait and state["draining"] and (state["working"] or state.get("moving") or state.get("unstored")):
            deadline.pause(_LOOK_S)
            state = self._session.retry("drain/status", None, deadline)
        return cast("results.Drain", state)

    # the federation

    def status(self) -> results.Status:
        """Return the node's full status, as reported by `zenmesh status --json`."""
        return cast("results.Status", self._session.retry("status"))

    def members(self) -> list[results.Member]:
        """List the federation's current and former members."""
        return list(self._session.retry("members")["members"])

    def propose(
        self, subject: results.Subject, action: str, details: Mapping[str, object], *, deadline_s: int = 60
    ) -> str:
        """Submit a proposal for the federation to vote on, and return the proposal ID.

        `details` contains the parameters of `action`, which can specify swarms by name or ID. `deadline_s` is the
        voting period in seconds. Use `decision` to wait for the outcome. For example:
        `propose("CUSTOM", "deploy", {"version": "v2"})`.
        """
        fields = {"subject": subject, "action": action, "details": dict(details), "deadline_s": deadline_s}
        return str(self.call("propose", fields)["proposal"])

    def proposals(self) -> list[results.OpenProposal]:
        """List the proposals that are open for voting."""
        return list(self._session.retry("proposals")["proposals"])

    def vote(
        self, proposal: str, choice: Literal["approve", "reject", "abstain"], reason: str = "", *, keep: bool = False
    ) -> None:
        """Cast this node's vote on a proposal, with an optional `reason`.

        If too few voters are reachable, this raises `NoQuorum`. With `keep`, the node stores the vote rather than
        raising that error.
        """
        self.call("vote", without_none(proposal=proposal, choice=choice, reason=reason, keep=keep or None))

    def decision(self, proposal: str, timeout: float | None = None) -> results.ProvenDecision:
        """Wait until a proposal is decided, and return the decision with its proof.

        Raises `WaitTimeout` after `timeout` seconds.
        """
        deadline = Deadline(timeout, f"proposal {proposal[:8]} was not decided")
        fields = {"proposal": proposal}
        while True:
            with suppress(NoQuorum):  # the proposal is still open
                return cast("results.ProvenDecision", self._session.wait_once("decisions", fields, deadline))
            deadline.pause()

    def decisions(self, since: int = 0) -> list[results.Decision]:
        """List the federation's decisions, starting at the consensus height `since`."""
        return list(self._session.retry("decisions", {"since": since})["decisions"])

    def publish(self, topic: str, value: object, *, replicated: bool = False) -> None:
        """Publish a JSON value to all members, and return once this node has persisted it.

        With `replicated=True`, also wait until enough other members have stored it. Raises `UsageError` if the
        message exceeds 16,000 bytes.
        """
        publish(self._session, topic, [value], replicated)

    def publish_many(self, topic: str, values: Iterable[object], *, replicated: bool = False) -> None:
        """Publish each value as a message, in order. This is much faster than calling `publish` in a loop.

        Up to 160,000 bytes are published atomically. Larger batches are split into several requests.
        """
        publish(self._session, topic, values, replicated)

    def subscribe(
        self,
        prefix: str = "",
        *,
        cursor: str | None = None,
        replay: bool = False,
        timeout: float | None = None,
        on_gap: Callable[[MessagesMissed], object] | None = None,
        on_cursor: Callable[[str], object] | None = None,
    ) -> Subscription:
        """Subscribe to the topics that start with `prefix`, and return an iterator over their messages.

        The subscription starts now, or after `cursor`. Without a cursor, `replay=True` starts with the oldest
        retained messages. If messages were missed, iteration calls `on_gap`, or raises `MessagesMissed` if that is
        None. It raises `WaitTimeout` if no message arrives for `timeout` seconds.

        To resume after a restart, save each cursor that is passed to `on_cursor`. It is called when you ask for the
        next message, when a `with` block ends without an exception, and as messages on other topics are skipped.
        """
        return Subscription(self._session, prefix, cursor, replay, timeout, on_gap, on_cursor)

    def follow_decisions(self, since: int = 0, timeout: float | None = None) -> Generator[results.FollowedDecision]:
        """Yield each decision from height `since` onwards, waiting for new ones as they are made.

        The order is the same on every node. Raises `Rejected` if some of the requested decisions are no longer
        retained, and `WaitTimeout` after `timeout` seconds.
        """
        fields = {"since": since}
        deadline = Deadline(timeout, "no further decision was made")
        for page in self._session.poll("decisions/follow", lambda: fields, deadline):
            fields["since"] = page["next"]
            yield from page["decisions"]


connect = Client
