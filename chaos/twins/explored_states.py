"""Caches every state that a replica reaches. Each state (a `ProcessState`) is stored once and has a number.

    states = ExploredStates(queens)
    number, letters = states.react(states.begin(process), inputs, now)

A replica is deterministic: its current state and its input determine its next state and its output. Each transition
is therefore computed once, on a copy of the replica, and then cached. A global state consists of the state numbers of
the five processes, and the messages in flight. Two states of a process are equal if they match bit for bit, except
for the certificates of decided blocks.

Each transition is checked when it is computed (`chaos.twins.judging`).
"""

from __future__ import annotations

import io
import pickle
from dataclasses import dataclass
from typing import Any

from chaos.twins.judging import Judge
from chaos.twins.queens import TwinQueens
from consensus.bft.effects import Decided, Effect, Fetch, Say, Serve, Store
from consensus.bft.replica import Replica
from consensus.chain import Chain
from wire.errors import RemoteError
from wire.ids import Digest, SwarmId
from wire.time import Instant
from wire.types import MessageType

_MOST_BYTES = 1 << 20  # the size limit for the blocks in one `Blocks` message


@dataclass(frozen=True, slots=True)
class Word:
    """A consensus message."""

    kind: MessageType
    body: bytes


@dataclass(frozen=True, slots=True)
class Ask:
    """A request from one replica to another for the decided blocks starting at `height`."""

    height: int


@dataclass(frozen=True, slots=True)
class Blocks:
    """Decided blocks, each with its certificate."""

    blocks: tuple[tuple[bytes, bytes], ...]


@dataclass(frozen=True, slots=True)
class Submit:
    """An input that submits a user's transaction to a replica."""

    tx: bytes


@dataclass(frozen=True, slots=True)
class Tick:
    """An input that tells a replica that time has passed."""


@dataclass(frozen=True, slots=True)
class Meet:
    """An input that tells a replica that all its links are up again."""


Content = Word | Ask | Blocks | Submit | Tick | Meet
Letter = tuple[int, int, int]  # a message in flight: sender, recipient, and the number of its content
Input = tuple[int, int]  # the sender, and the number of the content


@dataclass(frozen=True, slots=True)
class ProcessState:
    """One explored state of one process in a Twins search."""

    process: int
    raw: bytes
    chain: Chain
    said: tuple[tuple[object, bytes], ...]

    @property
    def head(self) -> Digest:
        return self.chain.head_hash


class _Saver(pickle.Pickler):
    """Pickles a replica. Shared objects (the chain and its parts, keys, the verifier) are stored by name only."""

    def __init__(self, file: io.BytesIO, shared: dict[str, object]) -> None:
        super().__init__(file, pickle.HIGHEST_PROTOCOL)
        self._names = {id(thing): name for name, thing in shared.items()}

    def persistent_id(self, thing: object) -> str | None:
        return self._names.get(id(thing))


class _Loader(pickle.Unpickler):
    """Unpickles a replica and restores its shared objects."""

    def __init__(self, raw: bytes, shared: dict[str, object]) -> None:
        super().__init__(io.BytesIO(raw))
        self._shared = shared

    def persistent_load(self, name: Any) -> object:
        return self._shared[name]


class ExploredStates:
    """All states that the processes have reached, and the transitions between them."""

    def __init__(self, council: TwinQueens) -> None:
        self.council = council
        self.judge = Judge(council)
        self.known: list[ProcessState] = []
        self.reactions = 0
        self._numbers: dict[tuple[int, bytes, Digest], int] = {}
        self._contents: list[Content] = []
        self._content_numbers: dict[Content, int] = {}
        self._memo: dict[tuple[int, tuple[Input, ...], Instant], tuple[int, tuple[Letter, ...]]] = {}

    def begin(self, process: int) -> int:
        """Return the number of a process's initial state."""
        return self._number(process, *self.council.replica(process), ())

    def content(self, content: Content) -> int:
        """Return the integer ID of a message or other replica input, assigning a new ID on first use."""
        number = self._content_numbers.setdefault(content, len(self._contents))
        if number == len(self._contents):
            self._contents.append(content)
        return number

    def react(self, state_id: int, inputs: tuple[Input, ...], now: Instant) -> tuple[int, tuple[Letter, ...]]:
        """Apply `inputs` to a process state, and return the new state's number and the messages sent.

        `state_id` is the number of the starting state. Raises Broken if an invariant is violated.
        """
        key = state_id, inputs, now
        known = self._memo.get(key)
        if known is None:
            known = self._memo[key] = self._compute(self.known[state_id], inputs, now)
        return known

    def _compute(
        self, state: ProcessState, inputs: tuple[Input, ...], now: Instant
    ) -> tuple[int, tuple[Letter, ...]]:
        self.reactions += 1
        chain = self.council.copy_of(state.chain)
        replica = self._load(state, chain)
        said = dict(state.said)
        letters: dict[Letter, None] = {}
        for source, number in inputs:
            for content, to in self._deliver(
                state.process, replica, chain, source, self._contents[number], now, said
            ):
                for target in self.council.processes_of(to):
                    if target != state.process:
                        letters[state.process, target, self.content(content)] = None
        return self._number(state.process, replica, chain, tuple(said.items())), tuple(letters)

    # one replica

    def _deliver(
        self,
        process: int,
        replica: Replica,
        chain: Chain,
        source: int,
        content: Content,
        now: Instant,
        said: dict[object, bytes],
    ) -> list[tuple[Content, SwarmId | None]]:
        """Deliver one input to a replica. Return the messages that the replica sends, each with its recipient.

        A recipient of None means that the message is broadcast.
        """
        wall_ms = self.council.wall_ms(now)
        sender = self.council.swarm(source)
        effects: list[Effect] = []
        match content:
            case Word(kind, body):
                effects = replica.receive(sender, kind, body, now, wall_ms)
            case Ask(height):
                return [(_blocks(chain, height), sender)]
            case Blocks(blocks):
                taken = [_appended(chain, block, certificate) for block, certificate in blocks]
                if any(taken):
                    effects = replica.chain_grew(now, wall_ms)
            case Submit(tx):
                effects = replica.submit(tx, now, wall_ms)
            case Tick():
                effects = replica.tick(now, wall_ms)
            case Meet():
                effects = [effect for swarm in self.council.others(process) for effect in replica.met(swarm)]
        return self._said(process, chain, effects, said)

    def _said(
        self, process: int, chain: Chain, effects: list[Effect], said: dict[object, bytes]
    ) -> list[tuple[Content, SwarmId | None]]:
        sent: list[tuple[Content, SwarmId | None]] = []
        for effect in effects:
            match effect:
                case Say(message=kind, body=body, to=to):
                    self.judge.said(process, kind, body, said)
                    sent.append((Word(kind, body), to))
                case Fetch(swarm=swarm):
                    sent.append((Ask(chain.height + 1), swarm))
                case Serve(swarm=swarm, from_height=height):
                    sent.append((_blocks(chain, height), swarm))
                case Store(record=record):
                    self.judge.kept(process, record)
                case Decided(certificate=certificate):
                    self.judge.decided(process, certificate)
                case _:
                    self.judge.noted(process, effect)
        return sent

    # states

    def _number(self, process: int, replica: Replica, chain: Chain, said: tuple[tuple[object, bytes], ...]) -> int:
        file = io.BytesIO()
        _Saver(file, self._shared(process, chain)).dump((replica, said))
        key = process, file.getvalue(), chain.head_hash
        number = self._numbers.setdefault(key, len(self.known))
        if number == len(self.known):
            self.known.append(ProcessState(process, key[1], chain, said))
        return number

    def _load(self, state: ProcessState, chain: Chain) -> Replica:
        replica, _ = _Loader(state.raw, self._shared(state.process, chain)).load()
        assert isinstance(replica, Replica), "expected the pickled state to contain a Replica"
        return replica

    def _shared(self, process: int, chain: Chain) -> dict[str, object]:
        """Return the objects to omit when pickling a replica, by name.

        These objects can be restored from `process` and `chain` when the replica is unpickled.
        """
        return {
            "chain": chain,
            "genesis": chain.genesis,
            "state": chain.state,
            "membership": chain.state.membership,
            "standing": chain.state.standing,
            "voters": chain.validators(),
            "key": self.council.key(process),
            "verify": self.council.verify,
        }


def _blocks(chain: Chain, height: int) -> Blocks:
    return Blocks(tuple(chain.blocks(height, _MOST_BYTES)))


def _appended(chain: Chain, block: bytes, certificate: bytes) -> bool:
    """Append a block, and return whether it was appended. Known or invalid blocks are ignored, as on a real node."""
    try:
        return chain.append(block, certificate)
    except RemoteError:
        return False
