"""The blocks that this node holds, and the records that let other nodes catch up.

    [1]…[a]   [t]ˢ [t+1]   [c+1]ʷ[c+2]…[height]
    └──────────path──────┘ └──consecutive──────┘

A record is a block with its certificate. State sync leaves gaps, and the record after a gap also contains a snapshot
of the preceding state (`consensus.snapshot`). In the diagram, s marks a light snapshot and w a whole one. The records
are stored on disk in order, from the genesis to the head. Requests for blocks by height are served only from the
consecutive part, which follows the last gap.

A *course* is the list of records that another node needs for state sync. It contains the last block of each epoch
that the node is missing. Each such block is certified by validators that the node already knows, and defines the next
epoch's validators. The course ends at the latest checkpoint, after which the node fetches ordinary blocks.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from consensus import snapshot
from consensus.blocks import MAX_BLOCK, Block, block_hash
from consensus.epoch_ends import EpochEnd, EpochEnds
from consensus.genesis import Genesis
from consensus.state import State
from wire import cbor

SPACING = 100  # heights from one checkpoint to the next
_KEPT = 2  # number of settled checkpoints to keep; a checkpoint is settled once more than `_LEAST` blocks follow it
_LEAST = 8  # a gap of up to this many blocks is sent as blocks, not as a snapshot
_CACHED = _KEPT + 1  # snapshots


class HistoryRecord(NamedTuple):
    """A block and its certificate.

    If state sync skipped the preceding block, `state` is a snapshot of the chain state before this block.
    """

    block: bytes
    certificate: bytes
    state: bytes | None = None


class History:
    """An append-only list of block records. Gaps can occur only below the height `first`."""

    def __init__(self) -> None:
        self._path: list[HistoryRecord] = []
        self._blocks: list[HistoryRecord] = []
        self.first = 1

    @classmethod
    def of(cls, records: Iterable[HistoryRecord]) -> History:
        """Build a history from records in their stored order."""
        history = cls()
        for record in records:
            if record.state is not None:
                history.skip_to(cbor.decode_as(record.block, Block, MAX_BLOCK).height)
            history.append(record)
        return history

    def copy(self) -> History:
        twin = History()
        twin._path, twin._blocks, twin.first = list(self._path), list(self._blocks), self.first
        return twin

    @property
    def height(self) -> int:
        return self.first + len(self._blocks) - 1

    def append(self, record: HistoryRecord) -> None:
        self._blocks.append(record)

    def skip_to(self, height: int) -> None:
        """Record a gap in the history: the next block to be appended is at `height`."""
        self._path += self._blocks
        self._blocks, self.first = [], height

    def records(self) -> list[HistoryRecord]:
        return self._path + self._blocks

    def tail(self, from_height: int) -> list[HistoryRecord]:
        """Return the records from `from_height` to the head. Records before the last gap are never included."""
        return self._blocks[max(from_height - self.first, 0) :]

    @property
    def size(self) -> int:
        return len(self._path) + len(self._blocks)

    def nth(self, position: int) -> HistoryRecord:
        """Return the record at the zero-based `position`, without its snapshot."""
        behind = position - len(self._path)
        return HistoryRecord(*(self._blocks[behind] if behind >= 0 else self._path[position])[:2])

    def at(self, height: int) -> HistoryRecord | None:
        """Return the record at `height`, or None if `height` is before the last gap or beyond the head."""
        return self._blocks[height - self.first] if self.first <= height <= self.height else None

    def up_to(self, height: int) -> list[HistoryRecord]:
        """Return the records from the genesis to `height`, which must be between the last gap and the head."""
        return self._path + self._blocks[: height - self.first + 1]


class Checkpoint(NamedTuple):
    """A chain state, and the position in the history of the next block's record."""

    state: State
    position: int


class CheckpointIndex:
    """An index of the past states that state sync needs.

    It holds the latest checkpoints, and the state before the last block of each epoch.
    """

    def __init__(self, spacing: int = SPACING) -> None:
        self.spacing = spacing
        self.turns = EpochEnds()
        self._checkpoints: dict[int, Checkpoint] = {}  # by the height of the state
        self._snapshots: dict[int, bytes] = {}  # cached whole snapshots of checkpoints
        self.saved: int | None = None  # the height of the checkpoint on disk

    def copy(self) -> CheckpointIndex:
        twin = CheckpointIndex(self.spacing)
        twin.turns, twin._checkpoints, twin.saved = self.turns.copy(), dict(self._checkpoints), self.saved
        return twin

    def note(self, height: int, before: State, after: State, position: int, *, landed: bool) -> None:
        """Add the block at `height` to the index. `position` is the index of its record in the history.

        Pass `landed=True` if state sync has just skipped ahead to this block using a whole snapshot. The state before
        the block then becomes a checkpoint.
        """
        if after.epoch != before.epoch:
            self.turns.note(height, before.epoch, position, snapshot.encode(before, whole=False))
        if landed or (height > 1 and (height - 1) % self.spacing == 0):
            self._checkpoints[height - 1] = Checkpoint(before, position)
        for older in self._settled(height)[:-_KEPT]:
            del self._checkpoints[older]

    def resume(self, height: int, checkpoint: Checkpoint, turns: Iterable[EpochEnd]) -> None:
        """Initialize the index from a stored checkpoint and the epoch ends that precede it."""
        self.turns, self._checkpoints, self.saved = EpochEnds(turns), {height: checkpoint}, height

    def during(self, height: int, genesis: Genesis) -> State | None:
        """Return a state from the epoch that contains `height`, or None if that is the current epoch."""
        turn = self.turns.next(height)
        return None if turn is None else snapshot.decode(self.turns.snapshot(turn), genesis, turn.epoch)[0]

    def newest(self, height: int) -> int | None:
        """Return the height of the latest checkpoint that is old enough to use for state sync, or None.

        A checkpoint is old enough if it is more than `_LEAST` blocks behind the chain head, which is at `height`.
        """
        return max(self._settled(height), default=None)

    def checkpoint(self, height: int) -> Checkpoint:
        """Return the checkpoint of the state after the block at `height`."""
        return self._checkpoints[height]

    def whole_snapshot(self, height: int) -> bytes:
        """Return the snapshot of the checkpoint at `height`, including proposal outcomes. The result is cached."""
        raw = self._snapshots.get(height)
        if raw is None:
            raw = snapshot.encode(self._checkpoints[height].state, whole=True)
            while len(self._snapshots) >= _CACHED:
                del self._snapshots[next(iter(self._snapshots))]
            self._snapshots[height] = raw
        return raw

    def course(self, history: History, height: int, pass_not: int) -> list[HistoryRecord]:
        """Return the records that let a node at `height` skip ahead to a checkpoint by state sync.

        The target is the latest checkpoint that is at or below the height `pass_not`, and is more than `_LEAST`
        blocks behind the chain head.

        Without such a checkpoint, the result depends on whether this node has the block after `height`. If this node
        has that block, the result is empty, and the requester fetches blocks as usual. Otherwise, the records advance
        the requester to the last epoch end at or below `pass_not`.

        The result is always empty if one of the required snapshots is too large.
        """
        found = [at for at in self._settled(history.height) if height <= at <= pass_not]
        if not found:  # no checkpoint: if we lack the next blocks, send the epoch ends up to `pass_not`
            steps = self._via_epoch_ends(history, height, pass_not) if height + 1 < history.first else []
            return steps if _all_fit(steps) else []
        end = max(found)
        steps = self._via_epoch_ends(history, height, end)
        landing = history.nth(self._checkpoints[end].position)
        steps.append(landing._replace(state=self.whole_snapshot(end)))
        return steps if _all_fit(steps) else []

    def proof(self, history: History, height: int) -> list[HistoryRecord]:
        """Return the records that a node needs to verify the block at `height`, starting from only the genesis.

        To stay short, the proof normally uses snapshots to skip to the end of each earlier epoch, and then to the
        last checkpoint before `height`. If this history has a gap, or a snapshot is too large, the proof contains
        every record up to `height`.
        """
        if history.first > 1:
            return history.up_to(height)
        steps = self._via_epoch_ends(history, 0, height)
        reached = max((turn.height for turn in self.turns.between(0, height)), default=0)
        nearest = max((at for at in self._checkpoints if reached + _LEAST < at < height), default=None)
        if nearest is not None:
            state, position = self._checkpoints[nearest]
            steps.append(history.nth(position)._replace(state=snapshot.encode(state, whole=False)))
            reached = nearest + 1
        steps += history.tail(reached + 1)[: height - reached]
        return steps if _all_fit(steps) else history.up_to(height)

    def _settled(self, height: int) -> list[int]:
        return sorted(at for at in self._checkpoints if at + _LEAST < height)

    def _via_epoch_ends(self, history: History, height: int, end: int) -> list[HistoryRecord]:
        """Return the records that advance a chain from `height` past every epoch change up to the height `end`.

        Within an epoch, a long run of blocks is replaced by a snapshot.
        """
        steps: list[HistoryRecord] = []
        reached = height
        for turn in self.turns.between(height, end):
            if turn.height - reached <= _LEAST and reached + 1 >= history.first:
                steps += history.tail(reached + 1)[: turn.height - reached]
            elif turn.height == reached + 1:
                steps.append(history.nth(turn.position))
            else:
                steps.append(history.nth(turn.position)._replace(state=self.turns.snapshot(turn)))
            reached = turn.height
        return steps


def _all_fit(steps: Iterable[HistoryRecord]) -> bool:
    return all(len(step.state or b"") <= snapshot.MAX_SNAPSHOT for step in steps)


def bounded(records: Iterable[HistoryRecord], max_bytes: int, most: int) -> list[HistoryRecord]:
    """Return a prefix of `records`, limited to `most` records and `max_bytes` bytes.

    The first record is always included, even if it exceeds `max_bytes`.
    """
    found: list[HistoryRecord] = []
    size = 0
    for record in records:
        size += len(record.block) + len(record.certificate) + len(record.state or b"")
        if found and (size > max_bytes or len(found) == most):
            break
        found.append(record)
    return found


def hash_of(record: HistoryRecord | None) -> bytes | None:
    return None if record is None else block_hash(record.block)
