"""Decides with which peers to open sync sessions, and when.

A *root* is the Merkle hash of a node's shared memory. A session is *certain* to be needed if this node knows that it
lacks writes, or if it asks a peer for its root and the response differs from the local root. Any other difference in
roots is only a *doubt*, since roots normally differ while writes are in flight. A doubt leads to a session in three
cases:

- A peer's HELLO message reports a different root.
- A peer's probes show different roots for half a probe period. Probes that arrive together are not enough, because
  they may have been queued during a partition.
- The same different root appears again, from any peer, after half a period in which our own root did not change.

There is no doubt if the peer reports a root that this node had less than a period ago, because the missing writes are
on their way to the peer. A doubt may also resolve before its session starts, when we reach the peer's root or the
peer reaches ours. So sessions for doubts are rate-limited:

- The node that dialled starts a session immediately. The other end starts one after half a probe period, if the roots
  still differ.
- The next session starts when the previous one ends or has run for a quarter of a period.
- At most `sync_sessions` start per probe period.
- If a doubt has waited for half a period, the node first pings the peer to check that its root still differs.

This saves work. When a partition of a large federation heals, each node differs from half of the other nodes, but one
or two sessions resolve all of those differences. Likewise, a restarted node does not need a session with every peer.

No session can resolve some differences, for example when one node ignores a banned member. If neither side of a
session requested anything, the session therefore counts against the rate limit for `sync_sessions` periods. This
limits such sessions to one per period.
"""

from __future__ import annotations

from dataclasses import dataclass
from itertools import takewhile

from mesh.protocol.config import MeshConfig
from wire.ids import PeerId
from wire.time import Instant

MAX_ROOTS = 256  # foreign roots remembered


@dataclass(frozen=True, slots=True)
class _Doubt:
    root: bytes  # the root that the peer reported
    since: Instant
    old_at: Instant  # from then on, ask for the peer's root again before a session starts


class SyncScheduler:
    """Queues the peers to sync with, in the order in which their differences were noticed."""

    def __init__(self, config: MeshConfig) -> None:
        self._config = config
        self._period: int = config.profile.probe
        self._certain: dict[PeerId, None] = {}
        self._doubted: dict[PeerId, _Doubt] = {}
        self._patient: dict[PeerId, _Doubt] = {}  # peers that may start the session themselves until `old_at`
        self._asked: dict[PeerId, None] = {}  # peers asked for their root; a different one starts a session
        self._turn: Instant = 0  # the earliest start of the next session for a doubt, while the last one runs
        # the taken session slots: until when (ascending), and for which peer
        self._slots: list[tuple[Instant, PeerId]] = []
        self._mismatches: dict[PeerId, Instant] = {}  # since when all probes of a peer showed another root
        self._own = b""
        self._left: dict[bytes, Instant] = {}  # our recent roots, and when each was replaced
        self._seen: dict[bytes, Instant] = {}  # foreign roots since our own changed

    def certain(self, peer: PeerId) -> None:
        """Require a session with `peer`, regardless of its root."""
        self._certain[peer] = None
        self._drop(peer)

    def differs(self, peer: PeerId, root: bytes, now: Instant, patient: bool = False) -> None:
        """Record that `peer` has a different state root than this node.

        If `patient` is true, give the peer time to start a sync session before starting one from this side.
        """
        if peer not in self._certain and peer not in self._asked:
            self._drop(peer)
            waiting = self._patient if patient else self._doubted
            waiting[peer] = _Doubt(root, now, now + self._period // 2)

    def ask(self, peer: PeerId, now: Instant) -> None:
        """Record that we have asked `peer` for its root.

        If the response differs from our root, a session is required.
        """
        self._take_slot(peer, now)
        if peer not in self._certain:
            self._asked[peer] = None

    def old(self, peer: PeerId, now: Instant) -> bool:
        """Whether the state root mismatch with `peer` was observed so long ago that it may have resolved itself."""
        doubt = self._doubted.get(peer)
        return doubt is not None and now >= doubt.old_at

    def probe(self, peer: PeerId, root: bytes, own: bytes, now: Instant) -> None:
        """Record the state root in a peer's probe. Queue a sync session if `root` keeps differing from `own`."""
        self._hold(own, now)
        left = self._left.get(root)
        if root == own or (left is not None and now <= left + self._period):
            if peer in self._asked:
                self._turn = 0
            self._mismatches.pop(peer, None)
            self._drop(peer)
            return
        if peer in self._asked:
            self.certain(peer)
            return
        if len(self._seen) >= MAX_ROOTS and root not in self._seen:
            del self._seen[next(iter(self._seen))]
        since = min(self._seen.setdefault(root, now), self._mismatches.setdefault(peer, now))
        if now - since >= self._period // 2:
            del self._mismatches[peer]
            self.differs(peer, root, now)

    def _hold(self, own: bytes, now: Instant) -> None:
        """Record this node's current state root. Its earlier roots are remembered for one probe period."""
        if own == self._own:
            return
        self._left.pop(self._own, None)
        self._left[self._own] = now  # keeps the dict in time order
        self._own, self._seen = own, {}
        while len(self._left) > MAX_ROOTS or now > next(iter(self._left.values())) + self._period:
            del self._left[next(iter(self._left))]

    @property
    def roots(self) -> int:
        """The size of the larger of two caches: peers' state roots, and this node's own recent roots."""
        return max(len(self._seen), len(self._left))

    def forget(self, peer: PeerId) -> None:
        self._certain.pop(peer, None)
        self._mismatches.pop(peer, None)
        self._drop(peer)

    def _drop(self, peer: PeerId) -> None:
        self._doubted.pop(peer, None)
        self._patient.pop(peer, None)
        self._asked.pop(peer, None)

    def settled(self, own: bytes, now: Instant) -> list[PeerId]:
        """Remove and return the queued peers that no longer need a sync session.

        A peer no longer needs one if this node has since reached the state root that the peer reported. This method
        also queues the peers that were expected to start a session themselves, but have not done so in time.
        """
        self._hold(own, now)
        doubts = self._doubted | self._patient
        settled = [
            peer for peer, doubt in doubts.items() if doubt.root == own or self._left.get(doubt.root, 0) > doubt.since
        ]
        for peer in settled:
            self._drop(peer)
        for peer in list(takewhile(lambda peer: now >= self._patient[peer].old_at, self._patient)):
            self._doubted[peer] = self._patient.pop(peer)
        return settled

    def wanted(self) -> list[PeerId]:
        """Return the peers that need a sync session.

        Peers that certainly need one come before peers whose state root mismatch may be temporary.
        """
        return [*self._certain, *self._doubted]

    def opens(self, peer: PeerId) -> Instant:
        """Return the earliest time at which a session with the queued `peer` may start."""
        return 0 if peer in self._certain else self._next_turn()

    def earliest(self) -> Instant:
        """Return the earliest time at which any wanted session may start."""
        return 0 if self._certain else self._next_turn()

    def ripen(self) -> Instant | None:
        """Return the next deadline for a peer to start a sync session, or None if no peer is expected to."""
        first = next(iter(self._patient.values()), None)
        return None if first is None else max(first.old_at, self._next_turn())

    def _next_turn(self) -> Instant:
        """Return when the rate limit next allows a sync session for a root mismatch that may be temporary."""
        return max(self._turn, self._slots[0][0] if len(self._slots) >= self._config.sync_sessions else 0)

    def begun(self, peer: PeerId, now: Instant) -> None:
        """Record that a session with `peer` has started."""
        self._certain.pop(peer, None)
        self._asked.pop(peer, None)
        self._take_slot(peer, now)

    def _take_slot(self, peer: PeerId, now: Instant) -> None:
        if self._doubted.pop(peer, None) is not None:
            slot = (now + self._period, peer)
            self._slots = sorted([slot, *(slot for slot in self._slots if slot[0] > now)])
            self._turn = now + self._period // 4

    def ended(self, peer: PeerId, futile: bool, now: Instant) -> None:
        """Record that a session has ended. `futile` means that neither side asked for anything."""
        self._turn = 0
        if futile:
            long = now + self._config.sync_sessions * self._period
            self._slots = sorted((long if whose == peer else until, whose) for until, whose in self._slots)

    def __bool__(self) -> bool:
        return bool(self._certain or self._doubted or self._patient)
