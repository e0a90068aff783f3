"""Each subscriber receives a publisher's acknowledged messages once and in order, or is notified of a gap.

A gap is allowed only if the publisher has written enough later messages to exceed the documented retention, or if the
publisher's queen was replaced. There is no guarantee for swarms that are hostile or have lost a disk.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

import msgspec

from chaos.checkers.base import Checker, PerProcess
from chaos.simulator.host import Host, Running
from chaos.simulator.subscriber import Gap, Subscriber
from chaos.simulator.world import World
from mesh.protocol.commands import Operation, Success
from mesh.protocol.effects import Effect, Reply
from mesh.protocol.replication.publishing import PublishMessages

RETAINED = 1024 * 1024  # bytes, as documented
OVERHEAD = 200  # bytes per message, at most


class _Sent(NamedTuple):
    """A published message that the node has acknowledged. Sorting these tuples gives the required delivery order."""

    term: int
    serial: int
    seq: int  # its batch, or a later one
    topic: str


class Delivered(Checker):
    """Records what is published, and compares it with what each subscriber has received."""

    name = "delivered"
    judges = (Reply,)

    def __init__(self) -> None:
        self._asked: PerProcess[dict[int, tuple[str, list[int]]]] = PerProcess(dict)
        self._sizes: dict[bytes, dict[int, int]] = {}  # by swarm and serial number, whether acknowledged or not
        self._topics: dict[int, str] = {}
        self._sent: dict[bytes, list[_Sent]] = {}

    def asking(self, world: World, process: Running, request: int, operation: Operation) -> None:
        if isinstance(operation, PublishMessages):
            sizes = {value[0]: len(msgspec.json.encode(value)) for value in msgspec.json.decode(operation.values)}
            self._sizes.setdefault(process.host.home.swarm, {}).update(sizes)
            self._topics.update(dict.fromkeys(sizes, operation.topic))
            self._asked.of(process)[request] = operation.topic, list(sizes)

    def releasing(self, world: World, process: Running, effect: Effect) -> None:
        if isinstance(effect, Reply) and (asked := self._asked.of(process).pop(effect.request_id, None)):
            context = process.node.context
            if isinstance(effect.at(process.host.clocks.monotonic(world.now)), Success):
                seq = context.replica.logs[context.me.author].seq
                sent = [_Sent(context.me.term, serial, seq, asked[0]) for serial in asked[1]]
                self._sent.setdefault(context.me.swarm, []).extend(sent)

    def ended(self, world: World, core: Sequence[Host]) -> Iterator[str]:
        for swarm in self._sizes:
            hosts = [host for host in world.hosts.values() if host.home.swarm == swarm]
            if any(not host.honest or host.rotten for host in hosts):
                continue
            reachable = any(host in core and world.speaks(host) for host in hosts)
            for subscriber in (one for one in world.subscribers if one.host.honest):
                host = subscriber.host
                complete = reachable and host in core and host.process is not None and world.member(host)
                for problem in self._compare(world, hosts[0], subscriber, complete):
                    yield f"the subscriber at {host.name} {problem}"

    def _compare(self, world: World, publisher: Host, subscriber: Subscriber, complete: bool) -> Iterator[str]:
        swarm, name = publisher.home.swarm, publisher.name
        received, sent = subscriber.received.get(name, []), sorted(self._sent.get(swarm, []))
        serials = [one for one in received if not isinstance(one, Gap)]
        if len(set(serials)) < len(serials):
            yield f"received a message from {name} twice"
        if not all(one in self._sizes[swarm] and self._topics[one].startswith(subscriber.prefix) for one in serials):
            yield f"received a message that {name} did not publish on a matching topic"
        places = {one.serial: place for place, one in enumerate(sent)}
        start, gaps = 0, []
        for item in received:
            if isinstance(item, Gap):
                gaps.append(item)
            elif item in places:
                if places[item] < start:
                    yield f"received message {item} from {name} out of order"
                yield from self._explain(world, publisher, subscriber, sent[start : places[item]], gaps)
                start, gaps = places[item] + 1, []
        if complete:
            yield from self._explain(world, publisher, subscriber, sent[start:], gaps)

    def _explain(
        self, world: World, publisher: Host, subscriber: Subscriber, skipped: list[_Sent], gaps: list[Gap]
    ) -> Iterator[str]:
        """Check that the gaps reported to a subscriber account for the messages that it did not receive."""
        swarm, name, chain = publisher.home.swarm, publisher.name, world.ledger.chain
        closes = {term: chain.close_of(swarm, term) for term in chain.state.membership.everyone[swarm].terms}
        if world.scenario.backups:  # a takeover discards no acknowledged message
            closes = dict.fromkeys(closes)
        lost = [
            one
            for one in skipped
            if one.topic.startswith(subscriber.prefix) and one.seq <= (closes.get(one.term) or (one.seq,))[0]
        ]
        if Gap(None) in gaps:
            if len(closes) == 1:
                yield f"was told about a gap of unknown size, but the queen of {name} was never replaced"
        elif len(lost) > sum(gap.missed or 0 for gap in gaps):
            yield (
                f"missed {len(lost)} message(s) from {name}, starting at number {lost[0].serial}, and was not told"
                " about the gap"
            )
        elif lost:
            later = sum(size + OVERHEAD for serial, size in self._sizes[swarm].items() if serial >= lost[-1].serial)
            if later < RETAINED - 16 * 1024:  # messages are dropped in chunks of up to this size
                yield f"missed message {lost[-1].serial} from {name}, which should still be retained"
