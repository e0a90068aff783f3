"""A dialogue with a coding agent about one directory: send a turn, follow it, take its work, and go on."""

from __future__ import annotations

import os
from collections.abc import Container, Generator, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Unpack, cast

from zenmesh.client.client import Client
from zenmesh.client.session import given
from zenmesh.client.submission import Patterns, TaskOptions, blocked_swarms, is_rewind, several, work_of
from zenmesh.client.target import StrPath
from zenmesh.client.task import ENDED, Task, optional_path, printable
from zenmesh.codes import Code, Coded
from zenmesh.conversation import notes
from zenmesh.conversation.listing import LAST, last_of_branch, show, turn_to_continue
from zenmesh.conversation.standby import request_standby
from zenmesh.errors import NotRunning, UsageError, ZenmeshError

if TYPE_CHECKING:
    from zenmesh.files import Branch, Change
    from zenmesh.files.borrower.committing import Commits
    from zenmesh.files.borrower.journal import Applied
    from zenmesh.files.borrower.switching import Switch
    from zenmesh.results import ConversationTurns, TaskInfo, Turn

_OF_A_TURN = ("max_usd", "max_tokens")


def limits_after(last: TaskInfo) -> dict[str, Any]:
    """Return the limits of a chat's next turn. A turn from elsewhere can lower one, but neither raise nor drop it."""
    limits: dict[str, Any] = dict(last.get("limits", {}))
    return limits | {name: min(own, limits.get(name, own)) for name, own in notes.recall(last).limits.items()}


def has_own_check(turn: TaskInfo) -> bool:
    """Return False if the turn has changed no file, so that its check tells nothing new."""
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
    """Submit the turn of a chat after `last`, or a first one with the settings of the turn `replaced`."""
    if isinstance(last, str):
        last = turn_to_continue(client._session, last, None)
    if last and last.info.get("works_on"):
        options = options | {"repo": None}
    parent = client.task(replaced) if replaced else last
    kept = {name: most for name, most in limits_after(parent.info).items() if name in _OF_A_TURN} if parent else {}
    options = cast(TaskOptions, kept | given(**options))
    task = client.submit(
        type_, text=text, continues=last, keep_limits=True, settings_of=replaced, charge_to=charge_to, **options
    )
    if limits := {name: most for name, most in task.info.get("limits", {}).items() if name in _OF_A_TURN}:
        notes.remember(task.info, replace(notes.recall(task.info), limits=limits))
    return task


class Conversation:
    """A conversation that exists, or a new one that the first `send` begins. The node keeps it, not this object.

    One thread may `follow` while another sends or cancels.

    Args:
        id: the id of any of its turns, or "last" for the last conversation of `repo` or the current directory.
            One of the branch that is checked out there comes first.
        type: the type of agent for a new conversation.
        options: as for `Client.submit`. Each turn gets them, and you may change `options` between turns.
            A limit that they do not name stays as it was, also after a turn from elsewhere.
    """

    def __init__(
        self, client: Client, id: str | None = None, *, type: str | None = None, **options: Unpack[TaskOptions]
    ) -> None:
        self._client = client
        self.type = type
        self.options = options
        if options.get("to") and options.get("despite_block") is None:  # a later block holds for the later turns
            options["despite_block"] = ()
            with suppress(NotRunning):  # the first turn says so
                options["despite_block"] = blocked_swarms(client._session)
        self.id: str | None = None
        self.task: Task | None = None  # the last turn that was sent or found
        self._replaced: str | None = None  # the last turn of the conversation that was rewound to its start
        if id is not None:
            found = client.conversation(last_of_branch(client._session, self._directory)["id"] if id == LAST else id)
            if type not in (None, found["type"]):
                raise UsageError(f"conversation {found['id'][:8]} is with {found['type']}, not {type}")
            self.id, self.type, self.task = found["id"], found["type"], client.task(found["last_turn"]["id"])

    def __repr__(self) -> str:
        return f"<Conversation {(self.id or 'new')[:8]} {self.type}>"

    @property
    def start_in(self) -> str:
        """The directory in which the agent begins, below the one that is sent."""
        return (self.task.info if self.task else self.options).get("start_in") or ""

    def info(self) -> ConversationTurns:
        """Fetch the conversation's title, lender and cost from the node, without its turns."""
        if self.id is None or self.task is None:
            raise UsageError("the conversation has no turn yet")
        found = self._client.conversation(self.id, after=self.task.id)
        if found["last_turn"]["id"] != self.task.id:  # another client has sent it
            self.task = self._client.task(found["last_turn"]["id"])
        found["turns"] = []
        return found

    def turns(self) -> list[Turn]:
        """List the turns with their prompts and answers, the oldest first."""
        return [] if self.id is None else self._client.conversation(self.id)["turns"]

    def prepare(self) -> None:
        """Make the next `send` quick: pack the repository into your own node, and have a lender start the agent.

        It returns at once, and raises no error. The lender learns only the type of the agent. `send` still takes the
        files and the options as they are then.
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
        """Begin the next turn with the directory as it is now, or steer the turn that runs.

        Returns the task in which the agent gets the message. With `plan`, it changes nothing until you approve.
        """
        self._client._ahead.stop()
        last = self._last_turn()
        if self.task and last and last.info["state"] not in ENDED:
            if plan and not last.info.get("plan"):
                raise UsageError("a turn runs, and cannot change to plan mode: wait for its end, or cancel it")
            self.task = (self.task if self.task.id == last.id else last).say(text, attach)
            return self.task
        options = self.options.copy()
        options.update({"attach": attach, "plan": plan})
        self.task = next_turn(self._client, last, text, options, self.type, self._replaced)
        self.id, self._replaced = self.id or self.task.id, None
        return self.task

    def follow(self, first: Task | None = None) -> Generator[Task]:
        """Yield `first` or the last turn, then each later one. Read a turn to its end before you take the next."""
        turn = first or self.task
        while turn is not None:
            yield turn
            fields = {"conversation": turn.id, "after": turn.id, "results": False}
            later = self._client.call("conversation/show", fields)["turns"]
            turn = self._client.task(later[0]["id"]) if later else None

    def cancel(self) -> bool:
        """Stop the turn that runs, and those that wait behind it. The work is kept. Return False if none ran."""
        waiting = [turn["id"] for turn in self.turns() if turn["state"] not in ENDED]
        return sum(self._client.task(id_).cancel() for id_ in reversed(waiting)) > 0

    def switch(self) -> Switch | None:
        """Return the branch of the last turn and the one that is checked out now, if they differ."""
        from zenmesh.files.borrower.switching import switch_since

        with suppress(ZenmeshError, OSError):  # the next turn says what is wrong with the directory
            if self.task is not None and (sent := (last := self.info()["last_turn"]).get("sent_files")):
                return switch_since(work_of(last), bytes.fromhex(sent), self._place(sent))
        return None

    def changes(self, *, include: Patterns = ()) -> list[Change]:
        """List the files that `apply` would change: those that lack work of the agent, as they are now."""
        from zenmesh.files import changes
        from zenmesh.files.borrower.pending import lacking

        if (work := self.last_work()) is None:
            return []
        arguments = (
            *work._roots(),
            work._session.chunks(),
            work._warn_once,
            optional_path(self._directory),
            several(include),
        )
        return changes(*arguments, checked=work._checked, choose=lacking)

    def diff(self, *, limit: int | None = None, include: Patterns = ()) -> bytes:
        """Return the changes that `apply` would make as a patch, or only the first `limit` bytes of that patch."""
        from zenmesh.files import diff
        from zenmesh.files.borrower.pending import lacking

        if self.task is not None and self.task.refresh().get("works_on"):
            asked = [turn["id"] for turn in self.turns() if turn.get("review")]
            return self._client.task(asked[-1]).diff(limit=limit) if asked else b""
        if (work := self.last_work()) is None:
            return b""
        self._tell_taken_away(work)
        work._warn_of_outcome()
        arguments = *work._roots(), work._session.chunks(), work._warn_once, limit, optional_path(self._directory)
        return diff(*arguments, several(include), checked=work._checked, choose=lacking)

    def apply(self, *, include: Patterns = (), conflicts: bool = False, paths: Patterns = ()) -> list[Change]:
        """Merge the work that your files lack into them, as `Task.apply` does: all of it, or only `paths`."""
        if (work := self.last_work()) is None:
            return []
        if paths:
            self._check_ended("its files may still change")
        self._tell_taken_away(work)
        return work.apply(self._directory, include=include, conflicts=conflicts, paths=paths, lacking=True)

    def undo(self, *, conflicts: bool = False) -> list[Change]:
        """Take back the last apply of this conversation, as `Task.undo` does."""
        place, applies = self._applies(self.turns())
        if not applies:
            raise UsageError("nothing of this conversation is applied")
        return self._undo(place, applies[0], conflicts)

    def commit(self, message: str = "", *, hooks: bool = False, rewrite: bool = False) -> Branch:
        """Apply the agent's new work, and commit all its work on the current branch. Your changes stay uncommitted.

        Its commits keep their messages. `message` is for what it left uncommitted. Your own git makes the commits,
        and signs them if it can. Your hooks run only with `hooks`: they may run the agent's code.
        Its merge or rebase stays one, and your own merge is concluded. A rebase of pushed commits needs `rewrite`.
        """
        from zenmesh.files.git.own_commit import OwnGit

        work = self._finished_work()
        self._apply_for_commit(work)
        commits = self._commits(work)
        commits.rewrites_pushed = rewrite
        return commits.make(message, OwnGit(hooks=hooks, must_sign=hooks))

    def _finished_work(self) -> Task:
        from zenmesh.files.borrower import origins
        from zenmesh.files.git.rules import matcher

        if (work := self.last_work()) is None:
            raise UsageError("the agent has saved no work yet")
        self._check_ended("its work may be unfinished")
        if patterns := several(self.options.get("exclude")):  # no turn may have had them yet
            matcher(patterns)  # refuses a broken one, which would stay in the rules
            origins.add_excludes(work._roots()[0], patterns)
        return work

    def _apply_for_commit(self, work: Task) -> None:
        from zenmesh.files.borrower import committing, origins

        sent, result = work._roots()
        committing.check_commit(self._place(sent.hex()), concludes_merge=True)
        work._warn_of_outcome()
        origin = origins.recall(sent)
        if origin is None or result.hex() not in origin.applied:
            work.apply(self._directory)
        elif self.switch():  # it was applied on another branch
            work.apply(self._directory, lacking=True)
        elif rest := origin.unapplied.get(result.hex()):  # and not the files that the user has taken back
            work.apply(self._directory, paths=rest)

    def _commits(self, work: Task) -> Commits:
        from zenmesh.files.borrower import committing

        sent, result = work._roots()
        turns: dict[str, committing.Turn] = {}  # of the turns that got the same files, the last has all changes
        for turn in self.lineage():
            if (got := turn.get("sent_files")) and (gave := turn["files"]):
                prompt = turns[name].prompt if (name := work_of(turn)) in turns else turn["prompt"]
                turns[name] = committing.Turn(bytes.fromhex(got), bytes.fromhex(gave), prompt)
        turns.setdefault(work_of(work.info), committing.Turn(sent, result, work.info.get("summary", "")))
        mask = work._secrets(self._place(sent.hex())).mask
        arguments = work._session.chunks(), work._warn_once, optional_path(self._directory)
        return committing.Commits(list(turns.values()), *arguments, work._checked, mask)

    def lineage(self) -> list[Turn]:
        """List the turns that the next one builds on, the oldest first: all but those that were rewound."""
        by_id = {turn["id"]: turn for turn in self.turns()}
        turn, found = next(reversed(by_id.values()), None), []
        while turn is not None:
            if not is_rewind(turn):
                found.append(turn)
            turn = by_id.get(turn["continues"] or "")
        return found[::-1]

    def rewind(self, turns: int = 1, *, conflicts: bool = False) -> list[Change]:
        """Take back the last turns: the agent forgets them, and their applies are undone. Return what changed here.

        Without any turn left, the next `send` begins a new conversation. It has the files' rules and the settings
        of this one, and what is left of its budget. Raises the same errors as `undo`.
        """
        from zenmesh.files.borrower.applying import check_undo

        line = self.lineage()
        if self.task is None or not 1 <= turns <= len(line):
            raise UsageError(f"the conversation has {len(line)} turns, so it cannot go back by {turns}")
        self._check_ended("it cannot go back")
        self.task.wait_for_checkpoint()
        kept = {(work_of(turn), turn["files"]) for turn in line[:-turns]}
        place, applies = self._applies(line[-turns:])
        applies = [one for one in applies if (one.work, one.result.hex()) not in kept]
        if applies and not conflicts:
            check_undo(place, applies)
        if kept:
            self._go_back_to(line[-turns - 1])
        else:
            self._begin_again()
        self._tell_lasting(line[-turns:], kept.union((one.work, one.result.hex()) for one in applies))
        undone = {change.path: change for one in applies for change in self._undo(place, one, conflicts)}
        return [undone[path] for path in sorted(undone)]

    def branch(self, name: str, *, source: str | None = None, include: Sequence[str] = ()) -> Branch:
        """Put the agent's work on a git branch, as `Task.branch` does."""
        if (work := self.last_work()) is None:
            raise UsageError("the agent has saved no work yet")
        return work.branch(name, self._directory, source=source, include=include)

    def last_work(self) -> Task | None:
        """Return the last turn that has files. These include the unapplied work of all earlier turns."""
        if self.task is None:
            return None
        if self.task.refresh().get("works_on"):
            raise UsageError(
                f"this conversation changes a project of {self.task.info['swarm']}, and none of your files"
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
        from zenmesh.files.borrower import origins

        if (last := self.info()["last_turn"].get("sent_files")) and (sent := turn.get("sent_files")):
            origins.keep_rules(bytes.fromhex(last), bytes.fromhex(sent))  # what she has excluded since stays at home
        row = self._client.call("conversation/rewind", {"task": turn["id"]})
        self.task = self._client.task(row["id"])

    def _begin_again(self, *, dismiss: bool = True) -> None:
        """Forget all turns. The node passes their settings on, except for those that choose the files."""
        from zenmesh.files import has_history
        from zenmesh.files.borrower import origins

        last, options = self.info()["last_turn"], self.options
        if (sent := last.get("sent_files")) and (origin := origins.recall(bytes.fromhex(sent))):
            excluded = origin.rules.exclude if origin.rules else origin.exclude
            options["exclude"] = list(dict.fromkeys([*excluded, *several(options.get("exclude"))]))
            options["repo" if last.get("repo") else "dir"] = self._directory or origin.directory
            if last.get("repo") and has_history(bytes.fromhex(sent), self._client._session.chunks()):
                options["history"] = True
        self._replaced = last["id"] if "limits" in last else None  # an older node keeps no settings for a turn
        if dismiss and "dismissed" in last:
            self._client.call("conversation/dismiss", {"conversation": last["id"]})
        self.id = self.task = None

    def _check_ended(self, why: str) -> None:
        if self.info()["last_turn"]["state"] not in ENDED:
            raise UsageError(f"a turn runs, so {why}: wait for its end, or cancel it")

    def _place(self, sent: str) -> Path:
        """Return the directory that corresponds to the files of a turn now. Raises DirectoryError."""
        from zenmesh.common.manifest import read_root
        from zenmesh.files.borrower import origins
        from zenmesh.files.borrower.conversation import place_of
        from zenmesh.files.trees.errors import explained

        with explained():
            checkout = read_root(self._client._session.chunks().get(root := bytes.fromhex(sent))).checkout
            return place_of(checkout, optional_path(self._directory), origins.recall(root))

    def _applies(self, turns: Sequence[Turn]) -> tuple[Path, list[Applied]]:
        """Return the directory, and the applies of these turns that can be undone there, the newest first."""
        from zenmesh.files.borrower import journal
        from zenmesh.files.trees.errors import explained

        works = [work_of(turn) for turn in turns]
        sent = next(filter(None, (turn.get("sent_files") for turn in reversed(turns))), None)
        with explained("the journal"):
            for place in [self._place(sent)] if sent else journal.places():  # a journal outlasts the node's files
                if applies := journal.applies_of(place, works):
                    return place, applies
        return Path(), []

    def _undo(self, place: Path, applied: Applied, conflicts: bool) -> list[Change]:
        from zenmesh.files import undo

        changes = undo(place, self._client._session.warn, conflicts=conflicts, task=applied.task)
        self._tell_committed(place, applied, changes)
        return changes

    def _tell_committed(self, place: Path, applied: Applied, undone: Sequence[Change]) -> None:
        """Name the undone files that the user has committed since their turn was sent."""
        from zenmesh.files.borrower.git_sending import committed_between
        from zenmesh.files.git import git
        from zenmesh.files.git.commits import GitData
        from zenmesh.files.trees.errors import explained, some

        with suppress(ZenmeshError), explained():  # a journal outlasts the node's files
            if record := GitData(applied.sent, self._client._session.chunks()).sent():
                committed = committed_between(place, record.head, git.commit_of(place, "HEAD"))
                if names := some([printable(one.path) for one in undone if os.fsencode(one.path) in committed]):
                    text = f"only your files are restored: your commits to {names} stay"
                    self._client._session.warn(Coded(Code.OTHER_FILES, text))

    def _tell_taken_away(self, work: Task) -> None:
        """Name the applied work of earlier turns that git has taken away since. The last turn's patch lacks it."""
        from zenmesh.common.manifest import shown
        from zenmesh.files.borrower.pending import taken_away
        from zenmesh.files.git.sent_tree import SentTree
        from zenmesh.files.trees.errors import explained, some

        with suppress(ZenmeshError), explained():  # the caller meets the same error, if it matters
            place, applies = self._applies(self.lineage())
            sent = SentTree(work._roots()[0], work._session.chunks())
            for task, paths in reversed(list(taken_away(sent, place, applies))):
                if task != work_of(work.info):
                    advice = f"`zenmesh task apply {task[:8]}` brings them back"
                    work._warn_once(
                        f"you lack an earlier turn's changes to {some(list(map(shown, paths)))}: {advice}"
                    )

    def _tell_lasting(self, rewound: Sequence[Turn], handled: Container[tuple[str, str | None]]) -> None:
        """Name the rewound turns that were applied, and whose journals are gone."""
        from zenmesh.files.borrower import origins

        for turn in rewound:
            origin = origins.recall(bytes.fromhex(sent)) if (sent := turn.get("sent_files")) else None
            if origin and turn["files"] in origin.applied and (work_of(turn), turn["files"]) not in handled:
                text = f"your files keep what they have of task {turn['id'][:8]}"
                self._client._session.warn(Coded(Code.OTHER_FILES, text))

    @property
    def _directory(self) -> StrPath | None:
        return self.options.get("repo") or self.options.get("dir")


def check_ended(conversation: Conversation, why: str) -> None:
    """Raise as `Conversation.commit` does while a turn runs, for a front end."""
    conversation._check_ended(why)


def tell_taken_away(conversation: Conversation, work: Task) -> None:
    """Warn as `Conversation.apply` does, for a front end that writes the files by itself."""
    conversation._tell_taken_away(work)
