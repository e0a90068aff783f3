"""The blocks of a chain that are held here, and how to show others the way to its end.

    [1]…[a]   [t]ˢ [t+1]   [c+1]ʷ[c+2]…[height]
    └──────────path──────┘ └──consecutive──────┘

A record is a block with its certificate, and where the blocks before it are missing also the state before it
(`consensus.snapshot`): s light, w whole. All records in their order lead from the genesis to the end: that is what is
on disk. What others ask for by height is only looked for in the consecutive part.

A *course* is such a way for who stands at some height: over the last block of each epoch that he lacks, which his
voters certify, and which names the next ones, to the last checkpoint, from which he goes on block by block.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from consensus import snapshot
from consensus.blocks import MAX_BLOCK, Block, block_hash
from consensus.genesis import Genesis
from consensus.state import State
from consensus.turns import Turn, Turns
from wire import cbor

SPACING = 100  # heights from one checkpoint to the next
_KEPT = 2  # checkpoints with enough blocks behind them
_LEAST = 8  # fewer blocks than so many are handed over themselves
_CACHED = _KEPT + 1  # snapshots


class Record(NamedTuple):
    """One block; `state` is the snapshot of the state before it, where the blocks that made it are not there."""

    block: bytes
    certificate: bytes
    state: bytes | None = None


class History:
    """Grows at its end; `first` is where the consecutive part begins."""

    def __init__(self) -> None:
        self._path: list[Record] = []
        self._blocks: list[Record] = []
        self.first = 1

    @classmethod
    def of(cls, records: Iterable[Record]) -> History:
        """These records, as they stood in their order."""
        history = cls()
        for record in records:
            if record.state is not None:
                history.leap(cbor.decode_as(record.block, Block, MAX_BLOCK).height)
            history.append(record)
        return history

    def copy(self) -> History:
        """The same, to grow on its own."""
        twin = History()
        twin._path, twin._blocks, twin.first = list(self._path), list(self._blocks), self.first
        return twin

    @property
    def height(self) -> int:
        return self.first + len(self._blocks) - 1

    def append(self, record: Record) -> None:
        self._blocks.append(record)

    def leap(self, height: int) -> None:
        """The next record is the block of `height`, whatever is missing before it."""
        self._path += self._blocks
        self._blocks, self.first = [], height

    def records(self) -> list[Record]:
        """All, in their order."""
        return self._path + self._blocks

    def tail(self, from_height: int) -> list[Record]:
        """Consecutive blocks from `from_height` on, or from the first that there is."""
        return self._blocks[max(from_height - self.first, 0) :]

    @property
    def size(self) -> int:
        """How many records there are."""
        return len(self._path) + len(self._blocks)

    def nth(self, position: int) -> Record:
        """The block of the record at `position`, counted from 0, without a state."""
        behind = position - len(self._path)
        return Record(*(self._blocks[behind] if behind >= 0 else self._path[position])[:2])

    def at(self, height: int) -> Record | None:
        """The block of `height`, if it is held in the consecutive part."""
        return self._blocks[height - self.first] if self.first <= height <= self.height else None

    def up_to(self, height: int) -> list[Record]:
        """What leads from the genesis to `height`, which is in the consecutive part."""
        return self._path + self._blocks[: height - self.first + 1]


class Checkpoint(NamedTuple):
    """A state, and the position of the record that follows it."""

    state: State
    position: int


class CheckpointIndex:
    """The states by which a way is shown: before each block that ended an epoch, and at the last checkpoints."""

    def __init__(self, spacing: int = SPACING) -> None:
        self.spacing = spacing
        self.turns = Turns()
        self._checkpoints: dict[int, Checkpoint] = {}  # by the height of the state
        self._snapshots: dict[int, bytes] = {}  # of checkpoints, whole
        self.saved: int | None = None  # the checkpoint that the disk has

    def copy(self) -> CheckpointIndex:
        """The same, to grow on its own."""
        twin = CheckpointIndex(self.spacing)
        twin.turns, twin._checkpoints, twin.saved = self.turns.copy(), dict(self._checkpoints), self.saved
        return twin

    def note(self, height: int, before: State, after: State, position: int, *, landed: bool) -> None:
        """The block of `height`, whose record has this position, was appended; `landed` right behind a whole state
        that was not made here."""
        if after.epoch != before.epoch:
            self.turns.note(height, before.epoch, position, snapshot.encode(before, whole=False))
        if landed or (height > 1 and (height - 1) % self.spacing == 0):
            self._checkpoints[height - 1] = Checkpoint(before, position)
        for older in self._settled(height)[:-_KEPT]:
            del self._checkpoints[older]

    def resume(self, height: int, checkpoint: Checkpoint, turns: Iterable[Turn]) -> None:
        """Begin with the checkpoint that the disk has, and the turns before it."""
        self.turns, self._checkpoints, self.saved = Turns(turns), {height: checkpoint}, height

    def during(self, height: int, genesis: Genesis) -> State | None:
        """A state of the epoch that the block of `height` belongs to; None where that is the present one."""
        turn = self.turns.next(height)
        return None if turn is None else snapshot.decode(self.turns.snapshot(turn), genesis, turn.epoch)[0]

    def newest(self, height: int) -> int | None:
        """The last checkpoint behind which enough blocks follow, up to `height`."""
        return max(self._settled(height), default=None)

    def checkpoint(self, height: int) -> Checkpoint:
        """The one of the state after `height`."""
        return self._checkpoints[height]

    def whole_snapshot(self, height: int) -> bytes:
        """Of the state of a checkpoint; made once."""
        raw = self._snapshots.get(height)
        if raw is None:
            raw = snapshot.encode(self._checkpoints[height].state, whole=True)
            while len(self._snapshots) >= _CACHED:
                del self._snapshots[next(iter(self._snapshots))]
            self._snapshots[height] = raw
        return raw

    def course(self, history: History, height: int, pass_not: int) -> list[Record]:
        """What leads from `height` to the last checkpoint that is not past the height `pass_not`, and behind which
        enough blocks follow; where there is none, as near to it as is known if blocks are missing here, else nothing.
        Nothing, too, where a state is too large."""
        found = [at for at in self._settled(history.height) if height <= at <= pass_not]
        if not found:  # to a height that may not be passed, at least, if no blocks can be had for it
            steps = self._over_turns(history, height, pass_not) if height + 1 < history.first else []
            return steps if _all_fit(steps) else []
        end = max(found)
        steps = self._over_turns(history, height, end)
        landing = history.nth(self._checkpoints[end].position)
        steps.append(landing._replace(state=self.whole_snapshot(end)))
        return steps if _all_fit(steps) else []

    def way(self, history: History, height: int) -> list[Record]:
        """What proves the block of `height`, which is held: from the genesis over the turns, and from the last
        checkpoint before it; block by block where all are there and a snapshot is too large."""
        if history.first > 1:
            return history.up_to(height)
        steps = self._over_turns(history, 0, height)
        stands = max((turn.height for turn in self.turns.between(0, height)), default=0)
        nearest = max((at for at in self._checkpoints if stands + _LEAST < at < height), default=None)
        if nearest is not None:
            state, position = self._checkpoints[nearest]
            steps.append(history.nth(position)._replace(state=snapshot.encode(state, whole=False)))
            stands = nearest + 1
        steps += history.tail(stands + 1)[: height - stands]
        return steps if _all_fit(steps) else history.up_to(height)

    def _settled(self, height: int) -> list[int]:
        return sorted(at for at in self._checkpoints if at + _LEAST < height)

    def _over_turns(self, history: History, height: int, end: int) -> list[Record]:
        """From `height` to the last block up to `end` that ended an epoch."""
        steps: list[Record] = []
        stands = height
        for turn in self.turns.between(height, end):
            if turn.height - stands <= _LEAST and stands + 1 >= history.first:
                steps += history.tail(stands + 1)[: turn.height - stands]
            elif turn.height == stands + 1:
                steps.append(history.nth(turn.position))
            else:
                steps.append(history.nth(turn.position)._replace(state=self.turns.snapshot(turn)))
            stands = turn.height
        return steps


def _all_fit(steps: Iterable[Record]) -> bool:
    return all(len(step.state or b"") <= snapshot.MAX_SNAPSHOT for step in steps)


def bounded(records: Iterable[Record], max_bytes: int, most: int) -> list[Record]:
    """The first of `records`, up to `max_bytes` and `most` of them, at least one."""
    found: list[Record] = []
    size = 0
    for record in records:
        size += len(record.block) + len(record.certificate) + len(record.state or b"")
        if found and (size > max_bytes or len(found) == most):
            break
        found.append(record)
    return found


def hash_of(record: Record | None) -> bytes | None:
    """The hash of a block, if it is held."""
    return None if record is None else block_hash(record.block)
