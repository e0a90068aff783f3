"""A simulated machine with an address, a disk and clocks. It runs at most one node process."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from typing import Protocol

from chaos.coding.workloads.output import Workspaces
from chaos.scenarios.actions import Left
from chaos.simulator.clocks import Clocks
from chaos.simulator.disk import SimulatedDisk
from chaos.simulator.federation import Home
from chaos.workloads.workers import Workers
from lending.storage.shared_archive import MemorySharedArchive
from lending.storage.task_archive import MemoryArchive
from mesh.protocol.commands import Outcome
from mesh.protocol.events import InEvent
from mesh.protocol.node.node import Node
from mesh.storage.store import Store
from wire.ids import PeerId


class Running(Protocol):
    """The interface of a running process that the network, faults and checkers use.

    `chaos.simulator.process` implements it.
    """

    host: Host
    store: Store
    node: Node
    workers: Workers
    inbox: deque[InEvent]
    paused: bool
    in_doubt: bool
    fuse: int | None

    @property
    def alive(self) -> bool: ...
    def feed(self, event: InEvent) -> None: ...
    def resume(self) -> None: ...
    def reschedule(self) -> None: ...
    def stop(self) -> None: ...


@dataclass(eq=False, slots=True)
class Host:
    """A simulated machine. `process` is None while it is down. `image` is a copy of its disk at the last start."""

    name: str
    home: Home
    address: str
    disk: SimulatedDisk
    clocks: Clocks = field(default_factory=Clocks)
    process: Running | None = None
    boots: int = 0
    height: int = 0  # the height of its chain after its last step
    lag: int = 0  # microseconds by which every event is handled late
    leaves: Left = Left.KILL  # what the next crash leaves of unsynced writes
    robbed: bool = False  # its disk was lost or rolled back, so it may have forgotten what it signed
    rotten: bool = False  # bits on its disk were flipped: the only copy of something may be lost
    byzantine: bool = False  # it lies or has a twin, and is exempt from the invariants
    image: dict[str, bytes] = field(default_factory=dict)
    archive: MemoryArchive = field(default_factory=MemoryArchive)  # ended tasks; writes are atomic and durable
    archive_image: MemoryArchive | None = None  # the archive at the last start
    shared_archive: MemorySharedArchive = field(default_factory=MemorySharedArchive)
    shared_archive_image: MemorySharedArchive | None = None
    intact_archive: MemorySharedArchive | None = None  # the shared archive before it was last damaged
    workspaces: Workspaces = field(default_factory=Workspaces)
    asked: dict[int, str] = field(default_factory=dict)
    replies: dict[int, Outcome] = field(default_factory=dict)
    peer: PeerId = field(init=False)  # cached from the home, because every message needs it
    first_address: str = field(init=False)  # the address that others are configured with, even after a change

    def __post_init__(self) -> None:
        self.peer = self.home.peer
        self.first_address = self.address

    @property
    def swarm_name(self) -> str:
        """The name of its swarm, which a backup or a twin shares with the original queen's host."""
        return self.home.owner or self.home.name

    @property
    def honest(self) -> bool:
        """True if the host cannot have equivocated: it is not Byzantine, and its disk was not lost or rolled back."""
        return not self.byzantine and not self.robbed
