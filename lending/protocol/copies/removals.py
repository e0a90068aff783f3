"""`task/rm` and `conversation/rm`: erase ended tasks from this node's disk, then from lenders and backups.

    for each page of tasks:   write the requests ──► remove the tasks from the archive
    then:                     erase the archive's free space ──► delete the chunks ──► compact the journal ──► ask

The deletion requests are persisted before the tasks are removed, because the tasks are the only record of which
lenders have copies. One request is addressed to this node itself (`HERE`), which ensures that the local removal is
completed after a restart.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import islice

from msgspec import Struct
from msgspec.structs import replace

from lending.protocol.borrower.api.failures import keep_resolved
from lending.protocol.borrower.api.replies import Refused, refusable
from lending.protocol.borrower.api.service import BorrowerState, TaskService
from lending.protocol.borrower.api.subjects import subject_of
from lending.protocol.borrower.notices import TasksRemoved
from lending.protocol.borrower.records.attempt import Attempt
from lending.protocol.borrower.records.store import RETRY_AFTER
from lending.protocol.borrower.records.task import ENDED, Task
from lending.protocol.borrower.sessions.superseded import erase_copies
from lending.protocol.commands.task_commands import MAX_WAIT_S, Id, TaskRemove, TaskState
from lending.protocol.copies.requests import HERE, DeletionRequests, Request
from lending.protocol.copies.subject_tasks import find_removable
from lending.protocol.effects.archive_io import ArchiveWritten, Retention, Search
from lending.protocol.messages.task_messages import MAX_DELETED, DeleteCopies
from lending.protocol.transfers.files import Files
from mesh.protocol.commands import Failure, FailureKind, Outcome, ServiceOperation, Success, operation
from mesh.protocol.core.notices import CompactionDue
from mesh.protocol.core.service import OnCommand
from mesh.protocol.core.timers import Call
from mesh.protocol.outbox import Outbox
from mesh.protocol.trace import TraceKind
from wire.errors import CorruptLog, StoreError
from wire.ids import PeerId
from wire.time import Instant, seconds
from zenmesh import results
from zenmesh.codes import Code, prefixed

# How long to wait for local chunk deletion and the lenders' answers, after the tasks are removed.
PATIENCE = seconds(15)
ALL = 1 << 62  # as the limit of a search


@operation("conversation/rm")
class RemoveConversation(ServiceOperation):
    """Remove a conversation with its attempts and subtasks, and ask its lenders to delete their copies."""

    conversation: Id
    """The task ID of any turn in the conversation, or a prefix of it."""

    def patience_s(self) -> float:
        return float(MAX_WAIT_S)


class RemovalProgress(Struct, frozen=True, array_like=True):
    """What a removal has still to find, and the number and size of the tasks that it has found."""

    searches: tuple[Search, ...]
    removed: int
    size: int


class RemovalAdvanced(Struct, frozen=True, array_like=True):
    """A removal of shared tasks has reached `progress`. Any leader will remove the tasks that it has found."""

    request_id: int
    progress: RemovalProgress


@dataclass(frozen=True, slots=True, kw_only=True)
class ResumeRemoval(ServiceOperation):
    """Finish a `task/rm` whose reply was lost. This is internal, and is not exposed by the control API."""

    progress: RemovalProgress


@dataclass(slots=True, eq=False)
class _Removal:
    """Tracks a removal command while its tasks are processed in pages, until the reply is sent."""

    request_id: int | None  # None if it was already answered, or began before a restart
    searches: deque[Search]
    withdraws: bool = False  # also withdraw changes that are awaiting review
    removed: int = 0
    size: int = 0
    roots: list[bytes] = field(default_factory=list)
    here: list[Request] = field(default_factory=list)  # its open requests for `HERE`
    lenders: dict[PeerId, str] = field(default_factory=dict)
    warnings: list[str] = field(default_factory=list)
    then: Call | None = None  # sends the confirmation to the requesting node
    # Remove only the local copies, on behalf of the queen, which contacts the other nodes itself.
    only_here: bool = False


class Removals(TaskService):
    """Handles the `task/rm` and `conversation/rm` operations."""

    def __init__(self, borrower: BorrowerState, files: Files, requests: DeletionRequests) -> None:
        super().__init__(borrower)
        self._files = files
        self._requests = requests
        self._waiting: list[_Removal] = []  # removals waiting for lenders to confirm
        requests.on_confirmed = self._on_confirmed

    def commands(self) -> Mapping[type, OnCommand]:
        return {
            TaskRemove: refusable(self._remove_tasks),
            RemoveConversation: refusable(self._remove_conversation),
            ResumeRemoval: self._resume,
        }

    def begin(self, now: Instant, out: Outbox) -> None:
        if here := [request for request in self._requests.open() if request.lender == HERE]:
            self._erase(
                _Removal(None, deque(), here=here), now, out, [id_ for one in here for id_ in one.asked.tasks]
            )

    def remove_copies(
        self, ids: Sequence[str], roots: Sequence[bytes], then: Call, now: Instant, out: Outbox
    ) -> None:
        """Erase tasks that the queen has removed, and the directories `roots`. Call `then` once they are gone."""
        searches = deque(Search(prefix=id_) for id_ in ids if len(id_) == 32)
        self._start(_Removal(None, searches, roots=list(roots), then=then, only_here=True), now, out)

    def remove_too(self, ids: Sequence[str], then: Call, now: Instant, out: Outbox) -> None:
        """Remove tasks as `task/rm` does, at the request of a previous queen, and call `then` when done.

        Does nothing if the removal cannot start now. This is safe because the previous queen repeats its request
        until this node confirms it.
        """
        if self._requests.status_of(HERE) == "deleted" and not any(map(self._store.active, ids)):
            searches = deque(Search(prefix=id_) for id_ in ids if len(id_) == 32)
            self._start(_Removal(None, searches, then=then), now, out)

    # choosing the tasks

    def _remove_tasks(self, request_id: int, asked: TaskRemove, now: Instant, out: Outbox) -> None:
        if asked == TaskRemove():
            raise Refused(FailureKind.USAGE, "nothing was removed: specify task IDs, a filter, or --all")
        if asked.state not in (None, *ENDED):
            raise Refused(FailureKind.USAGE, "nothing was removed: only ended tasks can be removed")
        age_s = asked.older_than_s
        search = Search(
            state=asked.state,
            type=asked.type,
            key=asked.key,
            ended_by_ms=None if age_s is None else self._context.wall_ms(now) - age_s * 1000,
            retention=Retention.FETCHED if asked.fetched else None,
        )
        ids = dict.fromkeys(map(self._removable, asked.tasks))
        searches, warnings = [replace(search, prefix=id_) for id_ in ids] or [search], list[str]()
        if (asked.user, asked.session, asked.caller) != (None, None, None):
            subject = subject_of(self._context, asked)
            searches, warnings = find_removable(self._context, self._store, subject, search, ids.keys())
        self._start(_Removal(request_id, deque(searches), warnings=warnings), now, out)

    def _resume(self, request_id: int, asked: ResumeRemoval, now: Instant, out: Outbox) -> None:
        so_far = asked.progress
        self._start(_Removal(request_id, deque(so_far.searches), removed=so_far.removed, size=so_far.size), now, out)

    def _removable(self, beginning: str) -> str:
        try:
            task = _ended(self._answers.find(beginning))
            for one in self._store.all_active() if task.subtasks else ():
                if one.parent == task.id:  # a request whose owner has not confirmed its cancellation
                    _ended(one)
            return task.id
        except CorruptLog:
            if len(beginning) < 32:
                raise
            return beginning

    def _remove_conversation(self, request_id: int, asked: RemoveConversation, now: Instant, out: Outbox) -> None:
        if not (found := self._turns(asked.conversation)):
            task = self._answers.find(asked.conversation)
            found = self._turns(task.conversation or task.id)
        ids = dict.fromkeys(_ended(task).id for task in self._with_subtasks(found))
        self._start(_Removal(request_id, deque(Search(prefix=id_) for id_ in ids), withdraws=True), now, out)

    def _with_subtasks(self, tasks: Iterable[Task]) -> list[Task]:
        found = list(tasks)
        for task in found:  # the list grows as subtasks are found
            found += self._store.search(Search(parent=task.id), ALL)
        return found

    def _turns(self, conversation: str) -> list[Task]:
        """Return a conversation's turns, including a first turn that does not store the conversation ID."""
        first = self._store.get(conversation)
        is_first = first is not None and not first.turn.conversation_id
        return self._store.search(Search(conversation=conversation), ALL) + ([first] if first and is_first else [])

    # at this node

    def _start(self, removal: _Removal, now: Instant, out: Outbox) -> None:
        self._remove(removal, (), [], now, out)  # this write brings all ended tasks into the archive

    def _remove(
        self, removal: _Removal, page: Sequence[Search], requests: list[Request], now: Instant, out: Outbox
    ) -> None:
        def done(written: ArchiveWritten, then: Instant, late: Outbox) -> None:
            removal.removed, removal.size = removal.removed + written.removed, removal.size + written.removed_bytes
            self._report_progress(removal, late, failed=page if written.error else ())
            if written.error:
                for request in requests:
                    self._requests.close(request, late)
                self._fail(removal, written.error, then, late)
                return
            removal.here += [request for request in requests if request.lender == HERE]
            if removal.searches:
                self._next_page(removal, then, late)
            else:
                self._erase(removal, then, late)

        for request in requests:
            self._requests.add(request, out)
        self._store.remove(tuple(page), done, now, out)

    def _report_progress(
        self, removal: _Removal, out: Outbox, pending: int = 0, failed: Sequence[Search] = ()
    ) -> None:
        if self._store.is_shared and removal.request_id is not None:
            progress = RemovalProgress((*failed, *removal.searches), removal.removed + pending, removal.size)
            out.notify(RemovalAdvanced(removal.request_id, progress))

    def _fail(self, removal: _Removal, error: str, now: Instant, out: Outbox) -> None:
        what = f"only {removal.removed} tasks were" if removal.removed else "nothing was"
        self._reply(removal, Failure(kind=FailureKind.STORAGE, message=prefixed(f"{what} removed: ", error)), out)
        removal.then = removal.then and _nothing  # the queen will repeat its request
        self._erase(removal, now, out)

    def _next_page(self, removal: _Removal, now: Instant, out: Outbox) -> None:
        tasks: list[Task] = []
        damaged: list[Search] = []
        try:
            while removal.searches and (room := MAX_DELETED - len(tasks)):
                found = list(islice(self._select(removal, removal.searches[0], room, damaged), room))
                tasks += [task for task in found if task.ended]
                if len(found) < room:
                    removal.searches.popleft()
            tasks = list({task.id: task for task in tasks}.values())
            self._keep_costs(tasks, now)
            keep_resolved(self._store, tasks, now)
            removal.warnings += erase_copies(self._store, tasks, now, out)
            requests = list(self._requests_for(removal, tasks, now)) if tasks or damaged else []
        except StoreError as error:
            self._fail(removal, str(error), now, out)
            return
        removal.roots += [root for task in tasks for root in (*task.sent_roots, *task.roots, task.made_from) if root]
        removal.lenders |= {one.lender: one.swarm for one in requests if one.lender and self._is_reported(one)}
        self._report_progress(removal, out, pending=len(tasks))
        self._remove(removal, [*damaged, *(Search(prefix=task.id) for task in tasks)], requests, now, out)

    def _select(self, removal: _Removal, search: Search, limit: int, damaged: list[Search]) -> Iterator[Task]:
        """Yield the archived tasks that match, each after its subtasks. Add searches that fail to `damaged`.

        In this order, an interrupted removal leaves no subtask that repeating the command would miss.
        """
        try:
            found = list(self._store.archived(search, limit))
        except CorruptLog:
            found = []
            damaged.append(search)
            removal.warnings.append(
                "the task archive is damaged, so some lenders could not be asked to delete their copies"
            )
        for task in found:
            if not removal.only_here:  # the queen names each subtask
                yield from self._select(removal, Search(parent=task.id), limit, damaged)
            yield task

    def _keep_costs(self, tasks: list[Task], now: Instant) -> None:
        """Before `tasks` are removed, add their cost to the newest remaining turn of their conversation.

        This ensures that removing a turn never frees up any of the conversation's budget.
        """
        removed = {task.id for task in tasks}
        for conversation in dict.fromkeys(task.conversation for task in tasks if task.conversation):
            turns = self._turns(conversation)
            newest = next((turn for turn in turns if turn.id not in removed and turn.conversation_limit), None)
            if newest is not None and (whole := self._store.whole(newest)) is not None:
                whole.budget.count_removed(turns, removed)
                self._store.save(whole, now)

    def _requests_for(self, removal: _Removal, tasks: list[Task], now: Instant) -> Iterator[Request]:
        """Yield a deletion request for each node that has copies of these tasks, starting with this node."""
        ids = list(dict.fromkeys(task.id for task in tasks))
        yield self._request(HERE, "", ids, (), now)
        if removal.only_here:
            return
        queen = self._context.successors().get(self._context.me.peer)
        yield from self._ask_queen(removal, tasks, queen, now)
        for owner in {one.swarm: None for task in tasks for one in task.attempts if _was_hosted(task, one)}:
            why = f"{owner} hosts the agent, and keeps its own record of each request, including the input"
            removal.warnings.append(f"{why}: ask {owner} to delete that")
        for peer in self._backups():
            yield self._request(peer, _backup_name(peer), ids, (), now)
        if removal.withdraws and queen is None:
            yield from self._ask_lenders(tasks, set(ids), now)
        else:
            yield from self._ask_lenders(_without_open_reviews(removal, tasks), set(ids), now)

    def _ask_queen(
        self, removal: _Removal, tasks: list[Task], queen: PeerId | None, now: Instant
    ) -> Iterator[Request]:
        """If another node has replaced this one as queen, yield a request for it to delete its copies of the tasks.

        The request may not cover every task. In that case, add a warning to `removal` that tells the user to run the
        command on the new queen's node too.
        """
        is_backup = self._context.backup() is not None
        handed = set[str]()
        if queen and is_backup:
            handed = {task.id for task in tasks if _is_handed_over(task, removal)}
        if queen and handed:
            yield self._request(queen, f"the queen {queen[-8:]}", sorted(handed), (), now)
        rest = [task for task in tasks if task.id not in handed]
        if any(queen or (is_backup and task.copied) for task in rest):
            removal.warnings.append(
                "the queen and the lenders still have copies of these tasks: run this command on the queen's node too"
            )

    def _ask_lenders(self, tasks: list[Task], removed: set[str], now: Instant) -> Iterator[Request]:
        """Yield a deletion request for each lender of these tasks.

        A lender is asked to delete a whole conversation only if every turn that it ran is being removed.
        """
        talks = dict.fromkeys(_conversation(task) for task in tasks if not task.batch)
        others = (turn for id_ in talks for turn in self._turns(id_) if turn.id not in removed)
        staying = {(lender, turn.change.request_id) for turn in others for lender in self._lenders(turn)}
        by_lender: dict[PeerId, list[Task]] = {}
        names: dict[PeerId, str] = {}
        for task in tasks:
            for lender, name in self._lenders(task).items():
                names[lender] = name
                by_lender.setdefault(lender, []).append(task)
        for lender, own in by_lender.items():
            whole = (task.change.request_id for task in own if (lender, task.change.request_id) not in staying)
            yield self._request(lender, names[lender], (task.id for task in own), whole, now)

    def _request(
        self, peer: PeerId, name: str, ids: Iterable[str], conversations: Iterable[str], now: Instant
    ) -> Request:
        asked = DeleteCopies(self._context.rng.bytes(16), tuple(ids), tuple(dict.fromkeys(conversations)))
        return Request(peer, name, asked, self._context.wall_ms(now))

    def _backups(self) -> Iterator[PeerId]:
        """Yield this swarm's other nodes that may have replicas of tasks.

        These include earlier queens, because they may become backups again.
        """
        context = self._context
        backups = (PeerId(backup.peer) for backup in context.own_backups())
        yield from dict.fromkeys((*backups, *context.speaks_for(context.me.peer)[1:]))

    def _is_reported(self, request: Request) -> bool:
        """Return True if a deletion request's status should be shown to the user.

        Requests to former nodes of this swarm are hidden. They are kept only in case such a node becomes a backup
        again.
        """
        return request.swarm != _backup_name(request.lender) or self._context.swarm_of(request.lender) is not None

    def _lenders(self, task: Task) -> dict[PeerId, str]:
        """Return the nodes that received a task or its conversation, with their names. An owner is not a lender."""
        if not self._context.speaks_for(self._context.me.peer) or (task.copied and self._context.backup()):
            return {}  # only the queen may ask them
        last = {PeerId(peer): self._context.name_of_peer(PeerId(peer)) for peer in (task.lender, task.keeper) if peer}
        last = {} if task.attempts and _was_hosted(task, task.attempts[-1]) else last
        return last | {PeerId(one.lender): one.swarm for one in task.attempts if not _was_hosted(task, one)}

    def _erase(self, removal: _Removal, now: Instant, out: Outbox, again: Sequence[str] = ()) -> None:
        """Erase the removed tasks' remaining data on this node: free archive space, chunks and journal records.

        `again` lists tasks that may still be in the archive after a restart, and must be removed from it first.
        """

        def erased(written: ArchiveWritten, then: Instant, late: Outbox) -> None:
            if written.error:
                retry = partial(self._erase, removal, again=again)
                self._context.timers.set(("erase", removal), then + RETRY_AFTER, retry)
            else:
                self._files.delete(removal.roots, partial(self._compact, removal), then, late)

        if not (removal.here or (removal.then and removal.roots)):
            self._answer(removal, now, out)
            return
        out.notify(TasksRemoved(frozenset(id_ for one in removal.here for id_ in one.asked.tasks)))
        self._context.timers.set(("removal", removal), now + PATIENCE, partial(self._answer, removal))
        self._store.remove(tuple(Search(prefix=id_) for id_ in again), erased, now, out, erase=True)

    def _compact(self, removal: _Removal, now: Instant, out: Outbox) -> None:
        def compacted(then: Instant, late: Outbox) -> None:
            while removal.here:
                self._requests.close(removal.here.pop(), late)
            self._requests.send_all(then, late)
            self._waiting.append(removal)
            self._answer_finished(then, late)

        out.trace(TraceKind.DELETION, swarm=self._context.me.name, tasks=removal.removed)
        out.notify(CompactionDue())
        # The compaction runs at the end of this step.
        self._context.timers.set(("erase", removal), now + 1, compacted)

    # the answer

    def _on_confirmed(self, request: Request, now: Instant, out: Outbox) -> None:
        forwarded = {one.lender: one.swarm for one in self._requests.open() if request.lender in one.confirmed}
        for removal in self._waiting:
            removal.lenders |= forwarded
        self._files.delete((), None, now, out)  # a cancelled turn's checkpoint may have arrived in the meantime
        self._answer_finished(now, out)

    def _answer_finished(self, now: Instant, out: Outbox) -> None:
        for removal in list(self._waiting):
            if removal.request_id is None or "asked" not in map(self._requests.status_of, removal.lenders):
                self._answer(removal, now, out)

    def _answer(self, removal: _Removal, now: Instant, out: Outbox) -> None:
        self._context.timers.cancel(("removal", removal))
        self._waiting = [other for other in self._waiting if other is not removal]
        lenders = removal.lenders | {one.lender: one.swarm for one in self._requests.awaited()}
        late = ["the tasks' files are still being deleted on this node"] if removal.here else []
        result: results.Removed = {
            "removed": removal.removed,
            "bytes": removal.size,
            "lenders": [{"swarm": name, "copies": self._requests.status_of(peer)} for peer, name in lenders.items()],
            "warnings": [*dict.fromkeys(removal.warnings), *late],
        }
        self._reply(removal, Success(result=result), out)
        if removal.then is not None and not removal.here:
            removal.then(now, out)

    def _reply(self, removal: _Removal, outcome: Outcome, out: Outbox) -> None:
        if removal.request_id is not None:
            out.reply(removal.request_id, outcome)
        removal.request_id = None


def _backup_name(peer: PeerId) -> str:
    return f"the backup {peer[-8:]}"


def _was_hosted(task: Task, attempt: Attempt) -> bool:
    """An owner does not name its agent, so the attempt has the type instead of a name such as `refund-1`."""
    return attempt.agent == task.type


def _nothing(now: Instant, out: Outbox) -> None:
    pass


def _is_handed_over(task: Task, removal: _Removal) -> bool:
    """Return True if removing `task` should also delete the new queen's copy. Used when this node is a former queen.

    The copy must be kept if the new queen ran the task itself, or recorded a different outcome for the task.
    """
    if removal.withdraws:  # the user specified its conversation
        return task.code != Code.QUEEN_REPLACED
    return task.state is TaskState.DONE and not task.copied


def _without_open_reviews(removal: _Removal, tasks: list[Task]) -> list[Task]:
    """Exclude the conversations whose change is awaiting review, and add a warning for each."""
    reviewed = {_conversation(task): task for task in tasks if task.is_open}
    for task in reviewed.values():
        removal.warnings.append(f"task {task.id[:8]} has a change awaiting review, so {task.at} keeps its copy")
    return [task for task in tasks if _conversation(task) not in reviewed]


def _ended(task: Task) -> Task:
    if not task.ended:
        raise Refused(FailureKind.REJECTED, f"nothing was removed: task {task.id[:8]} has not ended; cancel it first")
    return task


def _conversation(task: Task) -> str:
    """Return a task's conversation ID, or its own ID if it has none."""
    return task.conversation or task.id
