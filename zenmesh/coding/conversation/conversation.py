"""Multi-turn conversations with a coding agent: send turns, follow them and apply their changes."""

from __future__ import annotations

import os
from collections.abc import Container, Generator, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Unpack, cast

from zenmesh.client import notes
from zenmesh.client.client import Client
from zenmesh.client.listing import LAST, last_of_branch, show, turn_to_continue
from zenmesh.client.session import without_none
from zenmesh.client.submission import Patterns, TaskOptions, apply_id_of, as_list, blocked_swarms, is_rewind
from zenmesh.client.target import StrPath
from zenmesh.client.task import ENDED, Task, optional_path, printable
from zenmesh.codes import Code, Coded
from zenmesh.coding.conversation.standby import request_standby
from zenmesh.common.manifest import read_root
from zenmesh.errors import NotRunning, UsageError, ZenmeshError
from zenmesh.files.borrower import origins
from zenmesh.files.git import git
from zenmesh.files.git.rules import matcher
from zenmesh.files.trees.errors import as_directory_error, some

if TYPE_CHECKING:
    from zenmesh.coding.git.committing import Commits
    from zenmesh.files import Branch, Change
    from zenmesh.files.borrower.journal import Applied
    from zenmesh.files.borrower.switching import Switch
    from zenmesh.results import ConversationTurns, TaskInfo, Turn

_OF_A_TURN = ("max_usd", "max_tokens")


def limits_after(last: TaskInfo) -> dict[str, Any]:
    """Return the spending limits for the turn that follows `last` in a chat.

    Each limit is the lower of two values: the limit that the user set in the chat, and the limit of the turn `last`.
    The two can differ if `last` was sent from another client.
    """
    limits: dict[str, Any] = dict(last.get("limits", {}))
    return limits | {name: min(own, limits.get(name, own)) for name, own in notes.recall(last).limits.items()}


def has_own_check(turn: TaskInfo) -> bool:
    """Return True if the project's check command ran during this turn.

    If a turn changes no files, the check is not run again, and the turn reports an earlier turn's result.
    """
    from zenmesh.files.git.returned import tree_id

    check, unchanged = turn.get("check"), tree_id(bytes.fromhex(turn.get("sent_files") or ""), {})
    return turn["summary"] == "/check" or bool(check and check.get("tree") != unchanged)


def next_turn(
    client: Client,
    last: Task | str | None,
    text: str,
    options: TaskOptions,
    type_: str | None = None,
    replaced: str | None = None,
    charge_to: str | None = None,
) -> Task:
    """Submit the next turn of a chat, continuing from the turn `last`.

    If `last` is None, a new conversation is started. In that case, `replaced` can be the ID of a turn from which to
    copy the settings.
    """
    if isinstance(last, str):
        last = turn_to_continue(client._session, last, None)
    if last and last.info.get("works_on"):
        options = options | {"repo": None}
    parent = client.task(replaced) if replaced else last
    kept = {name: most for name, most in limits_after(parent.info).items() if name in _OF_A_TURN} if parent else {}
    options = cast(TaskOptions, kept | without_none(**options))
    task = client.submit(
        type_, text=text, continues=last, keep_limits=True, settings_of=replaced, charge_to=charge_to, **options
    )
    if limits := {name: most for name, most in task.info.get("limits", {}).items() if name in _OF_A_TURN}:
        notes.remember(task.info, replace(notes.recall(task.info), limits=limits))
    return task


class Conversation:
    """A multi-turn conversation with a coding agent, as in `zenmesh chat`.

    To resume a conversation, specify `id`: the ID of any of its turns, or "last" for the latest conversation in
    `repo` or the current directory. "last" prefers a conversation on the branch that is checked out. Without `id`,
    the first `send` starts a new conversation with an agent of the given `type`.

    `options` are the same as for `Client.submit` and apply to every turn. You can modify the `options` attribute
    between turns. Limits that you do not specify carry over, even after a turn sent by another client.

    The `id` attribute is the conversation ID, and `task` is the latest known turn. Both are None before the first
    turn. The node stores the conversation, so it outlives this object. One thread may call `follow` while another
    sends or cancels.
    """

    def __init__(
        self, client: Client, id: str | None = None, *, type: str | None = None, **options: Unpack[TaskOptions]
    ) -> None:
        self._client = client
        self.type = type
        self.options = options
        if options.get("to") and options.get("despite_block") is None:  # a block added later applies to later turns
            options["despite_block"] = ()
            with suppress(NotRunning):  # the first turn will report this
                options["despite_block"] = blocked_swarms(client._session)
        self.id: str | None = None
        self.task: Task | None = None  # the last turn that was sent or found
        self._replaced: str | None = None  # the last turn of the conversation that was rewound to its start
        if id is not None:
            found = client.conversation(last_of_branch(client._session, self._directory)["id"] if id == LAST else id)
            if type not in (None, found["type"]):
                raise UsageError(f"conversation {found['id'][:8]} uses agent type {found['type']}, not {type}")
            self.id, self.type, self.task = found["id"], found["type"], client.task(found["last_turn"]["id"])

    def __repr__(self) -> str:
        return f"<Conversation {(self.id or 'new')[:8]} {self.type}>"

    @property
    def start_in(self) -> str:
        """The agent's working directory, relative to the directory that is sent. Empty for the top level."""
        return (self.task.info if self.task else self.options).get("start_in") or ""

    def info(self) -> ConversationTurns:
        """Fetch the conversation's title, lender and cost, without its turns.

        Raises `UsageError` before the first turn.
        """
        if self.id is None or self.task is None:
            raise UsageError("the conversation has no turns yet")
        found = self._client.conversation(self.id, after=self.task.id)
        if found["last_turn"]["id"] != self.task.id:  # another client sent a turn
            self.task = self._client.task(found["last_turn"]["id"])
        found["turns"] = []
        return found

    def turns(self) -> list[Turn]:
        """List all turns with their prompts and replies, oldest first."""
        return [] if self.id is None else self._client.conversation(self.id)["turns"]

    def prepare(self) -> None:
        """Speed up the next `send` by packing the repository into your node and asking a lender to start the agent.

        This runs in the background, returns immediately and never raises. The lender learns only the agent type.
        `send` still uses the files and options as they are when you call it.
        """
        last = self.task
        if self.type is not None:
            request_standby(self._client, self.type, self.options.copy(), last.info if last else None)

        def last_turn() -> TaskInfo | None:
            if last is None:
                return None
            return cast("TaskInfo", self._client.call("task/show", {"task": last.id, "peek": True}))

        self._client._ahead.start(self.options.copy(), last_turn)

    def send(self, text: str, *, attach: Sequence[StrPath] = (), plan: bool = False) -> Task:
        """Send a message to the agent, and return the turn that receives it.

        If a turn is running, the message steers it. Otherwise, a new turn starts with the directory's current
        contents. `attach` lists images or documents to attach. With `plan`, the agent proposes a plan and changes
        nothing until you approve it. Raises `UsageError` if `plan` is set while a turn that is not in plan mode is
        running.
        """
        self._client._ahead.stop()
        last = self._last_turn()
        if self.task and last and last.info["state"] not in ENDED:
            if plan and not last.info.get("plan"):
                raise UsageError(
                    "cannot switch to plan mode while a turn is running: wait for it to finish, or cancel it"
                )
            self.task = (self.task if self.task.id == last.id else last).say(text, attach)
            return self.task
        options = self.options.copy()
        options.update({"attach": attach, "plan": plan})
        self.task = next_turn(self._client, last, text, options, self.type, self._replaced)
        self.id, self._replaced = self.id or self.task.id, None
        return self.task

    def follow(self, first: Task | None = None) -> Generator[Task]:
        """Yield `first` (default: the latest turn), then each later turn.

        Iteration stops as soon as there is no later turn, so the caller should wait for each turn to finish before
        requesting the next one.
        """
        turn = first or self.task
        while turn is not None:
            yield turn
            fields = {"conversation": turn.id, "after": turn.id, "results": False}
            later = self._client.call("conversation/show", fields)["turns"]
            turn = self._client.task(later[0]["id"]) if later else None

    def cancel(self) -> bool:
        """Cancel the running turn and any queued turns, keeping the work done so far.

        Return False if there were none.
        """
        waiting = [turn["id"] for turn in self.turns() if turn["state"] not in ENDED]
        return sum(self._client.task(id_).cancel() for id_ in reversed(waiting)) > 0

    def switch(self) -> Switch | None:
        """Detect whether you have switched git branches since the last turn was sent.

        Return the old and the current branch if you have, and None otherwise.
        """
        from zenmesh.files.borrower.switching import switch_since

        with suppress(ZenmeshError, OSError):  # the next turn will report any problem with the directory
            if self.task is not None and (sent := (last := self.info()["last_turn"]).get("sent_files")):
                return switch_since(apply_id_of(last), bytes.fromhex(sent), self._place(sent))
        return None

    def changes(self, *, include: Patterns = ()) -> list[Change]:
        """List the files that `apply` would change, given their current contents.

        `include` is as for `Task.apply`.
        """
        from zenmesh.files import changes
        from zenmesh.files.borrower.pending import lacking

        if (work := self.last_work()) is None:
            return []
        arguments = (
            *work._roots(),
            work._session.chunks(),
            work._warn_once,
            optional_path(self._directory),
            as_list(include),
        )
        return changes(*arguments, checked=work._checked, choose=lacking)

    def diff(self, *, limit: int | None = None, include: Patterns = ()) -> bytes:
        """Return the changes that `apply` would make as a patch, truncated to `limit` bytes if specified."""
        from zenmesh.files import diff
        from zenmesh.files.borrower.pending import lacking

        if self.task is not None and self.task.refresh().get("works_on"):
            asked = [turn["id"] for turn in self.turns() if turn.get("review")]
            return self._client.task(asked[-1]).diff(limit=limit) if asked else b""
        if (work := self.last_work()) is None:
            return b""
        warn_of_rejected_edits(self, work, earlier=True)
        work._warn_of_outcome()
        arguments = *work._roots(), work._session.chunks(), work._warn_once, limit, optional_path(self._directory)
        return diff(*arguments, as_list(include), checked=work._checked, choose=lacking)

    def apply(self, *, include: Patterns = (), conflicts: bool = False, paths: Patterns = ()) -> list[Change]:
        """Merge the agent's unapplied changes into your files, and return the list of changes.

        The arguments and errors are the same as for `Task.apply`. `paths` cannot be used while a turn is running.
        """
        if (work := self.last_work()) is None:
            return []
        if paths:
            self._check_ended("its files may still change")
        warn_of_rejected_edits(self, work, earlier=True)
        return work.apply(self._directory, include=include, conflicts=conflicts, paths=paths, lacking=True)

    def undo(self, *, conflicts: bool = False) -> list[Change]:
        """Revert this conversation's most recent apply, like `Task.undo`. Raises `UsageError` if there is none."""
        place, applies = self._applies(self.turns())
        if not applies:
            raise UsageError("nothing to undo: no changes from this conversation are applied")
        return self._undo(place, applies[0], conflicts)

    def commit(self, message: str = "", *, hooks: bool = False, rewrite: bool = False) -> Branch:
        """Apply the agent's new changes, commit all of its work to the current branch, and return the `Branch`.

        Your own changes remain uncommitted. The agent's commits keep their messages, and `message` is used for any
        changes that it left uncommitted. The commits are created by your local git, which signs them if it can. Your
        git hooks run only with `hooks=True`, because they may execute code that the agent wrote.

        If the agent merged or rebased, your branch gets the same merge or rebase. If you have a merge in progress,
        this method completes that merge. Rebasing commits that were already pushed requires `rewrite=True`.

        Raises `UsageError` if a turn is running or the agent has saved no changes, and the same errors as `apply`.
        """
        from zenmesh.coding.git.own_commit import OwnGit

        work = self._finished_work()
        self._apply_for_commit(work)
        commits = self._commits(work)
        commits.rewrites_pushed = rewrite
        return commits.make(message, OwnGit(hooks=hooks, must_sign=hooks))

    def _finished_work(self) -> Task:
        if (work := self.last_work()) is None:
            raise UsageError("the agent has not saved any changes yet")
        self._check_ended("its changes may be incomplete")
        if patterns := as_list(self.options.get("exclude")):  # they may be newer than the last turn
            matcher(patterns)  # reject an invalid pattern before it is stored in the rules
            origins.add_excludes(work._roots()[0], patterns)
        return work

    def _apply_for_commit(self, work: Task) -> None:
        from zenmesh.coding.git import committing

        sent, result = work._roots()
        committing.check_commit(self._place(sent.hex()), concludes_merge=True)
        work._warn_of_outcome()
        origin = origins.recall(sent)
        if origin is None or result.hex() not in origin.applied:
            work.apply(self._directory)
        elif rest := origin.unapplied.get(result.hex()):  # skip the files that the user has reverted
            work.apply(self._directory, paths=rest)
        warn_of_rejected_edits(self, work)

    def _commits(self, work: Task) -> Commits:
        from zenmesh.coding.git import committing

        sent, result = work._roots()
        turns: dict[str, committing.Turn] = {}  # among turns with the same input files, the last has all changes
        for turn in self.lineage():
            if (got := turn.get("sent_files")) and (gave := turn["files"]):
                prompt = turns[name].prompt if (name := apply_id_of(turn)) in turns else turn["prompt"]
                turns[name] = committing.Turn(bytes.fromhex(got), bytes.fromhex(gave), prompt)
        turns.setdefault(apply_id_of(work.info), committing.Turn(sent, result, work.info.get("summary", "")))
        mask = work._secrets(self._place(sent.hex())).mask
        arguments = work._session.chunks(), work._warn_once, optional_path(self._directory)
        return committing.Commits(list(turns.values()), *arguments, work._checked, mask)

    def lineage(self) -> list[Turn]:
        """List the turns that the next turn builds on, oldest first. Unlike `turns`, this omits rewound turns."""
        by_id = {turn["id"]: turn for turn in self.turns()}
        turn, found = next(reversed(by_id.values()), None), []
        while turn is not None:
            if not is_rewind(turn):
                found.append(turn)
            turn = by_id.get(turn["continues"] or "")
        return found[::-1]

    def rewind(self, turns: int = 1, *, conflicts: bool = False) -> list[Change]:
        """Discard the last `turns` turns, and return the resulting changes to your files.

        The agent forgets those turns, and any changes applied from them are undone. If no turns remain, the next
        `send` starts a new conversation with the same ignore rules and settings, and the remaining budget.

        Raises `UsageError` if a turn is running or there are too few turns. `conflicts` and the other errors are the
        same as for `undo`.
        """
        from zenmesh.files.borrower.applying import check_undo

        line = self.lineage()
        if self.task is None or not 1 <= turns <= len(line):
            raise UsageError(f"cannot rewind by {turns}: the conversation has {len(line)} turns")
        self._check_ended("the conversation cannot be rewound")
        self.task.wait_for_checkpoint()
        kept = {(apply_id_of(turn), turn["files"]) for turn in line[:-turns]}
        place, applies = self._applies(line[-turns:])
        applies = [one for one in applies if (one.work, one.result.hex()) not in kept]
        if applies and not conflicts:
            check_undo(place, applies)
        if kept:
            self._go_back_to(line[-turns - 1])
        else:
            last = self.info()["last_turn"]
            self._derive_from(last)
            self._client.call("conversation/dismiss", {"conversation": last["id"]})
        self._tell_lasting(line[-turns:], kept.union((one.work, one.result.hex()) for one in applies))
        undone = {change.path: change for one in applies for change in self._undo(place, one, conflicts)}
        return [undone[path] for path in sorted(undone)]

    def branch(self, name: str, *, source: str | None = None, include: Sequence[str] = ()) -> Branch:
        """Create a git branch with the agent's work, like `Task.branch`.

        Raises `UsageError` if there is no work yet.
        """
        if (work := self.last_work()) is None:
            raise UsageError("the agent has not saved any changes yet")
        return work.branch(name, self._directory, source=source, include=include)

    def last_work(self) -> Task | None:
        """Return the latest turn that returned files, or None.

        Its files include the unapplied work of earlier turns.
        """
        if self.task is None:
            return None
        if self.task.refresh().get("works_on"):
            raise UsageError(
                f"this conversation changes a project owned by {self.task.info['swarm']}, not your files"
            )
        self.task.wait_for_checkpoint()
        found = self.info()["last_work"]
        return None if found is None else self._client.task(found["id"])

    def _last_turn(self) -> Task | None:
        """Fetch the last turn, without its result. Another client may have sent it."""
        if self.id is None or self.task is None:
            return None
        session = self._client._session
        return Task(session, show(session, self.id, after=self.task.id, results=False)["last_turn"])

    def _go_back_to(self, turn: Turn) -> None:
        if (last := self.info()["last_turn"].get("sent_files")) and (sent := turn.get("sent_files")):
            origins.keep_rules(bytes.fromhex(last), bytes.fromhex(sent))  # keep any exclusions added since
        row = self._client.call("conversation/rewind", {"task": turn["id"]})
        self.task = self._client.task(row["id"])

    def _derive_from(self, last: TaskInfo) -> None:
        """Make the next `send` start a new conversation, with the settings of the one whose last turn is `last`.

        The node copies most settings from that turn. Only the client knows the file selection settings, so this
        method copies those settings into `options`.
        """
        from zenmesh.files import has_history

        options = self.options
        if (sent := last.get("sent_files")) and (origin := origins.recall(bytes.fromhex(sent))):
            excluded = origin.rules.exclude if origin.rules else origin.exclude
            options["exclude"] = list(dict.fromkeys([*excluded, *as_list(options.get("exclude"))]))
            options["repo" if last.get("repo") else "dir"] = self._directory or origin.directory
            if last.get("repo") and has_history(bytes.fromhex(sent), self._client._session.chunks()):
                options["history"] = True
        self._replaced = last["id"]
        self.id = self.task = None

    def _check_ended(self, why: str) -> None:
        if (turn := self.info()["last_turn"])["state"] not in ENDED:
            raise UsageError(f"a turn is running, so {why}: wait for task {turn['id'][:8]} to finish, or cancel it")

    def _place(self, sent: str) -> Path:
        """Return the local directory that a turn's changes apply to. Raises DirectoryError.

        `sent` is the root hash of the files that were sent with the turn.
        """
        from zenmesh.files.borrower.conversation import place_of

        with as_directory_error():
            checkout = read_root(self._client._session.chunks().get(root := bytes.fromhex(sent))).checkout
            return place_of(checkout, optional_path(self._directory), origins.recall(root))

    def _applies(self, turns: Sequence[Turn]) -> tuple[Path, list[Applied]]:
        """Find the applied changes from the given turns that can still be undone.

        Return the local directory and the journal entries, newest first.
        """
        from zenmesh.files.borrower import journal

        works = [apply_id_of(turn) for turn in turns]
        sent = next(filter(None, (turn.get("sent_files") for turn in reversed(turns))), None)
        with as_directory_error("the journal"):
            # A journal can still exist after the node has deleted the turn's files.
            for place in [self._place(sent)] if sent else journal.places():
                if applies := journal.applies_of(place, works):
                    return place, applies
        return Path(), []

    def _undo(self, place: Path, applied: Applied, conflicts: bool) -> list[Change]:
        from zenmesh.files import undo

        changes = undo(place, self._client._session.warn, conflicts=conflicts, task=applied.task)
        self._tell_committed(place, applied, changes)
        return changes

    def _tell_committed(self, place: Path, applied: Applied, undone: Sequence[Change]) -> None:
        """Warn if an undo has reverted changes that the user had already committed.

        An undo restores the working tree but does not modify commits, so the changes remain in the git history.
        """
        from zenmesh.files.borrower.git_sending import committed_between
        from zenmesh.files.git.commits import GitData

        # A journal can still exist after the node has deleted the turn's files.
        with suppress(ZenmeshError), as_directory_error():
            if record := GitData(applied.sent, self._client._session.chunks()).sent():
                committed = committed_between(place, record.head, git.commit_of(place, "HEAD"))
                if names := some([printable(one.path) for one in undone if os.fsencode(one.path) in committed]):
                    text = f"only the working tree was restored: your commits to {names} are unchanged"
                    self._client._session.warn(Coded(Code.OTHER_FILES, text))

    def _tell_lasting(self, rewound: Sequence[Turn], handled: Container[tuple[str, str | None]]) -> None:
        """Warn about rewound turns whose applied changes cannot be undone, because the undo journals are gone."""
        for turn in rewound:
            origin = origins.recall(bytes.fromhex(sent)) if (sent := turn.get("sent_files")) else None
            if origin and turn["files"] in origin.applied and (apply_id_of(turn), turn["files"]) not in handled:
                text = f"the changes applied from task {turn['id'][:8]} cannot be undone and remain in your files"
                self._client._session.warn(Coded(Code.OTHER_FILES, text))

    @property
    def _directory(self) -> StrPath | None:
        return self.options.get("repo") or self.options.get("dir")


def check_ended(conversation: Conversation, why: str) -> None:
    """Raise UsageError if a turn is running. This lets frontends make the same check as `Conversation.commit`."""
    conversation._check_ended(why)


def warn_of_rejected_edits(conversation: Conversation, work: Task, *, earlier: bool = False) -> None:
    """Name the applied changes that are missing from the user's files, and say how to restore them.

    If `earlier` is true, name only those from earlier turns that applying the turn `work` does not restore.
    """
    from zenmesh.files.borrower.conversation import Conversation as SentFiles
    from zenmesh.files.borrower.patch import Patch
    from zenmesh.files.borrower.rejected import RejectedEdits

    with suppress(ZenmeshError), as_directory_error():  # if it matters, the caller hits the same error
        (sent, result), store = work._roots(), work._session.chunks()
        files = SentFiles(sent, store, optional_path(conversation._directory), note=False)
        rejected = RejectedEdits(Patch(sent, result, store, lambda path, what: None, files), apply_id_of(work.info))
        rejected.tell(work._warn_once, work.id, skip=rejected.returning if earlier else ())
