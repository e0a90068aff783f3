"""Tracks live links and probes them.

A link is a secure connection to a peer ID that the transport has authenticated. It starts as a non-member link, and
becomes a member link when the chain maps the peer ID to a swarm. One ping crosses each member link per period. A node
sends at most `pings_per_second`, so the period grows with the number of links.

The two ends take turns, because a ping carries as much information as a pong: liveness, chain height and state root.
The end that was pinged pings back one period later. The other end waits an extra quarter period for that ping, and
sends a ping itself if none arrives.

An unanswered ping counts as missed once per period, and is resent only at increasing intervals. Resending more often
would not help: a stream loses nothing unless its channel is full, so a new ping would just queue behind the previous
one. Also, a peer that takes longer than one period to respond could never answer the latest ping.

After `missed_probes` consecutive misses a member is suspected, and after twice as many its link is closed. A new link
costs a hundred times as much as a probe, so closing early would overload slow machines further. A node that is itself
running late does not count a miss, since the response may be waiting unread. Any message from the peer during the
period proves that it is alive.

In a large federation most links *rest*: they are pinged only when a service requests it
(`mesh.protocol.failover.watchlist`). The ping `timeout` of a large federation also adapts to round-trip times, as in
TCP. If most peers respond slowly, their machines are overloaded, and alarms, accusations and reconnections would only
prolong the overload.

Only `Links` changes a link's state. To avoid scanning all links, it keeps separate indexes of established and
unestablished links, and a heap of pings ordered by due time.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import takewhile

from mesh.protocol.config import MeshConfig
from mesh.protocol.messages import Hello, Ping
from mesh.protocol.peers.declarations import Declarations
from mesh.protocol.peers.rate_limit import RateLimit
from mesh.protocol.peers.relaying import carrier_of
from mesh.protocol.releases import is_current
from wire.ids import PeerId, SwarmId
from wire.time import Instant
from wire.types import MIB

CLOCK_SAMPLES = 8
_GRACE = 4  # after a pong, wait a period and 1/4 for the peer's ping
_LONGEST_TURN = 3  # maximum periods between our pings, however often the peer pings us
_REPEATED = (0, 1, 3)  # a ping is resent after these numbers of misses; the count stays 0 if this node was late
_PATIENCE = 2  # a link closes after this many times the misses that make a member suspected
_LATE = 4  # a node that is more than 1/4 period late for a ping was stalled itself
_SAMPLES = 5  # the timeout comes from the last round trips of this many peers, so one or two slow ones do not matter
_ROUND_TRIPS = 4  # the timeout is at least this many round trips
# The timeout is also at least one round trip per this many links, because a leader or a new member has work for every
# peer and responds later.
_LINKS_PER_TRIP = 4
_PINGS_PER_TIMEOUT = 3
_RECOVERY = 5  # the timeout shrinks by 1 s every this many seconds, so that an overload does not return immediately
_FEW_LOST = 8  # reconnecting after losing up to this many links does not count as `linking`
_LINKING = 10  # ping timeouts
_LONGEST_TIMEOUT = 10  # periods
_TOGETHER = 8  # pings due within 1/8 of a period are batched, so that the node wakes less often


@dataclass(slots=True)
class Link:
    """A connection to a peer. `swarm` is None for a non-member, and `queen` is False for a backup.

    Only `Links` sets `swarm`, `queen` and `hello`.
    """

    peer: PeerId
    address: str
    inbound: bool
    since: Instant
    swarm: SwarmId | None = None
    queen: bool = False
    hello: Hello | None = None
    declarations: Declarations = field(default_factory=Declarations)
    greeted: bool = False
    greeted_at: Instant = 0
    greeted_early: bool = False  # we sent HELLO before the peer did, so it may have missed ours
    has_root_key: bool = False  # a member's root key has certified this new node, which needs the chain to rejoin
    sent_off: bool = False  # we have refused the peer, and are closing the link
    refused: bool = False  # the other side has refused us
    blocks: RateLimit = field(default_factory=lambda: RateLimit(burst=8 * MIB, rate=4 * MIB))  # bytes of blocks
    sought: Instant | None = None  # when it last sent SEEK
    newest_batch: tuple[int, int] = (0, 0)  # (term, seq) of the newest batch of the peer's own log that it sent us
    early: bool = False  # it sent a batch that our clock says is from the future
    last_heard: Instant = 0
    height: int = 0
    quorate: bool | None = None  # whether the peer reports that it reaches a quorum
    ahead_since: Instant = 0  # when it last claimed a longer chain, or sent blocks that we lacked
    served: RateLimit = field(default_factory=lambda: RateLimit(burst=128 * MIB, rate=8 * MIB))  # bytes of sync
    writes: RateLimit = field(default_factory=lambda: RateLimit(burst=64 * MIB, rate=MIB))  # snapshot bytes it causes
    next_ping: Instant = 0
    last_ping: Instant = 0
    planned: int = 0  # number of its current entry in the ping heap; 0 if it is resting or not established
    ping_nonce: int = 0
    ping_sent: Instant | None = None
    answered: Instant = 0  # the send time of our last message that it answered: HELLO, then pings
    acked: Instant = 0  # the send time of our last ping that it answered
    missed: int = 0
    resting: bool = False  # no ping is planned
    woken: Instant = 0  # when it last stopped resting
    presumed_until: Instant = 0  # a link that stops resting counts as reachable until then, without a pong
    watched_until: Instant = 0  # it does not rest before this time
    # Overrides `watched_until` until this time, because a task just finished over this link.
    proven_until: Instant = 0
    alarmed: bool = False  # we alerted all other members that it is not responding
    missed_elsewhere: bool = False  # a PROBE_ALARM reported a missed ping, which counts in addition to ours
    rtt: int | None = None  # microseconds
    clock_offsets_ms: list[int] = field(default_factory=list)
    clock: tuple[int, Instant, Instant] | None = None  # the last pong's wall time, read between these two times
    unanswered: tuple[int, Instant] = (0, 0)  # nonce and time of the first ping since the last answer
    judged: Instant = 0  # when its timeout last began

    def is_watched(self, now: Instant) -> bool:
        """Whether this link needs probing: ongoing work depends on it, and it has had no recent traffic."""
        return self.proven_until <= now < self.watched_until

    @property
    def established(self) -> bool:
        """True if the peer is a member and has sent HELLO."""
        return self.hello is not None and self.swarm is not None

    @property
    def silent_since(self) -> Instant:
        """The time at which the peer went silent. Time during which the link was resting does not count."""
        return max(self.last_heard, self.woken)

    def shows(self, height: int, ours: int) -> None:
        """Record the chain height that the peer reported. `ours` is this node's chain height."""
        if self.height <= ours < height:
            self.ahead_since = self.last_heard
        self.height = max(self.height, height)

    @property
    def clock_offset_ms(self) -> int | None:
        """The median of recent estimates of how far the peer's wall clock is ahead of ours, in milliseconds."""
        samples = sorted(self.clock_offsets_ms)
        return samples[len(samples) // 2] if samples else None


class Links:
    """All live links, by peer. The `wake` callback sets the timer for `due_pings` and `overdue`."""

    def __init__(self, config: MeshConfig, wake: Callable[[Instant | None], None] = lambda at: None) -> None:
        self._wake = wake
        self._config = config
        self._links: dict[PeerId, Link] = {}
        self._established: dict[PeerId, Link] = {}
        self._waiting: dict[PeerId, Link] = {}  # not established, ordered by `since`, which never decreases
        self._resting: dict[PeerId, Link] = {}
        self._queens: dict[SwarmId, Link] = {}  # the established links to queens
        self._pings: list[tuple[Instant, int, Link]] = []  # a heap with one valid entry for each probed link
        self._numbers = 0
        self._round_trips: dict[PeerId, int] = {}  # by peer, ordered from the oldest measurement to the newest
        self.changes = 0  # incremented whenever a link closes, is established, or is reclassified
        self.wanted = 0  # the number of links that this node should have
        self.fenced = False  # this node is a queen with backups, and needs fresh pongs to write
        self._adapted: Instant = 0
        self._most = 0  # the highest number of linked queens since many were lost
        self._grew: Instant = 0  # when `_most` last rose
        self.timeout: int = config.profile.probe  # time after which a ping counts as missed

    def __len__(self) -> int:
        return len(self._links)

    def up(self, peer: PeerId, address: str, inbound: bool, now: Instant) -> Link:
        self.down(peer)
        link = Link(peer=peer, address=address, inbound=inbound, since=now, last_heard=now, last_ping=now)
        period = self.ping_period()  # HELLO carries the same data as a pong, so the first ping waits a period
        link.next_ping = now + period + (period // _GRACE if inbound else 0)  # the side that dialled pings first
        self._links[peer] = self._waiting[peer] = link
        self._set_timer()
        return link

    def down(self, peer: PeerId) -> Link | None:
        link = self._links.pop(peer, None)
        self._waiting.pop(peer, None)
        if link is not None:
            self.changes += 1
            self._established.pop(peer, None)
            self._unplan(link)
            self._forget_queen(link)
            self._most = min(self._most, len(self._queens) + _FEW_LOST)
            self._set_timer()
        return link

    def belongs(self, link: Link, swarm: SwarmId | None, queen: bool = True) -> None:
        """Record that `link`'s peer is the queen or a backup of `swarm`, or a non-member if `swarm` is None."""
        self._forget_queen(link)
        link.swarm, link.queen = swarm, queen and swarm is not None
        self._reindex(link)

    def heard(self, link: Link, hello: Hello) -> None:
        link.hello = hello
        link.answered = max(link.answered, link.greeted_at if link.greeted else link.since)
        self._reindex(link)

    def wait_on(self, link: Link, now: Instant) -> None:
        """Restart the link's timeout."""
        link.since = now
        self._waiting[link.peer] = self._waiting.pop(link.peer)
        self._set_timer()

    def _forget_queen(self, link: Link) -> None:
        if link.swarm is not None and self._queens.get(link.swarm) is link:
            del self._queens[link.swarm]

    def _reindex(self, link: Link) -> None:
        """Update the indexes of established and unestablished links after the state of `link` has changed."""
        peer = link.peer
        if self._links.get(peer) is not link:
            return
        self.changes += 1
        if link.swarm is not None and link.queen and link.established:
            self._queens[link.swarm] = link
        if link.established == (peer in self._established):
            return
        if link.established:
            self._established[peer] = self._waiting.pop(peer)
            if len(self._queens) > self._most:
                self._most, self._grew = len(self._queens), link.last_heard
            self._plan(link)
        else:  # no longer a member: the link will close
            self._unplan(link)
            waiting = {**self._waiting, peer: self._established.pop(peer)}
            self._waiting = dict(sorted(waiting.items(), key=lambda item: item[1].since))
        self._set_timer()

    def get(self, peer: PeerId) -> Link | None:
        return self._links.get(peer)

    def all(self) -> list[Link]:
        return list(self._links.values())

    def members(self) -> list[Link]:
        """Return the established member links, in a stable order."""
        return list(self._established.values())

    @property
    def established(self) -> int:
        """The number of established member links."""
        return len(self._established)

    def others(self, me: SwarmId) -> int:
        """Count the linked queens of other swarms. Backups do not count."""
        return len(self._queens) - (me in self._queens)

    def is_established(self, peer: PeerId) -> bool:
        return peer in self._established

    def runs_previous_release(self, peer: PeerId) -> bool:
        """Whether `peer` is connected and runs the previous release, so that it must be sent nothing new.

        This is false for this node itself, and for a disconnected peer, which may come back with any release. A
        message to a disconnected peer is not delivered, so ask again when sending it.

        Another implementation of the protocol counts as the previous release.
        """
        link = self._links.get(peer)
        return link is not None and link.hello is not None and not is_current(link.hello.software)

    def of_swarm(self, swarm: SwarmId) -> Link | None:
        """Return the established link to a swarm's queen, if any."""
        return self._queens.get(swarm)

    def non_members(self) -> list[Link]:
        return [link for link in self._waiting.values() if link.swarm is None]

    def overdue(self, now: Instant) -> list[Link]:
        """Return the links that have waited too long for a member's HELLO."""
        patience = self.stretched(self._config.stranger_deadline)
        return list(takewhile(lambda link: now >= link.since + patience, self._waiting.values()))

    def stretched(self, duration: int) -> int:
        """Scale `duration` by the ratio of the current ping timeout to the profile's normal timeout."""
        return duration * self.timeout // self._config.profile.probe

    @property
    def slow(self) -> bool:
        """True if most peers answer so slowly that the ping timeout has grown."""
        return self.timeout > self._config.profile.probe

    def linking(self, now: Instant) -> bool:
        """Whether the number of links is still rising, as it does after startup or after a partition heals.

        The number counts as rising only when it reaches a new maximum, so peers that repeatedly reconnect cannot
        prolong this state. Links to backups are excluded, so a member cannot prolong the state by connecting more
        backups either.
        """
        return now < self._grew + _LINKING * self.timeout

    # probing

    def due_pings(self, now: Instant) -> tuple[list[Link], list[Link]]:
        """Return the links to ping now, and the links that missed too many pings in a row."""
        period = self.ping_period()
        until = now + period // _TOGETHER
        due: list[Link] = []
        lost: list[Link] = []
        first = self._next_ping()
        if first is None or first > now:
            self._set_timer()
            return due, lost
        while (at := self._next_ping()) is not None and at <= until:
            link = heapq.heappop(self._pings)[2]
            link.next_ping = max(at, now) + self._config.profile.probe  # unless an answer comes
            self._plan(link)
            if link.ping_sent is None:
                link.unanswered, link.judged = (link.ping_nonce + 1, now), now
            elif now + self._config.profile.probe < link.judged + self.timeout:
                continue
            else:
                link.judged = now
                link.missed += now - at < period // _LATE and now - link.last_heard >= max(period, self.timeout)
                if link.missed >= self._patience(link):
                    lost.append(link)
                    continue
                if link.missed not in _REPEATED and not self._was_away(link, now):
                    continue
            link.ping_nonce += 1
            link.ping_sent = link.last_ping = now
            due.append(link)
        self._set_timer()
        return due, lost

    def _was_away(self, link: Link, now: Instant) -> bool:
        """Whether our last ping or its pong was probably lost.

        This is assumed if the ping is long overdue, and the peer has sent other messages since.
        """
        return link.last_heard > link.last_ping and now - link.last_ping > _LONGEST_TURN * self.ping_period()

    def _patience(self, link: Link) -> int:
        """Return how many consecutive missed pings close a link.

        The number is lower if the link is relayed through a member that has also stopped responding.
        """
        suspected = self._config.profile.missed_probes
        carrier = carrier_of(link.address) if link.missed >= suspected else None
        below = None if carrier is None else self._links.get(carrier)
        return suspected if below is not None and below.missed >= suspected else _PATIENCE * suspected

    def ping_period(self) -> int:
        """Return the ping interval per link, in microseconds.

        This is the profile's interval, or longer if there are many links or responses are slow.
        """
        return max(self._usual_period(), 0 if self.fenced else self.timeout // _PINGS_PER_TIMEOUT)

    def _usual_period(self) -> int:
        """Return the ping interval without any adjustment for slow responses.

        The timeouts for losing contact with a member or a quorum are based on this interval.
        """
        return self._config.profile.period_of(len(self._established) - len(self._resting))

    def pinged(self, link: Link, now: Instant) -> None:
        """Record a ping from the peer, and postpone our next ping to it.

        Nothing is postponed while one of our own pings is unanswered.
        """
        if link.ping_sent is None and not link.resting:
            turn = min(now + self.ping_period(), link.last_ping + _LONGEST_TURN * self._usual_period())
            link.next_ping = max(link.next_ping, turn)
            self._set_timer()

    def ask(self, peer: PeerId, now: Instant) -> None:
        """Schedule an immediate ping to `peer`, unless a ping is already outstanding."""
        link = self._established.get(peer)
        if link is None or link.ping_sent is not None:
            return
        if link.resting:
            profile = self._config.profile
            link.woken, link.presumed_until = now, now + (profile.missed_probes - 1) * self.timeout
            self._unplan(link)
        elif link.next_ping <= now:
            return
        link.next_ping = now
        self._plan(link)
        self._set_timer()

    def rest(self, link: Link, now: Instant) -> None:
        """Stop pinging `link` until `ask` is called. This has no effect if a ping is due or outstanding."""
        if link.planned and link.ping_sent is None and link.next_ping > now:
            link.planned, link.resting = 0, True
            self._resting[link.peer] = link
            self._set_timer()

    def resting(self) -> list[Link]:
        return list(self._resting.values())

    def watch(self, peer: PeerId, until: Instant, now: Instant) -> None:
        """Probe the established link to `peer` every period until `until`."""
        link = self._established[peer]
        link.watched_until = until
        if link.resting and link.is_watched(now):
            self.ask(peer, now)

    def forget_clocks(self) -> None:
        """Discard the clock offsets of all peers, because our own clock has jumped."""
        for link in self._links.values():
            link.clock_offsets_ms.clear()

    def pong(self, link: Link, pong: Ping, wall_ms: int, now: Instant) -> bool:
        """Record a PONG. Return False if it does not match an outstanding ping.

        A slow peer may answer a ping that has since been resent. In that case the round trip is measured from the
        first unanswered ping.
        """
        first, first_sent = link.unanswered
        latest = pong.nonce == link.ping_nonce
        awaited = link.ping_sent is not None or (latest and first < pong.nonce and link.acked < link.last_ping)
        if not awaited or not first <= pong.nonce <= link.ping_nonce:
            return False
        link.acked = link.last_ping if latest else first_sent
        link.answered = max(link.answered, link.acked)
        link.clock = pong.wall_ms, link.acked, now
        round_trip = now - link.acked
        self._adapt_timeout(link, round_trip, now)
        if latest:
            link.rtt = round_trip if link.rtt is None else (link.rtt * 7 + round_trip) // 8
            link.clock_offsets_ms.append(pong.wall_ms - (wall_ms - round_trip // 2_000))
            del link.clock_offsets_ms[:-CLOCK_SAMPLES]
        link.ping_sent, link.missed = None, 0
        link.alarmed = link.missed_elsewhere = False
        period = self.ping_period()
        link.next_ping = max(link.next_ping, link.last_ping + period + period // _GRACE)
        self._set_timer()
        return True

    def _adapt_timeout(self, link: Link, round_trip: int, now: Instant) -> None:
        samples, probe = self._round_trips, self._config.profile.probe
        samples.pop(link.peer, None)
        samples[link.peer] = round_trip
        if len(samples) > _SAMPLES:
            del samples[next(iter(samples))]
        size = max(len(self._links), self.wanted)
        usual = sorted(samples.values())[(len(samples) - 1) // 2] if size > self._config.probed_links else 0
        needed = usual * max(_ROUND_TRIPS, size // _LINKS_PER_TRIP)
        shrunk = self.timeout - (now - self._adapted) // _RECOVERY
        self.timeout, self._adapted = min(max(probe, needed, shrunk), _LONGEST_TIMEOUT * probe), now

    def next_deadline(self) -> Instant | None:
        """Return when the next ping or non-member timeout is due."""
        ping = self._next_ping()
        if not self._waiting:
            return ping
        patience = next(iter(self._waiting.values())).since + self.stretched(self._config.stranger_deadline)
        return patience if ping is None else min(ping, patience)

    def _set_timer(self) -> None:
        self._wake(self.next_deadline())

    def _unplan(self, link: Link) -> None:
        link.planned, link.resting = 0, False
        self._resting.pop(link.peer, None)

    def _plan(self, link: Link) -> None:
        self._numbers += 1
        link.planned = self._numbers
        heapq.heappush(self._pings, (link.next_ping, link.planned, link))

    def _next_ping(self) -> Instant | None:
        """Return when the next ping is due.

        As a side effect, closed links are removed from the ping heap, and postponed pings are rescheduled.
        """
        while self._pings:
            at, number, link = self._pings[0]
            if number != link.planned:
                heapq.heappop(self._pings)
            elif link.next_ping != at:
                heapq.heappop(self._pings)
                self._plan(link)
            else:
                return at
        return None
