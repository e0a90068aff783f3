"""The handle of one task: waiting, live output, its result and its files."""

from __future__ import annotations

import base64
import json
import threading
import time
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, cast

from zenmesh.client.session import Session, encode, given
from zenmesh.client.submission import Paths, Patterns, attachments, is_rewind, new_key, several, work_of
from zenmesh.client.target import StrPath
from zenmesh.codes import OF_FILES, Code, Coded, Serious, prefixed
from zenmesh.common.coded_rows import field_code, warnings_in
from zenmesh.common.consent import CONSENT
from zenmesh.common.old_sentences import note_in
from zenmesh.common.version import node_too_old
from zenmesh.common.waiting import Deadline, resolve
from zenmesh.errors import Rejected, TaskCancelled, TaskFailed, UsageError, ZenmeshError

if TYPE_CHECKING:
    from zenmesh.files import Branch, Change
    from zenmesh.files.borrower.branch import Describe
    from zenmesh.handover.masking import Secrets
    from zenmesh.results import TaskEvent, TaskInfo

ENDED = ("DONE", "FAILED", "CANCELLED")
UNFINISHED = {"FAILED": "failed", "CANCELLED": "was cancelled"}
CHECKPOINT_POLL_S = 0.1
ATTACHED_EVERY_S = 10.0  # the node waits 30 s for the next heartbeat


class Event(NamedTuple):
    """One line of live output. `kind` is text, thought or tool for a coding agent, stdout or stderr for a program."""

    seq: int
    kind: str
    text: str

    def __str__(self) -> str:
        """The line, safe to print: another swarm wrote it."""
        return printable(self.text if self.kind in ("text", "stdout", "stderr") else f"[{self.kind}] {self.text}")


def printable(text: str) -> str:
    """Replace control characters by question marks."""
    return "".join(one if one.isprintable() or one == "\t" else "?" for one in text)


class Task:
    """A task that the node keeps. `info` is what the node last said about it. `Client.task(id)` finds it again."""

    def __init__(self, session: Session, info: dict[str, Any]) -> None:
        self._session = session
        self.info = cast("TaskInfo", info)
        self.id = self.info["id"]
        self._warned: set[str] = set()

    def __repr__(self) -> str:
        return f"<Task {self.id[:8]} {self.info['type']} {self.info['state']}>"

    def refresh(self) -> TaskInfo:
        """Fetch the current state of the task."""
        return self._update(self._session.retry("task/show", {"task": self.id}))

    def wait(self, timeout: float | None = None, *, on_change: Callable[[TaskInfo], None] | None = None) -> TaskInfo:
        """Wait until the task has ended, successfully or not. Raises WaitTimeout; the task then goes on."""
        answers = self._session.poll(
            "task/wait",
            lambda: given(task=self.id, seen=self.info["revision"] if on_change else None),
            self._deadline(timeout),
        )
        while self.info["state"] not in ENDED:
            self._update(next(answers))
            if on_change:
                resolve(on_change(self.info))
        self._warn_of_check()
        return self.info

    def wait_for_checkpoint(self) -> TaskInfo:
        """Wait while the coding agent of a cancelled task still saves its work. That takes a few seconds."""
        while self.info.get("checkpoint_due"):
            time.sleep(CHECKPOINT_POLL_S)
            self.refresh()
        return self.info

    def events(
        self, timeout: float | None = None, *, after: int = 0, on_change: Callable[[TaskInfo], None] | None = None
    ) -> Generator[Event]:
        """Yield the live output as lines, after the event `after`, until the task has ended. Raises WaitTimeout."""
        for event in self._events({}, after, self._deadline(timeout), on_change):
            yield Event(event["seq"], event["kind"], event["text"])

    def typed_events(
        self,
        timeout: float | None = None,
        *,
        after: int = 0,
        follow: bool = True,
        on_change: Callable[[TaskInfo], None] | None = None,
        attached: bool = False,
    ) -> Generator[TaskEvent]:
        """Yield events of all kinds, until the task has ended: lines, tool calls, diffs, to-do lists, waits, cost.

        Without `follow`, yield only the events that have come so far. An older node has only lines.
        With `attached`, the agent may ask questions and waits for `answer`, until 30 s after you close the generator.
        """
        with self._attached() if attached and "question" in self.info else nullcontext():
            yield from self._typed_events(self._deadline(timeout), after, follow, on_change)

    @contextmanager
    def _attached(self) -> Iterator[None]:
        """Send heartbeats from a thread, so that the task stays attached while the caller waits for a person."""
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
        try:
            first = self._session.retry("task/events", {"task": self.id, "after": after, **fields})
        except UsageError:  # an older node does not know the field; any other error recurs below
            first, fields = self._session.retry("task/events", {"task": self.id, "after": after}), {}
        if first["task"]["state"] not in ENDED:
            self._update(first["task"])
        if on_change:
            resolve(on_change(first["task"]))
        yield from first["events"]
        if follow:
            yield from self._events(fields, first["next"], deadline, on_change)

    def _events(
        self, fields: dict[str, object], after: int, deadline: Deadline, on_change: Callable[[TaskInfo], None] | None
    ) -> Generator[TaskEvent]:
        cursor = {"task": self.id, "after": after, **fields}
        for page in self._session.poll("task/events", lambda: cursor, deadline):
            if page["task"]["state"] not in ENDED:  # the row of an ended task comes without its result here
                self._update(page["task"])
            if on_change:
                resolve(on_change(page["task"]))
            yield from page["events"]
            if page["ended"]:
                self.wait()
                return
            cursor["after"] = page["next"]

    def say(self, text: str, attach: Paths = (), *, key: str | None = None) -> Task:
        """Send a message to the agent of this conversation. Returns once the message is on the node's disk.

        Returns the turn that gets it: the last one while it runs, else a new one that goes on with its files. If a
        turn ends just before the message arrives, its `info["next_turn"]` names the new turn made for the message.
        Raises Rejected if a new turn would send a file that your rules have excluded since.
        """
        fields = given(text=text, attachments=attachments(self._session, attach), key=key or new_key())
        return self._steer("task/say", fields)

    def answer(
        self,
        id: str | None = None,
        *,
        answers: Mapping[str, str | Sequence[str]] | None = None,
        text: str | None = None,
        approve: bool | None = None,
    ) -> Task:
        """Answer the question `id`, or the open one: by field in `answers`, or with any `text`.

        A plan takes `approve`, and `text` as a comment. Returns the turn that has the answer: a new one if the last
        turn has ended with a plan. Your node's own questions, such as whether the agent may request a change, take a
        yes only with their `id`.
        """
        if id is None and (question := self.refresh().get("question")) and not question["id"].startswith(CONSENT):
            id = question["id"]  # a repeated request must not answer the next question
        by_field = answers and {name: several(value) for name, value in answers.items()}
        return self._steer("task/answer", given(id=id, answers=by_field, text=text, approve=approve, key=new_key()))

    def _steer(self, operation: str, fields: dict[str, object]) -> Task:
        if "question" not in self.info:
            raise node_too_old()
        self._check_next_turn()
        row = self._session.retry(operation, {"task": self.id, **fields})
        if row["state"] in ENDED:  # the row of an ended task comes without its result
            row = self._session.retry("task/show", {"task": row["id"]})
        turn = self if row["id"] == self.id else Task(self._session, {**row, "warnings": []})
        turn._update(row)
        return turn

    def _check_next_turn(self) -> None:
        """Raise Rejected if words would begin a turn with files that the user has ruled out since she sent them.

        A turn that runs has those files already, and must stay open to corrections. So that only gets a warning.
        """
        from zenmesh.files import DirectoryError
        from zenmesh.files.borrower.withdrawn import withdrawn_from

        last: Mapping[str, Any] = self.info
        with suppress(UsageError, Rejected):  # it is no turn, or a task's socket refuses this operation
            found = self._session.retry("conversation/show", {"conversation": self.id, "results": False})
            last = self._session.retry("task/show", {"task": found["last_turn"]["id"], "peek": True})
        if not (sent := last.get("sent_files")):
            return
        _follow_excludes(last)
        short, has_ended = last["id"][:8], last["state"] in ENDED
        try:
            names = withdrawn_from(bytes.fromhex(sent), self._session.chunks())
        except DirectoryError as error:
            if has_ended:
                raise Rejected(f"nothing was sent: {error}") from error
            self._warn_once(str(error))
            return
        if names and has_ended:
            advice = f"`zenmesh task submit --continue {short}` goes on without that"
            raise Rejected(
                Coded(
                    Code.NEWER_RULES,
                    f"a new turn would send {names} again, which your rules now keep at home: {advice}",
                )
            )
        if names:
            advice = f"`zenmesh task cancel {short}` keeps that from further lenders"
            self._warn_once(
                Coded(Code.NEWER_RULES, f"task {short} has {names}, which your rules now keep at home: {advice}")
            )

    def result(self, timeout: float | None = None) -> Any:
        """Wait, and return the agent's answer: a JSON value, or the text that a plain program printed.

        Raises:
            TaskFailed, TaskCancelled: it ended without an answer.
            WaitTimeout: it goes on.
        """
        info = self.wait(timeout)
        code = field_code(info, "error")
        if info["state"] == "CANCELLED":
            raise TaskCancelled(Coded(code, f"task {self.id[:8]} was cancelled"), self.id)
        if info["state"] == "FAILED":
            message = f"task {self.id[:8]} failed: {printable(info['error'] or '')}"
            raise TaskFailed(Coded(code, message), self.id, info.get("exit_status"))
        value = _value_of(self.output()) if info.get("output_files") else info["result"]
        if isinstance(value, str) and "\ufffd" in value and not info.get("output_exact", True):
            self._session.warn(
                Coded(
                    Code.INEXACT_OUTPUT,
                    f"task {self.id[:8]} printed bytes that are not UTF-8: only its raw output is exact",
                )
            )
        return value

    def review(self, timeout: float | None = None, *, follow: bool = True) -> Task:
        """Wait until the project's owner has decided on this task's change, following any turns that she sends back.

        Returns the decided turn. Its `info["review"]` has the decision, or is None if the turn changed nothing.
        Without `follow`, it waits only for the decision on this turn.
        """
        deadline = Deadline(timeout, f"the change of task {self.id[:8]} was not reviewed")
        answers = self._session.poll("task/review", lambda: {"task": self.id, "follow": follow}, deadline)
        row = next(answer["task"] for answer in answers if not answer["open"])
        turn = self if row["id"] == self.id else Task(self._session, {**row, "warnings": []})
        turn._update(row)
        return turn

    def output(self, timeout: float | None = None) -> bytes:
        """Wait, and return exactly what the program printed, also if it failed."""
        return b"".join(self.iter_output(timeout))

    def iter_output(self, timeout: float | None = None) -> Generator[bytes]:
        """Wait, and yield the program's exact output in pieces. Use this if it does not fit in memory."""
        self.wait(timeout)
        found = self._session.retry("task/output", {"task": self.id})
        for warning in found["warnings"]:
            self._session.warn(Coded(Code.INEXACT_OUTPUT, warning))
        if found["output_files"]:
            from zenmesh.files import read_file

            yield from read_file(bytes.fromhex(found["output_files"]), self._session.chunks())
        else:
            yield base64.b64decode(found["output"] or "")

    def logs(self) -> str:
        """Return the end of the agent's log: what it wrote apart from its answer."""
        return str(self._session.retry("task/logs", {"task": self.id})["log"])

    def cancel(self) -> bool:
        """Stop the task and its subtasks. Return False if it had ended already."""
        try:
            self._update(self._session.call("task/cancel", {"task": self.id}))
        except Rejected:
            if self.refresh()["state"] not in ENDED:
                raise
            return False
        return True

    def download(self, directory: StrPath) -> list[str]:
        """Write the files that the agent made into a new or empty directory. Return the paths that it deleted."""
        from zenmesh.files import deleted, download

        root = self._result_root()
        download(root, self._session.chunks(), Path(directory).expanduser(), self._session.warn)
        return deleted(root, self._session.chunks())

    def changes(self, directory: StrPath | None = None, *, include: Patterns = ()) -> list[Change]:
        """List the files that the agent added, modified, deleted or renamed. The arguments are those of `apply`."""
        from zenmesh.files import changes

        arguments = (
            *self._roots(),
            self._session.chunks(),
            self._warn_once,
            optional_path(directory),
            several(include),
        )
        return changes(*arguments, checked=self._checked)

    def diff(self, directory: StrPath | None = None, *, limit: int | None = None, include: Patterns = ()) -> bytes:
        """Return the changes of `apply` as a patch for `git apply`, or only the patch's first `limit` bytes."""
        from zenmesh.files import diff

        if self.refresh().get("works_on") and self.info["state"] in ENDED:
            found = self._session.retry("task/review", {"task": self.id, "follow": False})
            review = self.info.get("review")
            for warning in review.get("warnings", ()) if review else ():
                self._warn_once(Serious(Code.REVIEW_NOTE, printable(warning)))
            if found["diff_cut"]:
                self._warn_once(
                    Coded(
                        Code.UNREADABLE, f"this is only the beginning of the diff: {self.info['swarm']} has all of it"
                    )
                )
            return str(found["diff"] or "").encode()[:limit]
        arguments = (
            *self._roots(),
            self._session.chunks(),
            self._warn_once,
            limit,
            optional_path(directory),
            several(include),
        )
        self._warn_of_outcome()
        return diff(*arguments, checked=self._checked)

    def apply(
        self,
        directory: StrPath | None = None,
        *,
        include: Patterns = (),
        conflicts: bool = False,
        paths: Patterns = (),
        lacking: bool = False,
    ) -> list[Change]:
        """Merge the agent's changes into the directory that was sent, or into `directory`: all or nothing.

        `include` takes new files that your git rules ignore. With `conflicts`, git's markers show each conflict.
        `paths` takes only these files and directories. `lacking` takes only what your files lack after an earlier
        apply, and leaves the rest of that alone.

        Raises:
            zenmesh.files.Conflict: you changed the same lines meanwhile. Nothing was written.
        """
        from zenmesh.files import apply

        arguments = (
            *self._roots(),
            self._session.chunks(),
            self._warn_once,
            optional_path(directory),
            several(include),
        )
        self._warn_of_outcome()
        task, checked = work_of(self.info), self._checked
        return apply(
            *arguments, conflicts=conflicts, task=task, checked=checked, paths=several(paths), lacking=lacking
        )

    def undo(self, directory: StrPath | None = None, *, conflicts: bool = False) -> list[Change]:
        """Undo `apply`, and keep the edits that you have made since. Raises the same errors as `apply`."""
        from zenmesh.files import undo

        return undo(optional_path(directory), self._session.warn, conflicts=conflicts, task=work_of(self.info))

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
        """Make a git branch with the agent's commits, on top of what was sent. Your files and index stay as they are.

        A later turn of the conversation goes on with the same branch. `source` names another branch of the agent.
        Tasks with the same `owner` may replace each other's branch, as the turns of a conversation do.
        With `inert`, the branch is fit to push: no commit message has your prompt, mentions anybody or closes an
        issue, and no commit has lines that a later one removes.
        """
        return self._branch(name, optional_path(directory), source, include, owner, inert)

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
            masker=lambda place: self._secrets(place).mask,
        )
        origins.note_on_branch(result)
        return branch

    def _secrets(self, place: Path) -> Secrets:
        """Return the values that no commit message or pull request may have: of her files, and of the transcript."""
        from zenmesh.handover.masking import Secrets

        secrets = Secrets()
        secrets.add_untracked_files(place)
        with suppress(UsageError, Rejected):  # it is no turn, or a task's socket refuses this operation
            for turn in self._session.retry("conversation/show", {"conversation": self.id})["turns"]:
                secrets.add_seen(f"{turn['prompt']}\n{turn['result']}")
        return secrets

    def _request(self) -> str:
        """Return the beginning of the prompt that led to these files. A rewind has those of an earlier turn."""
        info = self.info
        while is_rewind(info) and (earlier := info.get("continues")):
            info = cast("TaskInfo", self._session.retry("task/show", {"task": earlier}))
        return info.get("summary", "")

    @property
    def _checked(self) -> str | None:
        """The tree on which the task's check has passed: empty if that is not known, and None if none has passed."""
        check = self.info.get("check")
        return check.get("tree") or "" if check and check["status"] == "passed" else None

    def _warn_of_outcome(self) -> None:
        """Say what speaks against this work. Each way of showing or taking it does so."""
        self._warn_of_check()
        if (state := self.info["state"]) != "DONE":
            how = UNFINISHED.get(state, "has not ended")
            self._warn_once(Coded(Code.UNFINISHED, f"task {self.id[:8]} {how}, so its changes may be unfinished"))
        if (check := self.info.get("check")) and check["status"] != "passed":
            outcome = "has failed" if check["status"] == "failed" else "has not run"
            self._warn_once(
                Serious(Code.UNCHECKED, f"the check `{printable(check['command'])}` {outcome} on this work")
            )

    def _warn_of_check(self) -> None:
        """Say why a check that has passed may fail on a fresh checkout, also if the task ended long ago."""
        if check := self.info.get("check"):
            for warning in check.get("warnings", ()):
                self._warn_once(Coded(Code.UNCHECKED, warning, self.id))

    def _update(self, row: dict[str, Any]) -> TaskInfo:
        known, lenders = self.info.get("warnings", []), _lenders(self.info)
        self.info = cast("TaskInfo", row)
        if further := _lenders(self.info)[max(1, len(lenders)) :]:
            self._warn_of_withdrawn(further)
        for warning in warnings_in(row, self.id):
            if warning not in known:
                self._warn_once(warning)
        return self.info

    def _warn_of_withdrawn(self, lenders: list[str]) -> None:
        """Warn if a retry or a move took files to further lenders against a newer rule."""
        from zenmesh.files.borrower.withdrawn import withdrawn_from

        with suppress(ZenmeshError):
            sent = self.info.get("sent_files")
            if sent and (names := withdrawn_from(bytes.fromhex(sent), self._session.chunks())):
                went = f"task {self.id[:8]} went on at {', '.join(lenders)} with {names}"
                advice = f"once it has ended, `zenmesh conversation rm {self.id[:8]}` takes all its files back"
                self._warn_once(Coded(Code.NEWER_RULES, f"{went}, which your rules now keep at home: {advice}"))

    def _deadline(self, timeout: float | None) -> Deadline:
        return Deadline(timeout, f"task {self.id[:8]} did not end")

    def _result_root(self) -> bytes:
        self.refresh()
        info, short = self.wait_for_checkpoint(), self.id[:8]
        if info.get("works_on"):
            raise UsageError(f"task {short} works on a project of {info['swarm']}: no files come back, only its diff")
        self._warn_of_later_work()
        if info["files"] is not None:
            for sentence in left_out_in(self.logs()):
                self._warn_once(prefixed(f"at {info['swarm']}: ", sentence))
            return bytes.fromhex(info["files"])
        if info["state"] not in ENDED:
            raise UsageError(f"task {short} is still {info['state'].lower()}, and has saved no work yet: wait for it")
        in_plan_mode = info.get("plan") or (info["state"] == "DONE" and info.get("repo"))  # a repo may require it
        if in_plan_mode and info.get("sent_files"):  # a turn returns no changes until its plan is approved
            from zenmesh.files.trees.packer import Packer

            return Packer(self._session.chunks()).finish()
        if not info.get("want_files", True):
            raise UsageError(f"task {short} did not ask for files: submit it with --repo, or with --files")
        raise UsageError(f"task {short} ended, but it has no files: none came back, or they are older than 7 days")

    def _warn_of_later_work(self) -> None:
        """Warn if a later turn has other files.

        People keep using the id of the first turn, because `say` takes the id of any turn.
        """
        if "first_turn" not in self.info or not self.info.get("conversation"):
            return
        with suppress(UsageError, Rejected):  # a task's socket refuses this operation
            fields = {"conversation": self.id, "after": self.id, "results": False}
            for turn in reversed(self._session.retry("conversation/show", fields)["turns"]):
                if work_of(turn) == work_of(self.info) and turn["files"] not in (None, self.info["files"]):
                    self._warn_once(
                        Coded(
                            Code.LATER_WORK,
                            f"this is an earlier turn: task {turn['id'][:8]} has the agent's later changes too",
                        )
                    )
                    return

    def _roots(self) -> tuple[bytes, bytes]:
        result, sent = self._result_root(), self.info.get("sent_files")
        if not sent:
            raise UsageError(f"task {self.id[:8]} got no repository or directory, so there is nothing to compare")
        _follow_excludes(self.info)
        return bytes.fromhex(sent), result


def _follow_excludes(turn: Mapping[str, Any]) -> None:
    """Add what the user's settings exclude today to the rules of a turn, if its conversation follows them."""
    from zenmesh.conversation import notes, settings
    from zenmesh.files.borrower import origins

    if patterns := settings.own_excludes(ignored=not notes.recall(turn).restricted):
        origins.add_excludes(bytes.fromhex(turn["sent_files"]), patterns)


def left_out_in(log: str) -> list[Coded]:
    """Return the sentences of a task's log about files that its lender did not send back."""
    from zenmesh.files.lender.left_behind import without_caches

    notes = (note for note in map(note_in, log.splitlines()) if note and note.code in OF_FILES)
    return [Coded(note.code, printable(text)) for note in notes if (text := without_caches(note))]


def optional_path(directory: StrPath | None) -> Path | None:
    return None if directory is None else Path(directory).expanduser()


def _value_of(output: bytes) -> Any:
    """Parse a large output as JSON if possible, else as text. The lender does the same with a small output."""
    with suppress(ValueError, RecursionError, UsageError):
        value = json.loads(output.decode())
        encode(value)
        return value
    return output.decode(errors="replace").rstrip("\r\n")


def _lenders(info: TaskInfo) -> list[str]:
    """Return the swarms that have had the task, in the order of their first attempts."""
    return list(dict.fromkeys(attempt["swarm"] for attempt in info.get("attempts", ())))


def check_next_turn(task: Task) -> None:
    """Raise Rejected as `Task.say` does, for a front end that passes words on by itself."""
    task._check_next_turn()
