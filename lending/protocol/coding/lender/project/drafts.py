"""Drafts: the work in progress of a borrower's conversation on one of this node's projects (`Pool.works_on`).

The borrower sends only text, and this node supplies the files: the repository snapshot that the runtime packed for
the first turn, and all changes since then. Neither the files nor the agent's history are ever sent to the borrower.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from lending.protocol.coding.lender.conversations import Conversation, Conversations
from lending.protocol.costs.spending import NO_USAGE, Usage
from lending.protocol.effects.agent_io import Accepted, BasePacked, Pool, RunEnded, Start
from lending.protocol.lender.notices import KeptChanged
from lending.protocol.lender.roster import Covers, Roster, Run
from lending.protocol.messages.task_messages import CONVERSATION_S, Checkpoint, Remark, TaskOrder, TaskResult
from lending.protocol.transfers.files import Files
from mesh.protocol.core.context import Context
from mesh.protocol.core.notices import QueenReplaced
from mesh.protocol.core.service import OnNotice, Service
from mesh.protocol.effects import RecordKind
from mesh.protocol.messages import Bytes32, Natural
from mesh.protocol.outbox import Outbox
from wire import cbor
from wire.ids import PeerId
from wire.time import Instant, seconds

MAX_DRAFTS = 50  # per borrower; questions are dropped first, then the oldest drafts not awaiting review
MAX_REQUEST = 16_000  # characters of one request that are kept
MAX_REQUESTS = 64_000  # characters of all requests together; the first one and the newest are kept
LOOK_FOR_OLD = seconds(600)
SENT_BACK = b"The owner of this project has reviewed your change, and sends it back with this comment:\n\n"
ASKED_BEFORE = b"You have changed the files in your working tree, because of these requests:\n\n"
ANEW = "this conversation's earlier changes were no longer available, so this turn started from the current project"


class Request(Struct, frozen=True, array_like=True):
    """A message to the agent: a turn's prompt or a steering message."""

    id: str
    text: str
    by_owner: bool = False


class Needed(NamedTuple):
    """The accepted changes from earlier tasks that a new task builds on.

    `warning` names any required changes that are unavailable.
    """

    accepted: tuple[Accepted, ...] = ()
    warning: str = ""
    last_accepted: Draft | None = None  # the task's own draft as it was accepted, if that is its newest review
    outcome: str = ""  # for the agent: how the request that the task continues has ended


NOTHING = Needed()


class Draft(Struct, frozen=True, array_like=True, kw_only=True):
    """The body of a DRAFT record: one conversation's work on a project. `task` and `run` identify its last turn."""

    borrower: PeerId
    conversation: str
    type: str
    repo: str
    coding_agent: str = ""
    task: str = ""
    run: str = ""
    turn: Natural = 0
    ends_ms: Natural = 0  # 0: it has ended
    base: Bytes32 | None = None
    changes: Bytes32 | None = None
    requests: tuple[Request, ...] = ()
    usage: Usage = NO_USAGE  # of all turns
    comment: str = ""  # the owner's comment when the change was last sent back
    waits: bool = False  # its change waits for a review
    start: Start = Start()  # until there is a base, it has only the changes to build on
    lacks: str = ""  # a warning about changes of earlier tasks that the base lacks
    size: Natural = 0  # bytes of `changes`
    read_only: bool = False  # its turns are questions, each of which starts from the newest base and changes nothing

    @property
    def key(self) -> tuple[PeerId, str]:
        return self.borrower, self.conversation

    def asked(self, id_: str, text: str) -> Draft:
        """Return a copy of the draft with this user message added, unless an earlier attempt already added it."""
        by_owner = bool(text) and text == self.comment
        if len(text) > MAX_REQUEST:
            text = text[:MAX_REQUEST] + "…"
        request = Request(id_, text, by_owner)
        requests = [*self.requests, *([] if request in self.requests else [request])]
        while sum(len(one.text) + 256 for one in requests) > MAX_REQUESTS:
            del requests[1]
        return replace(self, requests=tuple(requests))


class Drafts(Service):
    """Stores the drafts on this node."""

    name = "drafts"

    def __init__(self, context: Context, roster: Roster, conversations: Conversations, files: Files) -> None:
        self._context = context
        self._roster = roster
        self._conversations = conversations
        self._drafts: dict[tuple[PeerId, str], Draft] = {}
        files.keep_found(self.name, self._needed)

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {BasePacked: self._on_base, QueenReplaced: self._on_replaced}

    def _on_replaced(self, notice: QueenReplaced, now: Instant, out: Outbox) -> None:
        for key in [key for key in self._drafts if key[0] in self._context.successors()]:
            self._put(self._drafts.pop(key))

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.DRAFT:
            self._put(cbor.decode_as(body, Draft))
        return kind is RecordKind.DRAFT

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [(RecordKind.DRAFT, cbor.encode_struct(draft)) for draft in self._drafts.values()]

    def begin(self, now: Instant, out: Outbox) -> None:
        self._expire(now, out)

    def working(self, borrower: PeerId) -> set[str]:
        """Return a borrower's conversations that have a running turn."""
        return {one.conversation for one in self._of(borrower) if self._roster.has_turn(*one.key)}

    def of_run(self, run: Run) -> Draft | None:
        """Return the draft that a run works on. The lookup is by conversation, because run names may be reused."""
        return self.get(run.borrower, run.order.conversation) if run.order.works_on else None

    def of_turn(self, turn: Conversation) -> Draft | None:
        """Return the project draft that a turn was working on, or None. Use this once the run has lost its lease."""
        draft = self.get(turn.borrower, turn.id)
        return draft if draft is not None and (draft.type, draft.run) == (turn.type, turn.run) else None

    def prepare(
        self, borrower: PeerId, order: TaskOrder, pool: Pool, now: Instant, out: Outbox, needed: Needed = NOTHING
    ) -> TaskOrder:
        """Record an order's prompt in its draft, and return the order with the project's files added."""
        draft = self._drafts.get((borrower, order.conversation))
        if draft is None or (draft.type, draft.repo, draft.read_only) != (pool.type, pool.works_on, order.read_only):
            draft = Draft(borrower=borrower, conversation=order.conversation, type=pool.type, repo=pool.works_on)
            draft = replace(draft, read_only=order.read_only)
            self._make_room(borrower, out)
        has_begun = draft.base is not None or bool(order.continues or needed.last_accepted)
        if order.continues:
            self._conversations.rename(borrower, order.continues, order.conversation, pool.type, out)
        # A borrower that has not learned of the acceptance amends the accepted request.
        if (done := needed.last_accepted) and (done.base, done.changes) == (draft.base, draft.changes):
            draft = replace(draft, base=None, changes=None, size=0, requests=(), usage=NO_USAGE, comment="")
        if draft.read_only:
            draft = replace(draft, base=None)
        if draft.base is None:
            draft = replace(draft, start=Start(builds_on=needed.accepted), lacks=needed.warning)
        has_history = not self._conversations.absent(borrower, order.conversation, pool.type)
        is_new = all(one.id != order.key for one in draft.requests)  # a revision has the task ID of an earlier turn
        draft = draft.asked(order.key, order.input.decode(errors="replace"))
        turn = draft.turn + (order.task != draft.task or is_new)
        draft = replace(draft, task=order.task, run=order.run, turn=turn, coding_agent=pool.coding_agent)
        self._keep(draft, now, out)
        prompt = order.input
        if pool.coding_agent and draft.comment and prompt == draft.comment.encode():
            asked = "".join(f"{one.text}\n\n" for one in draft.requests[:-1])  # the history may have expired
            prompt = (b"" if has_history else ASKED_BEFORE + asked.encode()) + SENT_BACK + prompt
        elif pool.coding_agent and has_history and draft.changes is None and not prompt.startswith(b"/"):
            prompt = needed.outcome.encode() + prompt
        return replace(
            order,
            input=prompt,
            files=draft.base,
            repo=True,
            want_files=True,
            takes_checkpoints=True,
            resumes=has_history and has_begun,
            checkpoint=Checkpoint(pool.coding_agent, draft.changes),
        )

    def told(self, run: Run, remarks: Iterable[Remark], out: Outbox) -> None:
        """Add the steering messages that the borrower sent during a run to the prompts stored in the run's draft."""
        if (before := self.of_run(run)) is None:
            return
        draft = before
        for remark in remarks:
            draft = draft.asked(remark.id, remark.text)
        if draft != before:
            self._save(draft, out)

    def ended(
        self, draft: Draft, ended: RunEnded, result: TaskResult, now: Instant, out: Outbox
    ) -> tuple[Draft, TaskResult]:
        """Save the file changes and usage of an ended run in its draft.

        Return the updated draft, and a copy of the result with this node's files removed.
        """
        counts = draft.base is not None and (draft.coding_agent or not (result.error or result.lost))
        changes = ended.files if counts and ended.files is not None else draft.changes
        size = draft.size if changes == draft.changes else ended.files_size
        draft = replace(draft, changes=changes, size=size, usage=draft.usage + result.usage)
        self._keep(draft, now, out)
        has_restarted = draft.turn == 1 and draft.task != draft.conversation and not draft.read_only
        warning = "; ".join(filter(None, (draft.lacks, ANEW if has_restarted else result.warning)))[:512]
        result = replace(result, files=None, checkpoint=None, conversation_s=0, room=0)
        return draft, replace(result, warning=warning, commit=draft.start.tip)

    def reviewed(self, key: tuple[PeerId, str], waits: bool, comment: str, now: Instant, out: Outbox) -> None:
        """Record whether a draft's change is awaiting review.

        `comment` is the project owner's feedback if the change was sent back for revision.
        """
        if (draft := self._drafts.get(key)) is not None:
            self._keep(replace(draft, waits=waits, comment=comment or draft.comment), now, out)

    def of_pool(self, borrower: PeerId, type_: str) -> list[Draft]:
        return [draft for draft in self._of(borrower) if draft.type == type_]

    def end(self, drafts: list[Draft], out: Outbox) -> None:
        for draft in drafts:
            self._save(replace(draft, ends_ms=0, requests=()), out)

    def delete(self, covers: Covers, out: Outbox) -> list[bytes]:
        """End the drafts that match the predicate `covers`, and return the root hashes of their changes."""
        found = [draft for draft in self._drafts.values() if covers(draft.borrower, "", draft.conversation)]
        self.end(found, out)
        return [draft.changes for draft in found if draft.changes]

    def _on_base(self, packed: BasePacked, now: Instant, out: Outbox) -> None:
        if (run := self._roster.runs.get(packed.run)) is not None and (draft := self.of_run(run)) is not None:
            lacks = draft.lacks
            if branches := ", ".join(packed.start.conflicting[:3]):
                lacks = (
                    f"the agent started without the accepted change {branches}, which conflicts with the base branch"
                )
            self._save(replace(draft, base=packed.root, start=packed.start, lacks=lacks), out)

    def get(self, borrower: PeerId, conversation: str) -> Draft | None:
        return self._drafts.get((self._context.successor_of(borrower), conversation))

    def _of(self, borrower: PeerId) -> list[Draft]:
        return [draft for draft in self._drafts.values() if draft.borrower == borrower]

    def _make_room(self, borrower: PeerId, out: Outbox) -> None:
        drafts = self._of(borrower)
        idle = sorted(filter(self._is_idle, drafts), key=lambda draft: (not draft.read_only, draft.ends_ms))
        self.end(idle[: max(0, len(drafts) + 1 - MAX_DRAFTS)], out)

    def _is_idle(self, draft: Draft) -> bool:
        return not (draft.waits or self._roster.has_turn(*draft.key))

    def _expire(self, now: Instant, out: Outbox) -> None:
        wall_ms = self._context.wall_ms(now)
        self.end([one for one in self._drafts.values() if one.ends_ms <= wall_ms and self._is_idle(one)], out)
        if self._drafts:
            self._context.timers.set("drafts", now + LOOK_FOR_OLD, self._expire)

    def _keep(self, draft: Draft, now: Instant, out: Outbox) -> None:
        before = self._drafts.get(draft.key, draft).changes
        self._save(replace(draft, ends_ms=self._context.wall_ms(now) + CONVERSATION_S * 1000), out)
        out.notify(KeptChanged(draft.borrower, draft.type, None if before == draft.changes else before))
        if self._context.timers.when("drafts") is None:
            self._context.timers.set("drafts", now + LOOK_FOR_OLD, self._expire)

    def _save(self, draft: Draft, out: Outbox) -> None:
        self._put(draft)
        out.persist(RecordKind.DRAFT, cbor.encode_struct(draft))

    def _put(self, draft: Draft) -> None:
        draft = replace(draft, borrower=self._context.successor_of(draft.borrower))
        self._drafts.pop(draft.key, None)
        if draft.ends_ms:
            self._drafts[draft.key] = draft

    def _needed(self, now: Instant) -> list[bytes]:
        return [root for draft in self._drafts.values() for root in (draft.base, draft.changes) if root is not None]
