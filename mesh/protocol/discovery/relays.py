"""Manages the relays that a node uses: the configured ones, and those learnt from members.

A node sends each member a RELAYS message listing the relays that currently accept the node. So only working relays
spread, and only over encrypted links between members. A new relay never replaces a working one. A learnt relay is
forgotten when the same relay works with a new token or key, or when it has been unusable for a day although this node
is connected to members. Until then, `status` shows why it is failing.

A node also stops using a learnt relay that its own swarm, or a majority of the voters, has dropped. One member cannot
drop a relay for everyone, because that member could then cut the connections that the other members need in order to
expel it.

The node sends its relays a copy of its chain, so that they can identify members
(`mesh.protocol.peers.relay_admission`). A relay is not a member and has no link. The runtime maintains the
connections (`mesh.runtime.relay_client`), and the dialer can route through each connected relay.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import partial

from consensus.membership import Member
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import Inbound, OnNotice, Service
from mesh.protocol.effects import Instruct, RecordKind
from mesh.protocol.messages import RelayList
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from mesh.protocol.peers.relay_address import MAX_RELAYS, RelayAddress, parse_relays
from mesh.protocol.peers.relay_credentials import Credentials
from mesh.protocol.peers.relay_io import RelaysChanged, RelaysConfigured, RelayState, UseRelays, by_relay
from wire import cbor
from wire.ids import PeerId
from wire.time import Instant, seconds
from wire.types import Channel, MessageType
from zenmesh import results
from zenmesh.codes import Code, Coded

FORGET_AFTER = seconds(24 * 3600)
NEWS_PAUSE = seconds(1)  # between two updates from members' relay lists: each costs a disk write and a dial
DROPPED = "dropped-relays"  # the collection in a swarm's log, keyed by relay peer ID
REVIEW_PAUSE = seconds(10)  # interval between checks of which relays members have dropped
GRACE = seconds(2)  # time for a block or a drop to propagate through a relay before it closes the links involved


def relay_list(relays: Iterable[RelayAddress]) -> RelayList:
    """Build the body of a RELAYS message or record."""
    return RelayList(tuple(relay.text for relay in relays)[:MAX_RELAYS])


def _replaces(working: RelayAddress, other: RelayState) -> bool:
    """Return True if `working` is the same relay as `other`, with a new token or key."""
    if working.peer == other.relay.peer:
        return other.code == Code.RELAY_TOKEN_REFUSED
    return working.address == other.relay.address


def _timer(relay: RelayAddress) -> tuple[str, str, str]:
    return "relay", relay.peer, relay.address


class Relays(Service):
    """Keeps the list of relays, and shares it with members."""

    name = "relays"
    only_kind = RecordKind.RELAYS

    def __init__(self, context: Context) -> None:
        self._context = context
        self._configured = parse_relays(context.config.relays)
        self._learnt: list[RelayAddress] = []  # the one that worked last comes first
        self._news: dict[str, list[RelayAddress]] = {}  # new relay lists, by the peer that sent them
        self._used: tuple[RelayAddress, ...] = ()
        self._epoch: int | None = None  # the epoch of the chain that the runtime presents to the relays
        self._states: tuple[RelayState, ...] = ()
        self._next_news: Instant = context.started

    def messages(self) -> Mapping[MessageType, Inbound]:
        return {MessageType.RELAYS: Inbound(RelayList, self._on_list)}

    def notices(self) -> Mapping[type, OnNotice]:
        return {RelaysChanged: self._changed, RelaysConfigured: self._reconfigured}

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.RELAYS:
            self._learnt = parse_relays(cbor.decode_as(body, RelayList).addresses)
        return kind is RecordKind.RELAYS

    def records(self) -> list[tuple[RecordKind, bytes]]:
        return [(RecordKind.RELAYS, cbor.encode_struct(relay_list(self._learnt)))] if self._learnt else []

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        self._use(now, out)
        if self._used and self._epoch != self._context.chain.epoch:
            self._context.timers.set("relay review", now + GRACE, self._review)

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        self._tell(link, out)

    def status(self, now: Instant) -> Mapping[str, object]:
        rows: list[results.RelayStatus] = [
            {**state.row(), "dropped_by": self._names(state.relay.peer)} for state in by_relay(self._states)
        ]
        return {"relays": rows}

    def warnings(self, now: Instant) -> list[str]:
        own = {relay.peer for relay in self._configured}
        down = [state for state in by_relay(self._states) if state.error]
        return [
            Coded(Code.RELAY_DOWN, f"the relay {state.relay.name} cannot be used: {state.error}")
            for state in down
            if state.relay.peer in own or not self.connected()
        ]

    def connected(self) -> list[RelayAddress]:
        """Return the relays that currently accept this node."""
        return [state.relay for state in self._states if state.connected]

    def known(self) -> list[RelayAddress]:
        """Return the configured and learnt relays."""
        return list(dict.fromkeys([*self._configured, *self._learnt]))

    def drop(self, relay: RelayAddress, now: Instant) -> dict[str, object]:
        """Schedule a disconnect from `relay`, because this swarm has decided to stop using it.

        Return the result for the `relays/drop` command.
        """
        self._configured = [one for one in self._configured if one.peer != relay.peer]
        self._context.timers.set("relay review", now + GRACE, self._review)
        progress = {"dropped_by": self._names(relay.peer), "missing": self._missing(relay.peer)}
        return {"name": relay.name, "peer_id": relay.peer, **progress}

    def for_ticket(self, ends_s: int) -> list[RelayAddress]:
        """Return the relays to include in a ticket, connected ones first.

        Relays that are down are included too, because they may have recovered by the time the ticket is used.
        """
        usable = tuple(state for state in self._states if state.code != Code.RELAY_TOKEN_REFUSED)
        own = {state.relay.peer for state in usable if not state.relay.guest}  # prefer these: guest tokens expire
        best = tuple(state for state in usable if not state.relay.guest or state.relay.peer not in own)
        return [state.relay.for_guest(ends_s) for state in by_relay(best)]

    def _reconfigured(self, notice: RelaysConfigured, now: Instant, out: Outbox) -> None:
        self._configured = parse_relays(notice.texts)
        self._use(now, out)

    def _changed(self, event: RelaysChanged, now: Instant, out: Outbox) -> None:
        context, before = self._context, self._shared()
        # Inherited from the joiner.
        inherited = [] if self._states else [state.relay for state in event.states if state.relay.guest]
        self._states = event.states
        old = (state for state in by_relay(event.states) if not state.connected or state.runs_previous_release)
        context.old_relays = tuple(state.relay.name for state in old)
        working = self.connected()
        context.dialer.know_relays({relay.peer: relay.name for relay in working}, now, out)
        replaced = [state.relay for state in event.states if any(_replaces(one, state) for one in working)]
        others = [relay for relay in (*self._learnt, *inherited) if relay not in replaced]
        self._keep([*(relay for relay in working if relay not in self._configured), *others], now, out)
        for state in event.states:
            timer = _timer(state.relay)
            if state.connected or state.relay not in self._learnt:
                context.timers.cancel(timer)
            elif context.timers.when(timer) is None:
                context.timers.set(timer, now + FORGET_AFTER, partial(self._forget, state.relay))
        if set(self._shared()) - set(before):
            for link in context.links.members():
                self._tell(link, out)

    def _forget(self, relay: RelayAddress, now: Instant, out: Outbox) -> None:
        if self._context.links.established:
            self._keep([one for one in self._learnt if one != relay], now, out)
        else:  # the fault may be this node's: it has no link at all
            self._context.timers.set(_timer(relay), now + FORGET_AFTER, partial(self._forget, relay))

    def _shared(self) -> list[RelayAddress]:
        return [relay for relay in self.connected() if not relay.guest]

    def _tell(self, link: Link, out: Outbox) -> None:
        if shared := self._shared():
            payload = link.declarations.sent[MessageType.RELAYS] = cbor.encode_struct(relay_list(shared))
            out.send(link.peer, Channel.MESH, MessageType.RELAYS, payload)

    def _on_list(self, link: Link, announced: RelayList, now: Instant, out: Outbox) -> None:
        self._news[link.peer] = parse_relays(announced.addresses)
        self._context.timers.set("relay news", max(now, self._next_news), self._take_news)

    def _take_news(self, now: Instant, out: Outbox) -> None:
        """Add the relays that other members have reported to the list of learnt relays.

        If the list is full, the oldest unreachable relays are evicted to make room. The first half of the list is
        never evicted, because an unreachable relay may recover soon.
        """
        known, announced = self.known(), dict.fromkeys(relay for relays in self._news.values() for relay in relays)
        news = [relay for relay in announced if relay not in known and not self._dropped(relay.peer)]
        self._news, self._next_news = {}, now + NEWS_PAUSE
        working = sum(relay in self.connected() for relay in self._learnt)
        kept = self._learnt[: max(working, MAX_RELAYS // 2, MAX_RELAYS - len(news))]
        self._keep([*kept, *news], now, out)

    def _keep(self, relays: list[RelayAddress], now: Instant, out: Outbox) -> None:
        """Replace the list of learnt relays with `relays`, and persist it.

        An entry with a guest token is omitted if the same relay has already accepted this node's member token.
        """
        admitted = {relay.peer for relay in self._shared()}
        wanted = [relay for relay in dict.fromkeys(relays) if not self._dropped(relay.peer)]
        learnt = [relay for relay in wanted if not (relay.guest and relay.peer in admitted)]
        if learnt[:MAX_RELAYS] != self._learnt:
            self._learnt = learnt[:MAX_RELAYS]
            out.persist(RecordKind.RELAYS, cbor.encode_struct(relay_list(self._learnt)))
        self._use(now, out)

    def _use(self, now: Instant, out: Outbox) -> None:
        """Send the relay list to the runtime if it has changed.

        Relays that are also members are omitted, because a relay connection cannot serve as a member link.
        """
        context = self._context
        used = tuple(one for one in self.known() if one.peer != context.me.peer and not context.swarm_of(one.peer))
        if set(used) != set(self._used):
            self._used = used
            self._instruct(out)
        if used and context.timers.when("relay review") is None:
            context.timers.set("relay review", now + REVIEW_PAUSE, self._review)

    def _instruct(self, out: Outbox) -> None:
        me, chain = self._context.me, self._context.chain
        self._epoch = chain.epoch
        credentials = Credentials.of_member(me.peer, chain, me.certificate) if self._used else Credentials()
        out.add(Instruct(order=UseRelays(relays=self._used, credentials=credentials)))

    def _review(self, now: Instant, out: Outbox) -> None:
        """Disconnect from dropped relays, and send the current membership to the remaining relays."""
        self._keep(self._learnt, now, out)
        if self._used and self._epoch != self._context.chain.epoch:
            self._instruct(out)

    # drops

    def _droppers(self, relay: PeerId) -> list[Member]:
        context = self._context
        return [one for one in context.chain.members() if context.replica.get(one.swarm, DROPPED, relay)]

    def _names(self, relay: PeerId) -> list[str]:
        return sorted(member.name for member in self._droppers(relay))

    def _missing(self, relay: PeerId) -> int:
        """Count how many more voters must drop `relay` to reach a majority."""
        votes = sum(1 for member in self._droppers(relay) if member.certified_weight)
        return max(0, self._context.chain.state.membership.electorate // 2 + 1 - votes)

    def _dropped(self, relay: PeerId) -> bool:
        own = self._context.replica.get(self._context.me.swarm, DROPPED, relay)
        return own is not None or not self._missing(relay)
