"""The startup check: before a node signs anything, it asks its peers how much of its own log they have.

A node may have lost its last record through bit rot, a rolled-back disk or a copied home. If it kept signing, it
would unintentionally fork its own log. So each HELLO reports how much of the receiver's log the sender has, and the
node checks these reports at every start.

If a peer's report differs from the node's own log:

- If the peer has a longer log with this node's signatures, the node fetches it by anti-entropy before signing.
- If the peer claims a different record at the head's sequence number, or a newer term of this swarm, the node is
  read-only until the claim is proven or dropped. It becomes permanently read-only once the chain shows the newer
  term.

The node may sign in any of these cases, unless a stricter rule below applies:

- The journal ends with the clean-shutdown marker, and the log reaches the head recorded in the marker.
- There are no other members, and at most the last record was truncated.
- A majority has answered.
- No majority has answered, but the journal was intact and `startup_patience` has passed.

If the last record was truncated, the node is read-only until a majority answers. An undamaged log that is shorter
than the marker says is treated as if its last record was truncated.

In these cases, the node is read-only until every other member has answered, or a new term begins:

- More than the last record was damaged. If the queens govern, this applies even with a clean-shutdown marker, because
  the marker does not cover votes.
- An earlier start found that the disk may have lost votes that still count. No other evidence of that loss remains.
- An earlier start fetched part of a longer log that a peer had claimed, which shows that the claim was true.

If the disk has the node's own records after a gap, the node is read-only until peers fill the gap, so that no
sequence number is signed twice.

A peer's claim of a different head or a newer term comes without proof. A sync session can prove a different head,
which marks the log as forked, and the chain can prove a newer term. A claim is dropped if it is still unproven when
the session or the link ends, or if the peer is banned.

A node that may already sign ignores claims, because a single Byzantine member could otherwise silence any queen with
one message. For the same reason, claims by less than a third of the weight, including claims of a longer log, block a
node only temporarily. They expire `claim_patience` after the node last received any part of its own log.

A read-only node still reads, syncs and serves other nodes. `status` shows the reason and the remedy.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum

from msgspec import Struct

from crdt.ops import Author
from crdt.owner_log import Flag
from crdt.replica import ReceiptStatus
from mesh.protocol.core.claims import includes_honest_member
from mesh.protocol.core.context import Context
from mesh.protocol.core.notices import Banned, LinkClosed
from mesh.protocol.core.service import OnNotice, Service
from mesh.protocol.effects import RecordKind, Settle
from mesh.protocol.messages import HeldRow
from mesh.protocol.outbox import Outbox
from wire import cbor
from wire.errors import RemoteError
from wire.ids import SwarmId
from wire.time import Instant

FORGOTTEN_FILE = "forgotten"  # a `Doubt`
FORGOTTEN = "this node's disk may have lost its earlier votes, so it will not vote until the next epoch"
RECOVER_HINT = (
    "If this node's disk was lost or restored, or a copy of its home is running, stop any copy and run `zenmesh"
    " recover --new-term` with the root key."
)

_WAITING = (ReceiptStatus.GAP, ReceiptStatus.HELD)


class UnprovenClaim(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Records that peers have claimed, without proof, to have a longer copy of this node's log.

    If the claim is true, the disk has lost data, possibly including votes. `ends` records where this node's log ended
    when the claim was made, as one (term, last sequence number) pair per term.
    """

    ends: tuple[tuple[int, int], ...]


Doubt = bool | UnprovenClaim  # whether votes may be missing on this disk


def save_doubt(doubt: Doubt) -> bytes:
    return cbor.encode_struct(doubt) if isinstance(doubt, UnprovenClaim) else cbor.encode(doubt)


def load_doubt(saved: bytes | None) -> Doubt:
    """Decode the record that an earlier run saved to indicate whether this disk may have lost votes.

    If the record is unreadable, assume that votes may be missing.
    """
    if saved is None or saved in (save_doubt(False), save_doubt(True)):
        return saved == save_doubt(True)
    try:
        return cbor.decode_as(saved, UnprovenClaim)
    except RemoteError:
        return True


def clean_mark(context: Context) -> bytes:
    """Return the clean-shutdown marker, which holds the head of this node's own log."""
    me = context.me
    seq, digest = context.replica.tip(me.author)
    return cbor.encode_struct(HeldRow(swarm=me.swarm, term=me.term, seq=seq, head=digest))


class Verdict(StrEnum):
    """Whether this node may sign."""

    ASKING = "asking"
    CATCHING_UP = "catching_up"
    CONFIRMED = "confirmed"
    READ_ONLY = "read_only"


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskReport:
    """The results of the store's integrity check at startup.

    `clean_head` is the log head recorded in the clean-shutdown marker, or None if there is no marker. `beyond` maps
    sequence numbers to this node's own batches that were found after a gap in its log.
    """

    clean_head: HeldRow | None
    clean: bool
    cut: bool
    damaged: bool
    torn: bool = False  # the cut-off write was never durable, so it was never sent
    doubt: Doubt = False  # saved by an earlier start; may be the only sign of missing votes
    beyond: Mapping[int, bytes] = field(default_factory=dict)


class OwnLogCheck(Service):
    """Decides, once per start, when this node may sign in its term."""

    def __init__(self, context: Context, disk: DiskReport) -> None:
        self._context = context
        self._answers: dict[SwarmId, HeldRow | None] = {}
        self._ends: dict[int, int] | None = None  # the cache of `_known_ends`
        self._beyond = dict(disk.beyond)
        self._conflict = ""
        self._claims: dict[SwarmId, str] = {}  # peers that claim a different head or a newer term
        self._confirmed = False
        self._lapses: Instant | None = None  # when the claims of a small minority expire
        self._shown = 0  # how much of our log was held when `_lapses` was set
        self._lapsed = False
        logs = context.replica.logs
        self._found = {author.term: self._held(author.term) for author in logs if author.swarm == context.me.swarm}
        self._forgot = False
        self._unheard = False
        self._settled = False
        self.was_disk_damaged = disk.damaged
        self._disk = replace(disk, damaged=disk.damaged or self._proven(disk.doubt))
        if self._shorter_than_mark() and not self._disk.damaged:
            # Old builds (8eff742, 5b0be0d) that were stopped during a write left a marker for a batch that they never
            # wrote or sent.
            self._disk = replace(self._disk, clean=False, clean_head=None, cut=True, torn=True)

    def notices(self) -> Mapping[type, OnNotice]:
        return {LinkClosed: self._link_closed, Banned: lambda banned, now, out: self.void(banned.swarm)}

    def _link_closed(self, closed: LinkClosed, now: Instant, out: Outbox) -> None:
        if closed.link.swarm is not None:
            self.void(closed.link.swarm)

    def end_step(self, now: Instant, out: Outbox) -> None:
        """Continue the startup check of this node's own log.

        This runs after every step, because any step may have delivered a peer's response, a missing part of the log,
        or a fork proof.
        """
        if self._beyond:
            self._append_beyond_gap(out)
        log = self._context.replica.logs.get(self._context.me.author)
        if log is not None and log.flag is Flag.FORKED:
            self._conflict = (
                "this swarm's log has forked: two different records were signed with the same sequence number"
            )
            self._confirmed = False
        if not self._confirmed:
            self._check(now, out)
        if self._confirmed and not self._settled and self._doubtful():
            self._settled = True
            out.add(Settle())

    def _check(self, now: Instant, out: Outbox) -> None:
        """Mark this node's own log as confirmed if the peers' responses so far allow it to sign."""
        self._forget_claims(now)
        if self.verdict is Verdict.ASKING:
            self._confirmed = self._may_sign(now)
            term = self._context.me.term  # we signed nothing since the start, so any growth was fetched
            self._forgot |= self._held(term) > self._found.get(term, 0)
        self._context.timers.set("own log", self._patience_ends(), self._check)

    @property
    def confirmed(self) -> bool:
        return self._confirmed

    def forgot(self) -> None:
        """Record that this queen's disk was rolled back: a peer has sent back a vote that is not on the disk."""
        self._forgot, self._unheard = True, False

    def unheard(self) -> None:
        """Record that this queen is not on the chain yet. It has never voted, so it cannot have lost a vote."""
        self._unheard = True

    @property
    def forgetful(self) -> bool:
        """Whether the disk may have lost a vote that other members have received.

        This is the case if the disk was damaged, if a peer sent back an unknown vote, or if this node had to fetch
        its own log, as after a rollback. A torn write that was never durable does not count.
        """
        if self._unheard:
            return False
        return self._forgot or (self._doubtful() and (self._disk.damaged or not self._disk.torn))

    @property
    def doubt(self) -> Doubt:
        """Whether this disk may have lost votes, as recorded by an earlier start."""
        return self._disk.doubt

    def doubt_after(self, saved: Doubt) -> Doubt:
        """Return whether this disk may have lost votes, in the form to save for the next start.

        `saved` is the value that is currently on disk.
        """
        if self.forgetful or self._beyond or self._shorter_than_mark():
            return True
        if not self._behind():
            return False
        return saved or UnprovenClaim(tuple(sorted(self._found.items())))

    def _proven(self, doubt: Doubt) -> bool:
        """Whether `doubt`, which was saved during an earlier start, shows that this disk lost data.

        A boolean `doubt` is returned unchanged. An `UnprovenClaim` counts as proven if this node's log has grown
        since the claim was saved. The node signs nothing while a claim is open, so the new batches must have been
        recovered from peers.
        """
        if isinstance(doubt, bool):
            return doubt
        then = dict(doubt.ends)
        return any(seq > then.get(term, 0) for term, seq in self._found.items())

    def _shorter_than_mark(self) -> bool:
        """Return True if our log is shorter than the clean-shutdown marker says."""
        mark = self._disk.clean_head
        if mark is None or mark.swarm != self._context.me.swarm:
            return False
        return self._held(mark.term) < self._up_to_close(mark.term, mark.seq)

    @property
    def beyond(self) -> int:
        """The sequence number of our last batch that was found on disk after a gap, or 0 if there is none."""
        return max(self._beyond, default=0)

    def answer(self, swarm: SwarmId, row: HeldRow | None) -> bool:
        """Record how much of this node's log `swarm` says it has.

        Return True if the report conflicts with the local log or term, in which case `swarm` must prove the report in
        a sync session.
        """
        self._answers[swarm], self._ends = row, None
        self._claims.pop(swarm, None)
        if row is None or row.swarm != self._context.me.swarm:
            return False
        mine = self._context.replica.head(Author(SwarmId(row.swarm), row.term))
        name = self._context.name_of(swarm)
        claim = ""
        if self._later(row.term):
            claim = f"{name} reports that this swarm is in term {row.term}, but this home is from an older term"
        elif mine is not None and row.seq == mine.seq and row.head != mine.hash:
            claim = f"{name} has a different record {row.seq} in its copy of this swarm's log"
        if claim and not self._confirmed:
            self._claims[swarm] = claim
        return bool(claim)

    def void(self, swarm: SwarmId) -> None:
        """Drop the claim that `swarm` has failed to prove."""
        self._claims.pop(swarm, None)

    def _append_beyond_gap(self, out: Outbox) -> None:
        """Append our own batches that were found on disk after a gap, once the gap is filled.

        They are persisted again, because a compaction may have dropped them from the disk in the meantime.
        """
        while self._beyond:
            author = self._context.me.author
            held = self._held(author.term)
            self._beyond = {seq: raw for seq, raw in self._beyond.items() if seq > held}
            following = self._beyond.get(held + 1)
            if following is None:
                return
            status = self._context.replica.receive(following).status
            if status in _WAITING:
                return
            if status is ReceiptStatus.APPLIED:
                out.persist(RecordKind.BATCH, following)
            else:  # a fork or a new term ended the log before them
                self._beyond.clear()

    @property
    def verdict(self) -> Verdict:
        """Return the state of the check. CONFIRMED is final, unless a fork or a conflicting claim appears."""
        if self._contested():
            return Verdict.READ_ONLY
        if self._confirmed:
            return Verdict.CONFIRMED
        return Verdict.CATCHING_UP if self._behind() else Verdict.ASKING

    @property
    def needs_recovery(self) -> bool:
        """Whether a conflict is proven. Unlike a peer's claim, it lasts until the operator starts a new term."""
        return bool(self._conflict)

    def _forget_claims(self, now: Instant) -> None:
        """Drop peers' claims about this node's own log if they are not proven in time.

        Claims never expire if the peers that make them have at least a third of the voting weight, because one of
        those peers must be honest.
        """
        ends = {swarm: row for swarm, row in self._answers.items() if row is not None and self._lacks(row)}
        claiming = {*self._claims, *ends}
        if not claiming or includes_honest_member(self._context, claiming):
            self._lapses = None
            return
        held = sum(self._held(author.term) for author in self._context.replica.logs if self._mine(author.swarm))
        if held != self._shown or (self._lapses is None and not self._lapsed):
            self._lapses, self._shown = now + self._context.config.claim_patience, held
        elif self._lapses is None or now >= self._lapses:
            self._lapses, self._lapsed = None, True  # repeating the claim gains no more time
            self._claims.clear()
            self._answers |= dict.fromkeys(ends)
            self._ends = None

    def _lacks(self, row: HeldRow) -> bool:
        """Return True if a peer's report `row` shows more of this node's own log than this node has."""
        ours = self._mine(row.swarm) and not self._later(row.term)
        return ours and self._held(row.term) < self._up_to_close(row.term, row.seq)

    def _mine(self, swarm: bytes) -> bool:
        return swarm == self._context.me.swarm

    def reason(self) -> str:
        """Return why this node is read-only, for `status`, or "" once its log is confirmed."""
        match self.verdict:
            case Verdict.CONFIRMED:
                return ""
            case Verdict.READ_ONLY:
                return f"read-only: {self._conflict or next(iter(self._claims.values()))}. {RECOVER_HINT}"
            case Verdict.CATCHING_UP:
                return "read-only: fetching this swarm's own log from the other members"
            case Verdict.ASKING:
                return f"read-only: verifying this swarm's log with the other members{self._doubt()}"

    def _doubt(self) -> str:
        """Describe the confirmations that this node is waiting for because its disk was damaged, or return ""."""
        if not self._doubtful():
            return ""
        if not self._disk.damaged:
            return f"; the end of the log on disk was damaged, so a majority must confirm it. {RECOVER_HINT}"
        context = self._context
        if not context.others():
            return f"; the disk was damaged, and there is no known member that could confirm the log. {RECOVER_HINT}"
        silent = ", ".join(context.name_of(swarm) for swarm in context.neighbours() if swarm not in self._answers)
        return (
            f"; the log on disk was damaged, so every other member must confirm it: waiting for {silent}."
            f" {RECOVER_HINT}"
        )

    def majority_answered(self) -> bool:
        """Return True if a majority of the neighbouring voters, counting this node, have answered."""
        neighbours = self._context.voters_near()
        population = len(neighbours) + 1
        if 2 * (len(self._answers) + 1) <= population:
            return False  # a cheap early exit: this is called on every event
        answered = sum(1 for swarm in neighbours if swarm in self._answers)
        return 2 * (answered + 1) > population

    def _patience_ends(self) -> Instant | None:
        """Return when the startup check next times out.

        Return None if no timeout applies, for example because the node must wait for peers' responses or for the
        missing part of its own log.
        """
        if self._lapses is not None and not self._confirmed:
            return self._lapses
        if self._confirmed or self._contested() or self._doubtful() or self._behind():
            return None
        return self._context.started + self._context.config.startup_patience

    def _doubtful(self) -> bool:
        """Whether the end of the log may have been lost, and no clean-shutdown marker records the log's true end."""
        return (self._disk.cut or self._disk.damaged) and not self._mark_covers_all()

    def _mark_covers_all(self) -> bool:
        """Whether the clean-shutdown marker accounts for everything that this node signed.

        The marker covers this node's log, but not its consensus votes. It is therefore insufficient if the disk was
        damaged and the federation may be using consensus. The local chain cannot always show whether the federation
        uses consensus, because the damage may have removed the block that transferred governance to the queens.
        """
        return self._disk.clean and not (self._disk.damaged and self._context.queens_decide)

    def _contested(self) -> bool:
        """Return True if a fork or a peer's claim disputes this node's right to sign."""
        return bool(self._conflict) or bool(self._claims)

    def _later(self, term: int) -> bool:
        """Return True if a peer's report of `term` implies that this node has been replaced as queen.

        This is always False on a backup, for which a later term is not a conflict.
        """
        return term > self._context.me.term and self._context.backup() is None

    def _behind(self) -> bool:
        """Whether a peer or the shutdown marker shows that part of this node's own log is missing locally.

        If a term has ended, any batches beyond its last valid batch do not count as missing.
        """
        return bool(self._beyond) or any(
            self._held(term) < self._up_to_close(term, seq)
            for term, seq in self._known_ends().items()
            if not self._later(term)
        )

    def _up_to_close(self, term: int, seq: int) -> int:
        close = self._context.chain.close_of(self._context.me.swarm, term)
        return seq if close is None else min(seq, close[0])

    def _known_ends(self) -> dict[int, int]:
        """Return our log's highest known sequence number in each term, according to peers and the shutdown marker."""
        if self._ends is None:
            self._ends = {}
            for row in (*self._answers.values(), self._disk.clean_head):
                if row is not None and row.swarm == self._context.me.swarm:
                    self._ends[row.term] = max(self._ends.get(row.term, 0), row.seq)
        return self._ends

    def _held(self, term: int) -> int:
        return self._context.replica.tip(Author(self._context.me.swarm, term))[0]

    def _may_sign(self, now: Instant) -> bool:
        others = self._context.neighbours()
        if self._mark_covers_all():
            return True
        # Ask every member: few may have the lost records, and those records may even have added members.
        if self._disk.damaged:
            return bool(others) and all(swarm in self._answers for swarm in others)
        if not others or self.majority_answered():
            return True
        patient = now >= self._context.started + self._context.config.startup_patience
        return patient and not self._doubtful()
