"""The `Task` handle: wait for a task, stream its output, and retrieve its result and files."""

from __future__ import annotations

import base64
import json
import threading
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar, cast, overload

from zenmesh.client.cancelling import CONFIRM_S, await_confirmation, too_late
from zenmesh.client.finding import read_input, retry
from zenmesh.client.paging import read_rows
from zenmesh.client.questions import NO_VALUE, first_question, open_questions
from zenmesh.client.session import Session, encode, without_none
from zenmesh.client.stream import Stream
from zenmesh.client.submission import Paths, Patterns, apply_id_of, as_list, attachments, is_rewind, new_key
from zenmesh.client.target import StrPath
from zenmesh.client.transport import TaskSocketTransport
from zenmesh.client.typed_values import check_result_type, load_result, value_fields
from zenmesh.codes import OF_FILES, OF_REPLAY, Code, Coded, Serious, prefixed
from zenmesh.common.coded_rows import warnings_in
from zenmesh.common.consent import CONSENT, DURABLE
from zenmesh.common.log_notes import note_in
from zenmesh.common.option_names import reword
from zenmesh.common.text import clean
from zenmesh.common.waiting import Deadline, blocking, call_back, pause
from zenmesh.errors import Rejected, TaskCancelled, TaskFailed, UsageError, WaitTimeout, ZenmeshError

if TYPE_CHECKING:
    from zenmesh.coding.handover.masking import Secrets
    from zenmesh.files import Branch, Change
    from zenmesh.files.borrower.branch import Describe
    from zenmesh.files.trees.store import Chunks
    from zenmesh.results import OpenQuestion, TaskEvent, TaskInfo, TaskMessage, TaskTree

T = TypeVar("T")

ENDED = ("DONE", "FAILED", "CANCELLED")
UNFINISHED = {"FAILED": "failed", "CANCELLED": "was cancelled"}
CHECKPOINT_POLL_S = 0.1
ATTACHED_EVERY_S = 10.0  # the node waits 30 s for the next heartbeat


class Event(NamedTuple):
    """One line of a task's live output.

    `seq` is the sequence number, which `Task.events` accepts as `after`. `kind` is "text", "thought" or "tool" for a
    coding agent, and "stdout" or "stderr" for a plain program. `text` is the raw line: use `str(event)` to print it
    safely.
    """

    seq: int
    kind: str
    text: str

    def __str__(self) -> str:
        """Return the line with control characters replaced, because output from another swarm is untrusted."""
        return printable(self.text if self.kind in ("text", "stdout", "stderr") else f"[{self.kind}] {self.text}")


def printable(text: str) -> str:
    """Replace control characters with question marks."""
    return "\t".join(map(clean, text.split("\t")))


class Task:
    """A handle to a task, as returned by `Client.submit` and `Client.task`.

    The node stores the task, so it outlives this object and your program. `id` is the task ID, which you can pass to
    `Client.task` later. `info` is the state most recently fetched from the node.
    """

    def __init__(self, session: Session, info: dict[str, Any]) -> None:
        self._session = session
        self.info = cast("TaskInfo", info)
        self.id = self.info["id"]
        self._warned: set[str] = set()
        self._shown: list[str] = []  # the IDs of the worker's questions that this handle has last returned

    def __repr__(self) -> str:
        return f"<Task {self.id[:8]} {self.info['type']} {self.info['state']}>"

    def refresh(self) -> TaskInfo:
        """Fetch the task's current state from the node, store it in `info`, and return it."""
        return self._update(self._session.retry("task/show", {"task": self.id}))

    def wait(self, timeout: float | None = None, *, on_change: Callable[[TaskInfo], None] | None = None) -> TaskInfo:
        """Wait until the task has finished, successfully or not, and return its final `info`.

        `on_change` is called with the task's state as it is updated. Raises `WaitTimeout` after `timeout` seconds, in
        which case the task keeps running.
        """
        return self._wait(self._deadline(timeout), on_change)

    def _wait(self, deadline: Deadline, on_change: Callable[[TaskInfo], None] | None = None) -> TaskInfo:
        # Without `shared`, the node searches its own tasks first. A task's socket rejects the field.
        shared = (self.info.get("shared") and not isinstance(self._session.transport, TaskSocketTransport)) or None
        answers = self._session.poll(
            "task/wait",
            lambda: without_none(task=self.id, seen=self.info["revision"] if on_change else None, shared=shared),
            deadline,
        )
        while self.info["state"] not in ENDED:
            self._update(next(answers), deadline)
            if on_change:
                call_back(on_change, self.info)
        for warning in warnings_in(self.info, self.id):
            if warning.code in (Code.LENDER_WARNING, *OF_REPLAY):  # these concern the result, however old they are
                self._warn_once(warning)
        self._warn_of_check()
        return self.info

    def wait_for_checkpoint(self) -> TaskInfo:
        """Wait until the coding agent of a cancelled task has saved its work, and return `info`.

        Saving takes a few seconds. This returns immediately if no checkpoint is pending.
        """
        while self.info.get("checkpoint_due"):
            pause(CHECKPOINT_POLL_S)
            self.refresh()
        return self.info

    def events(
        self, timeout: float | None = None, *, after: int = 0, on_change: Callable[[TaskInfo], None] | None = None
    ) -> Generator[Event]:
        """Yield the task's live output line by line until the task finishes.

        To resume a stream, pass the `seq` of the last event that you received as `after`. `on_change` is called with
        the task's state as it is updated. Raises `WaitTimeout` after `timeout` seconds.
        """
        for event in self._events({}, after, self._deadline(timeout), on_change):
            yield Event(event["seq"], event["kind"], event["text"])

    def stream(
        self,
        timeout: float | None = None,
        *,
        after: str | None = None,
        waiting: bool = False,
        cancel_on_close: bool = False,
    ) -> Stream:
        """Iterate over the values that the agent writes with `task.write`, from the start until the task finishes.

        A `StreamRestart` means that the agent has started again, and a `StreamGap` stands for missing values. To
        resume, pass the iterator's `cursor` as `after`, even in another process or after the task has finished.

        With `waiting`, the iterator also yields a `Waiting` marker for each open question, after the values that were
        written before it. With `cancel_on_close`, closing the iterator or leaving its `for` loop cancels the task,
        except directly after such a marker.

        After the last value, the iterator raises `TaskFailed` or `TaskCancelled` unless the task succeeded. It raises
        `WaitTimeout` after `timeout` seconds.
        """
        deadline = self._deadline(timeout)
        return Stream(
            self._session,
            self.id,
            after or "",
            deadline,
            lambda: self._result(deadline, Any),
            shared=bool(self.info.get("shared")),
            waiting=waiting,
            cancel=self._cancel_without_waiting if cancel_on_close else None,
            on_question=self._note_shown,
        )

    def typed_events(
        self,
        timeout: float | None = None,
        *,
        after: int = 0,
        follow: bool = True,
        on_change: Callable[[TaskInfo], None] | None = None,
        attached: bool = False,
    ) -> Generator[TaskEvent]:
        """Yield structured events until the task finishes.

        Events describe output lines, tool calls, diffs, to-do lists, waits and cost. With `follow=False`, yield only
        the events recorded so far. `timeout`, `after` and `on_change` are the same as for `events`.

        With `attached=True`, the agent may ask questions and wait for you to call `answer`. The task remains attached
        until 30 seconds after you close the generator.
        """
        with self._attached() if attached else nullcontext():
            for event in self._typed_events(self._deadline(timeout), after, follow, on_change):
                if event["kind"] == "question":
                    self._note_shown(event)
                yield event

    @contextmanager
    def _attached(self) -> Iterator[None]:
        """Keep this client attached to the task during the block, by sending heartbeats from a thread.

        Without heartbeats, the node would assume that the client has left while the user is still typing an answer.
        """
        gone = threading.Event()

        def tell() -> None:
            with suppress(ZenmeshError):  # the reader of the events gets the same error
                self._session.call("task/events", {"task": self.id, "after": 1 << 53, "attached": True})

        def repeat() -> None:
            while not gone.wait(ATTACHED_EVERY_S):
                tell()

        tell()
        threading.Thread(target=repeat, daemon=True).start()
        try:
            yield
        finally:
            gone.set()

    def _typed_events(
        self, deadline: Deadline, after: int, follow: bool, on_change: Callable[[TaskInfo], None] | None
    ) -> Generator[TaskEvent]:
        fields: dict[str, object] = {"typed": True}
        first = self._session.retry("task/events", {"task": self.id, "after": after, **fields}, deadline)
        if first["task"]["state"] not in ENDED:
            self._update(first["task"], deadline)
        if on_change:
            call_back(on_change, first["task"])
        yield from first["events"]
        if follow:
            yield from self._events(fields, first["next"], deadline, on_change)

    def _events(
        self, fields: dict[str, object], after: int, deadline: Deadline, on_change: Callable[[TaskInfo], None] | None
    ) -> Generator[TaskEvent]:
        cursor = {"task": self.id, "after": after, **fields}
        for page in self._session.poll("task/events", lambda: cursor, deadline):
            if page["task"]["state"] not in ENDED:  # this response omits the result of a finished task
                self._update(page["task"], deadline)
            if on_change:
                call_back(on_change, page["task"])
            yield from page["events"]
            if page["ended"]:
                self._wait(deadline)
                return
            cursor["after"] = page["next"]

    def say(self, text: str, attach: Paths = (), *, key: str | None = None) -> Task:
        """Send a message to this conversation's agent, and return the turn that receives it.

        If a turn is running, the message steers it. Otherwise, a new turn continues with the previous turn's files.
        If a turn finishes just before the message arrives, a new turn is created for the message. The new turn's ID
        is in the finished turn's `info["next_turn"]`.

        `attach` lists images or documents to attach, and `key` is an idempotency key. The call returns once the node
        has persisted the message. Raises `Rejected` if a new turn would send a file that your ignore rules now
        exclude.
        """
        fields = without_none(text=text, attachments=attachments(self._session, attach), key=key or new_key())
        return self._steer("task/say", fields | {"shared": self.info.get("shared")})

    def answer(
        self,
        id: str | None = None,
        *,
        answers: Mapping[str, str | Sequence[str]] | None = None,
        text: str | None = None,
        approve: bool | None = None,
        value: object = NO_VALUE,
        key: str | None = None,
        user: str | None = None,
    ) -> Task:
        """Answer the agent's question, and return the turn that receives the answer.

        `id` identifies the question. For a coding agent, it defaults to the open one. Answer field by field with
        `answers`, or in free form with `text`. To respond to a proposed plan, set `approve` and optionally add a
        comment in `text`. If the last turn ended with a plan, the answer starts a new turn.

        To answer a question from a worker's `task.ask`, pass the answer as `value`, for example a `bool` or a
        pydantic model. An answer of the wrong type raises `UsageError`, and the question stays open. The first valid
        answer is final: repeating it succeeds, and a different one raises `Rejected`. `id` defaults to the question
        that this handle last returned, for example from `wait_for_question`, or else to the task's first question.
        An answer with an idempotency `key` never answers a second question. `user` names the person who is answering,
        and appears in the task's `tree`.

        Your own node may also ask for permission, for example to let the agent request a change. To approve such a
        request, you must specify its `id`.
        """
        if not isinstance(id, str | None):
            raise UsageError("the first argument is the question's ID: pass the answer as `value`")
        by_field = answers and {name: as_list(one) for name, one in answers.items()}
        fields = without_none(answers=by_field, text=text, approve=approve, key=key or new_key(), user=user)
        fields |= {} if value is NO_VALUE else value_fields("value", value, "answer")
        meant = self._default_question() if id is None else id
        try:
            turn = self._send_answer(fields, meant)
        except UsageError as error:
            if id is not None or error.error_code != Code.KEY_REUSED:
                raise
            return self._send_answer(fields, None)  # it repeats the key's answer to an earlier question
        self._shown = [one for one in self._shown if one != meant]
        return turn

    def _send_answer(self, fields: dict[str, object], id_: str | None) -> Task:
        try:
            return self._steer("task/answer", fields | without_none(id=id_))
        except UsageError as error:
            if id_ is not None or error.error_code != Code.NODE_TOO_OLD:
                raise
            events = self._session.retry("task/events", {"task": self.id, "typed": True})["events"]
            if (first := first_question(events, self.tree())) is None:
                raise
            return self._send_answer(fields, first)

    def _default_question(self) -> str | None:
        """Return the ID of the question for an answer that names none. None leaves the choice to the node."""
        if (question := self.refresh().get("question")) and not question["id"].startswith(DURABLE):
            return None if question["id"].startswith(CONSENT) else question["id"]
        if len(self._shown) > 1:
            raise UsageError(f"task {self.id[:8]} has several open questions: specify `id`")
        return next(iter(self._shown), None)

    def send(self, name: str, value: object = None, *, key: str | None = None) -> None:
        """Store a message for this task, which its worker takes with `task.receive(name)`, now or later.

        `value` is JSON data, a pydantic model or a dataclass. The call returns once the node has persisted it.
        Repeating a `key` stores nothing, even after the task has ended.

        Raises `Rejected` if the task has ended, has too many messages, or has a different message with this `key`.
        Raises `UsageError` if the message is too large, or if the worker is waiting for another type.
        """
        fields = {"task": self.id, "name": name, "key": key or new_key(), **value_fields("value", value, "message")}
        if (row := self._session.retry("task/send", fields))["state"] not in ENDED:  # it would lack the result
            self._update(row)

    def messages(self) -> list[TaskMessage]:
        """Return the messages that were sent to this task, oldest first, and whether it has received each."""
        return list(read_rows(self._session, "task/messages", {"task": self.id, "limit": 1000}, "messages"))

    def tree(self) -> TaskTree:
        """Return the task's attempts, steps, questions and subtasks, with their times, lenders, releases and costs.

        If the task has failed, the result also names the subtask in which the failure began, and has its traceback.
        """
        return cast("TaskTree", self._session.retry("task/tree", {"task": self.id}))

    def questions(self) -> list[OpenQuestion]:
        """Return the open questions that this task and its subtasks have asked with `task.ask`, oldest first."""
        found = list(open_questions(self._session, self.id))
        self._note_shown(*found)
        return found

    def wait_for_question(self, timeout: float | None = None) -> TaskEvent | None:
        """Wait until this task or one of its subtasks has an open question, and return the oldest one.

        Returns None once the task has finished. Raises `WaitTimeout` after `timeout` seconds.
        """
        deadline = self._deadline(timeout)
        answers = self._session.poll("task/wait", lambda: {"task": self.id, "seen": self.info["revision"]}, deadline)
        self._update(self._session.retry("task/show", {"task": self.id}, deadline), deadline)
        while self.info["state"] not in ENDED and not self.info.get("question"):
            self._update(next(answers), deadline)
        if question := self.info.get("question"):
            self._note_shown(question)
        return question

    def _note_shown(self, *questions: Mapping[str, Any]) -> None:
        self._shown = [one["id"] for one in questions if one["id"].startswith(DURABLE)] or self._shown

    def _steer(self, operation: str, fields: dict[str, object]) -> Task:
        self._check_next_turn()
        row = self._session.retry(operation, {"task": self.id, **fields})
        if row["state"] in ENDED:  # the response omits the result of a finished task
            row = self._session.retry("task/show", {"task": row["id"]})
        return self._turn_of(row)

    def _turn_of(self, row: dict[str, Any]) -> Task:
        """Return the handle of the turn that `row` describes, and report its new warnings."""
        turn = self if row["id"] == self.id else Task(self._session, {**row, "warnings": []})
        turn._update(row)
        return turn

    @blocking
    def _check_next_turn(self) -> None:
        """Raise Rejected if sending a message would start a turn with files that the user has since excluded.

        If the last turn is still running, this gives a warning rather than an error. That turn's lender already has
        the files, and the user must remain able to send messages to the running agent.
        """
        from zenmesh.files import DirectoryError
        from zenmesh.files.borrower.withdrawn import newly_excluded_files

        last: Mapping[str, Any] = self.info
        with suppress(UsageError, Rejected):  # not a conversation turn, or a task socket forbids this operation
            found = self._session.retry("conversation/show", {"conversation": self.id, "results": False})
            last = self._session.retry("task/show", {"task": found["last_turn"]["id"], "peek": True})
        if not (sent := last.get("sent_files")):
            return
        _follow_excludes(last)
        short, has_ended = last["id"][:8], last["state"] in ENDED
        try:
            names = newly_excluded_files(bytes.fromhex(sent), self._session.chunks())
        except DirectoryError as error:
            if has_ended:
                raise Rejected(f"nothing was sent: {error}") from error
            self._warn_once(str(error))
            return
        if names and has_ended:
            advice = f"use `zenmesh task submit --continue {short}` to continue without the excluded files"
            raise Rejected(
                Coded(
                    Code.NEWER_RULES,
                    f"a new turn would resend {names}, which your ignore rules now exclude: {advice}",
                )
            )
        if names:
            advice = f"run `zenmesh task cancel {short}` to avoid sending the excluded files to more lenders"
            self._warn_once(
                Coded(
                    Code.NEWER_RULES, f"task {short} contains {names}, which your ignore rules now exclude: {advice}"
                )
            )

    @overload
    def result(self, timeout: float | None = None, *, result_type: type[T]) -> T: ...

    @overload
    def result(self, timeout: float | None = None, *, result_type: Any = Any) -> Any: ...

    def result(self, timeout: float | None = None, *, result_type: Any = Any) -> Any:
        """Wait for the task to finish, and return its result: a JSON value, or the text that a plain program printed.

        With `result_type`, such as a pydantic model or `list[int]`, validate the result and convert it to that type.

        Raises `TaskFailed` if the task failed or its result is invalid, and `TaskCancelled` if it was cancelled.
        Raises `WaitTimeout` after `timeout` seconds, in which case the task keeps running.
        """
        check_result_type(result_type)
        return self._result(self._deadline(timeout), result_type)

    def _result(self, deadline: Deadline, result_type: Any) -> Any:
        info = self._wait(deadline)
        code = info.get("error_code") or ""
        if info["state"] == "CANCELLED":
            message = info["error"] if info.get("cleans_up") else None
            if info.get("hosted") and info["error"]:  # the owner may have cancelled it, or refused a retry
                message = f"task {self.id[:8]}: {printable(' '.join(info['error'].splitlines()))}"
            why = f": {printable(' '.join(info['error'].splitlines()))}" if info["error"] else ""
            raise TaskCancelled(Coded(code, message or f"task {self.id[:8]} was cancelled{why}"), self.id)
        if info["state"] == "FAILED":
            message = f"task {self.id[:8]} failed: {printable(' '.join((info['error'] or '').splitlines()))}"
            raise reword(TaskFailed(Coded(code, message), self.id, info.get("exit_status"), info.get("error_type")))
        value = _value_of(b"".join(self._iter_output(deadline))) if info.get("output_files") else info["result"]
        if isinstance(value, str) and "\ufffd" in value and not info.get("output_exact", True):
            self._session.warn(
                Coded(
                    Code.INEXACT_OUTPUT,
                    f"the output of task {self.id[:8]} is not valid UTF-8: use the raw output to get the exact bytes",
                )
            )
        return load_result(self.id, value, info.get("result_hints") or "", result_type)

    def review(self, timeout: float | None = None, *, follow: bool = True) -> Task:
        """Wait until the project's owner has reviewed this task's change, and return the reviewed turn.

        The turn's `info["review"]` contains the decision, or is None if the turn changed nothing. If the owner sends
        the change back for revision, this keeps waiting until the final decision. With `follow=False`, this method
        also returns when the change is sent back. Raises `WaitTimeout` after `timeout` seconds.
        """
        deadline = Deadline(timeout, f"the change from task {self.id[:8]} was not reviewed")
        answers = self._session.poll("task/review", lambda: {"task": self.id, "follow": follow}, deadline)
        return self._turn_of(next(answer["task"] for answer in answers if not answer["open"]))

    def output(self, timeout: float | None = None) -> bytes:
        """Wait for the task to finish, and return the exact bytes that the program printed, even if it failed.

        Raises `WaitTimeout` after `timeout` seconds.
        """
        return b"".join(self.iter_output(timeout))

    def iter_output(self, timeout: float | None = None) -> Generator[bytes]:
        """Like `output`, but yield the bytes in chunks. Use this for output that may not fit in memory."""
        yield from self._iter_output(self._deadline(timeout))

    def _iter_output(self, deadline: Deadline) -> Generator[bytes]:
        self._wait(deadline)
        found = self._session.retry("task/output", {"task": self.id}, deadline)
        for warning in found["warnings"]:
            self._session.warn(Coded(Code.INEXACT_OUTPUT, warning))
        if found["output_files"]:
            from zenmesh.files import read_file

            yield from read_file(bytes.fromhex(found["output_files"]), self._session.chunks(deadline))
        else:
            yield base64.b64decode(found["output"] or "")

    def input(self) -> Any:
        """Return the task's full input: the JSON value, or `bytes` if it was submitted as `text` or `data`.

        Raises `Rejected` if the input is no longer stored.
        """
        is_json, chunks = read_input(self._session, self.id)
        return json.loads(b"".join(chunks)) if is_json else b"".join(chunks)

    def retry(self, *, accept_warnings: bool = False) -> Task:
        """Run this failed or cancelled task again, and return the new task.

        The new task has the same key, input and options, and does not repeat finished steps or once-only actions. If
        the task has already been run again, nothing is started, and the newest task with its key is returned. Raises
        `Rejected` if the task cannot be retried.

        With `accept_warnings`, the new task continues after the replay warning that has stopped this one.
        """
        (row,) = retry(self._session, [self.id], accept_warnings=accept_warnings)["tasks"]
        if row["reason"]:
            raise Rejected(f"cannot retry task {self.id[:8]}: {row['reason']}")
        return Task(self._session, self._session.retry("task/show", {"task": row["retried_as"]}))

    def logs(self) -> str:
        """Return the tail of the agent's log. The log contains all of the agent's output except the result."""
        return str(self._session.retry("task/logs", {"task": self.id})["log"])

    def cancel(
        self, *, abandon_cleanup: bool = False, abandon: bool = False, timeout: float | None = CONFIRM_S
    ) -> bool:
        """Cancel the task and its subtasks. Return False if it had already finished or been cancelled.

        Cancelling a failed task runs its `on_cancel` handlers, and returns False if it has none. It raises `Rejected`
        if the task has been retried. Cancelling again does not affect the handlers. To give up on them, pass
        `abandon_cleanup`, which raises `Rejected` if no cleanup is in progress.

        This waits for a hosted agent's owner, or for a once-only action that is running, and returns False if the
        task then completes. After `timeout` seconds, it raises `WaitTimeout`, and the task stays open until its
        outcome is known. With `abandon`, the task ends immediately, although the work may still be completed.

        A change to a lender's project can be cancelled until the project's owner has accepted or rejected the change.
        """
        if abandon_cleanup:
            self._session.call("task/cancel", {"task": self.id, "abandon_cleanup": True})
            self.refresh()
            return True
        # A forwarded call is repeated if its answer is lost, and the borrower rejects the repetition.
        is_forwarded = self.info.get("shared") or isinstance(self._session.transport, TaskSocketTransport)
        may_repeat = bool(is_forwarded) and self.refresh()["state"] not in ENDED
        try:
            row = self._session.call("task/cancel", without_none(task=self.id, abandon=abandon or None))
        except Rejected as error:
            state = self.refresh()["state"]
            if state not in ENDED or (state == "FAILED" and error.error_code != Code.TASK_ENDED):
                raise
            return may_repeat and state == "CANCELLED" and not self.info.get("cleans_up")
        info = self._update(row := row if abandon else await_confirmation(self._session, row, timeout))
        if info.get("hosted") and info["state"] == "FAILED":
            return Code.CLEANUP_STARTED in info["warning_codes"]
        return not (info.get("cleans_up") or too_late(row))

    def _cancel_without_waiting(self) -> None:
        with suppress(WaitTimeout):
            self.cancel(timeout=0)

    @blocking
    def download(self, directory: StrPath) -> list[str]:
        """Download the files that the agent created or modified into `directory`, which must be new or empty.

        Returns the paths that the agent deleted. Raises `UsageError` if the task has returned no files.
        """
        from zenmesh.files import deleted, download

        root = self._result_root()
        download(root, self._session.chunks(), Path(directory).expanduser(), self._session.warn)
        return deleted(root, self._session.chunks())

    @blocking
    def changes(self, directory: StrPath | None = None, *, include: Patterns = ()) -> list[Change]:
        """List the files that the agent added, modified, deleted or renamed.

        The arguments are the same as for `apply`.
        """
        from zenmesh.files import changes

        return changes(*self._patch_inputs(), optional_path(directory), as_list(include), checked=self._checked)

    @blocking
    def diff(self, directory: StrPath | None = None, *, limit: int | None = None, include: Patterns = ()) -> bytes:
        """Return the agent's changes as a patch for `git apply`, without modifying your files.

        `limit` truncates the patch to that many bytes. The other arguments are the same as for `apply`.
        """
        from zenmesh.files import diff

        if self.refresh().get("works_on") and self.info["state"] in ENDED:
            found = self._session.retry("task/review", {"task": self.id, "follow": False})
            review = self.info.get("review")
            for warning in review.get("warnings", ()) if review else ():
                self._warn_once(Serious(Code.REVIEW_NOTE, printable(warning)))
            if found["diff_cut"]:
                self._warn_once(
                    Coded(
                        Code.UNREADABLE,
                        f"the diff is truncated: the full diff is available only on {self.info['swarm']}",
                    )
                )
            return str(found["diff"] or "").encode()[:limit]
        inputs = self._patch_inputs()
        self._warn_of_outcome()
        return diff(*inputs, limit, optional_path(directory), as_list(include), checked=self._checked)

    @blocking
    def apply(
        self,
        directory: StrPath | None = None,
        *,
        include: Patterns = (),
        conflicts: bool = False,
        paths: Patterns = (),
        lacking: bool = False,
    ) -> list[Change]:
        """Merge the agent's changes into your files, and return the list of changes. The merge is all or nothing.

        - `directory`: where to apply the changes. Defaults to the directory that was sent.
        - `include`: patterns for new files to apply even though git ignores them.
        - `conflicts`: write git-style conflict markers instead of raising an error.
        - `paths`: apply only these files and directories.
        - `lacking`: after an earlier apply, write only the changes that are missing from your files, and leave the
          rest untouched.

        Raises `zenmesh.files.Conflict`, without writing anything, if you have changed the same lines in the meantime.
        Raises `UsageError` if the task has returned no files.
        """
        from zenmesh.files import apply

        arguments = *self._patch_inputs(), optional_path(directory), as_list(include)
        self._warn_of_outcome()
        task, checked = apply_id_of(self.info), self._checked
        return apply(
            *arguments, conflicts=conflicts, task=task, checked=checked, paths=as_list(paths), lacking=lacking
        )

    @blocking
    def undo(self, directory: StrPath | None = None, *, conflicts: bool = False) -> list[Change]:
        """Revert `apply`, preserving any edits that you have made since. Return the list of changes.

        The arguments and errors are the same as for `apply`.
        """
        from zenmesh.files import undo

        return undo(optional_path(directory), self._session.warn, conflicts=conflicts, task=apply_id_of(self.info))

    def _patch_inputs(self) -> tuple[bytes, bytes, Chunks, Callable[[str], None]]:
        """Return the leading arguments that `changes`, `diff` and `apply` in `zenmesh.files` share."""
        return *self._roots(), self._session.chunks(), self._warn_once

    def _warn_once(self, warning: str) -> None:
        if warning not in self._warned:
            self._warned.add(warning)
            self._session.warn(warning)

    def branch(
        self,
        name: str,
        directory: StrPath | None = None,
        *,
        source: str | None = None,
        include: Sequence[str] = (),
        owner: str = "",
        inert: bool = False,
    ) -> Branch:
        """Create and return the git branch `name`, with the agent's commits on top of the files that were sent.

        Your working tree and index are not modified. Later turns of the conversation can update the same branch.
        `directory` and `include` are the same as for `apply`.

        - `source`: use this branch from the agent's repository instead of its current one.
        - `owner`: tasks with the same owner may overwrite each other's branch, like the turns of a conversation.
        - `inert`: make the branch safe to push. Commit messages do not contain your prompt, mention users or close
          issues, and no commit contains lines that a later commit removes.
        """
        return self._branch(name, optional_path(directory), source, include, owner, inert)

    @blocking
    def _branch(
        self,
        name: str,
        directory: Path | None,
        source: str | None,
        include: Sequence[str],
        owner: str = "",
        inert: bool = True,
        describe: Describe | None = None,
        plan_file: Path | None = None,
    ) -> Branch:
        from zenmesh.files import make_branch
        from zenmesh.files.borrower import origins

        sent, result = self._roots()
        self._warn_of_outcome()
        branch = make_branch(
            sent,
            result,
            self._session.chunks(),
            self._session.warn,
            name,
            conversation=owner or self.info.get("conversation") or self.id,
            subject="" if inert else self._request(),
            directory=directory,
            source=source,
            include=include,
            checked=self._checked,
            inert=inert,
            describe=describe,
            plan_file=plan_file,
            task=apply_id_of(self.info),
            turn=self.id,
            masker=lambda place: self._secrets(place).mask,
        )
        origins.note_on_branch(result)
        return branch

    def _secrets(self, place: Path) -> Secrets:
        """Collect the secrets to mask in commit messages and pull requests.

        Secrets are searched for in the conversation's messages, and in untracked files in the directory `place`.
        """
        from zenmesh.coding.handover.masking import Secrets

        secrets = Secrets()
        secrets.add_untracked_files(place)
        with suppress(UsageError, Rejected):  # not a conversation turn, or a task socket forbids this operation
            for turn in self._session.retry("conversation/show", {"conversation": self.id})["turns"]:
                secrets.add_seen(f"{turn['prompt']}\n{turn['result']}")
        return secrets

    def _request(self) -> str:
        """Return the beginning of the prompt that produced this task's files.

        If this task records a `/rewind` command, it has no prompt of its own. The prompt of the turn that the
        conversation was rewound to is used.
        """
        info = self.info
        while is_rewind(info) and (earlier := info.get("continues")):
            info = cast("TaskInfo", self._session.retry("task/show", {"task": earlier}))
        return info.get("summary", "")

    @property
    def _checked(self) -> str | None:
        """The ID of the file tree on which the task's check command passed.

        The value is None if the check has not passed, and "" if it passed but the tree was not recorded.
        """
        check = self.info.get("check")
        return check.get("tree") or "" if check and check["status"] == "passed" else None

    def _warn_of_outcome(self) -> None:
        """Warn if the task is unfinished or has not passed its check.

        Called whenever its changes are shown or applied.
        """
        self._warn_of_check()
        if (state := self.info["state"]) != "DONE":
            how = UNFINISHED.get(state, "is still in progress")
            self._warn_once(Coded(Code.UNFINISHED, f"task {self.id[:8]} {how}, so its changes may be incomplete"))
        if (check := self.info.get("check")) and check["status"] != "passed":
            outcome = "failed" if check["status"] == "failed" else "was not run"
            self._warn_once(
                Serious(Code.UNCHECKED, f"the check `{printable(check['command'])}` {outcome} on these changes")
            )

    def _warn_of_check(self) -> None:
        """Show the warnings from the task's check, for example that the check might fail on a fresh checkout."""
        if check := self.info.get("check"):
            for warning in check.get("warnings", ()):
                self._warn_once(Coded(Code.UNCHECKED, warning, self.id))

    def _update(self, row: dict[str, Any], deadline: Deadline | None = None) -> TaskInfo:
        known, lenders = self.info.get("warnings", []), _lenders(self.info)
        self.info = cast("TaskInfo", row)
        if deadline is not None:
            deadline.why = (row["state"] == "QUEUED" and row.get("reason")) or ""
        if (further := _lenders(self.info)[max(1, len(lenders)) :]) and (sent := self.info.get("sent_files")):
            self._warn_of_withdrawn(sent, further, deadline)
        for warning in warnings_in(row, self.id):
            if warning not in known:
                self._warn_once(warning)
        return self.info

    @blocking
    def _warn_of_withdrawn(self, sent: str, lenders: list[str], deadline: Deadline | None) -> None:
        """Warn if a task that has moved to new `lenders` contains files that the user's ignore rules now exclude.

        A retry or a migration resends the task's original files, even if the rules have changed since it was
        submitted.
        """
        from zenmesh.files.borrower.withdrawn import newly_excluded_files

        with suppress(ZenmeshError):
            if names := newly_excluded_files(bytes.fromhex(sent), self._session.chunks(deadline)):
                went = f"task {self.id[:8]} was forwarded to {', '.join(lenders)} with {names}"
                advice = (
                    f"once it has finished, run `zenmesh conversation rm {self.id[:8]}` to delete the lenders' copies"
                    " of its files"
                )
                self._warn_once(Coded(Code.NEWER_RULES, f"{went}, which your ignore rules now exclude: {advice}"))

    def _deadline(self, timeout: float | None) -> Deadline:
        return Deadline(timeout, f"task {self.id[:8]} did not finish")

    def _result_root(self) -> bytes:
        self.refresh()
        info, short = self.wait_for_checkpoint(), self.id[:8]
        if info.get("works_on"):
            raise UsageError(
                f"task {short} works on a project owned by {info['swarm']}, so it returns only a diff and no files"
            )
        self._warn_of_later_work()
        if info["files"] is not None:
            for sentence in left_out_in(self.logs()):
                self._warn_once(prefixed(f"at {info['swarm']}: ", sentence))
            return bytes.fromhex(info["files"])
        if info["state"] not in ENDED:
            raise UsageError(
                f"task {short} is still {info['state'].lower()} and has not saved any changes yet: wait for it to"
                " finish"
            )
        in_plan_mode = info.get("plan") or (info["state"] == "DONE" and info.get("repo"))  # a repo may require it
        if in_plan_mode and info.get("sent_files"):  # a turn returns no changes until its plan is approved
            from zenmesh.files.trees.packer import Packer

            return Packer(self._session.chunks()).finish()
        if not info.get("want_files", True):
            raise UsageError(f"task {short} was not set up to return files: submit it with --repo or --files")
        raise UsageError(f"task {short} has no files: it returned none, or they expired after 7 days")

    def _warn_of_later_work(self) -> None:
        """Warn if a later turn of the same conversation has newer changes than this task.

        It is easy to apply an outdated turn by mistake. Because `say` accepts the ID of any turn, users often keep
        using the first turn's ID.
        """
        if not self.info.get("conversation"):
            return
        with suppress(UsageError, Rejected):  # a task socket forbids this operation
            fields = {"conversation": self.id, "after": self.id, "results": False}
            for turn in reversed(self._session.retry("conversation/show", fields)["turns"]):
                if apply_id_of(turn) == apply_id_of(self.info) and turn["files"] not in (None, self.info["files"]):
                    self._warn_once(
                        Coded(
                            Code.LATER_WORK,
                            f"this is not the latest turn: task {turn['id'][:8]} also includes the agent's later"
                            " changes",
                        )
                    )
                    return

    def _roots(self) -> tuple[bytes, bytes]:
        result, sent = self._result_root(), self.info.get("sent_files")
        if not sent:
            raise UsageError(
                f"task {self.id[:8]} was submitted without a repository or directory, so there is nothing to compare"
                " against"
            )
        _follow_excludes(self.info)
        return bytes.fromhex(sent), result


def _follow_excludes(turn: Mapping[str, Any]) -> None:
    """Add the exclude patterns from the user's settings file to the stored ignore rules for `turn`.

    Does nothing if the settings file is disabled for the turn's conversation.
    """
    from zenmesh.client import notes
    from zenmesh.client.restrictions import own_excludes
    from zenmesh.files.borrower import origins

    if patterns := own_excludes(ignored=not notes.recall(turn).restricted):
        origins.add_excludes(bytes.fromhex(turn["sent_files"]), patterns)


def left_out_in(log: str) -> list[Coded]:
    """Search a task's log for notices about files that the lender did not send back, and return those notices."""
    notes = (note for note in map(note_in, log.splitlines()) if note and note.code in OF_FILES)
    return [Coded(note.code, printable(note)) for note in notes]


def optional_path(directory: StrPath | None) -> Path | None:
    return None if directory is None else Path(directory).expanduser()


def _value_of(output: bytes) -> Any:
    """Parse a large output as JSON if possible, and otherwise as text.

    This matches how the lender parses small outputs.
    """
    with suppress(ValueError, RecursionError, UsageError):
        value = json.loads(output.decode())
        encode(value)
        return value
    return output.decode(errors="replace").rstrip("\r\n")


def _lenders(info: TaskInfo) -> list[str]:
    """Return the swarms that have attempted the task, ordered by first attempt."""
    return list(dict.fromkeys(attempt["swarm"] for attempt in info.get("attempts", ())))


def check_next_turn(task: Task) -> None:
    """Raise Rejected if a new turn would send files that the user's ignore rules now exclude.

    `Task.say` does this automatically. This function is for frontends that forward messages themselves.
    """
    task._check_next_turn()
