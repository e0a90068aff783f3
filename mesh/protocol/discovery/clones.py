"""Detects two nodes running with the same keys, for example after a machine was cloned.

A member keeps one link per peer ID, so the two nodes keep replacing each other's link. Each time a node starts, it
generates a new boot nonce for its HELLO. An earlier nonce can therefore reappear only if a second process is running.
A member that sees this logs a warning and sends CLONED, so that both nodes warn too. mDNS can also reveal a clone.

These signs are not proof, so a suspected clone causes only a warning and, if the keys belong to a voter, a failed
readiness check. CLONED does not stop a node from writing, because any member could then use it to silence another.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from mesh.protocol.core.context import Context
from mesh.protocol.core.notices import HelloHeard
from mesh.protocol.core.service import Inbound, OnNotice, Service
from mesh.protocol.events import CloneHeard
from mesh.protocol.messages import Cloned
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from mesh.protocol.trace import TraceKind
from wire.ids import PeerId
from wire.time import SECOND, Instant, seconds
from wire.types import Channel, MessageType
from zenmesh import results
from zenmesh.codes import Code, Coded

LASTS = seconds(180)  # the warning clears this long after the last sighting
CLONE_ADVICE = (
    "stop the copy before both nodes write, or the swarm will lose its vote. To join that machine as a separate"
    " swarm, run `zenmesh up --home NEW_DIRECTORY --swarm NEW_NAME --join -` on it with a ticket from `zenmesh"
    " invite`"
)
OTHER_CLONE_ADVICE = "run `zenmesh status` on those machines for the next steps"  # in a fleet


def fleet_clone_advice(home: str) -> str:
    """Return instructions for fixing a fleet machine whose home directory was copied from another machine.

    The operator creates a new home, and the machine then rejoins with the fleet secret.
    """
    home = home or "HOME"
    new, old = shlex.quote(home), shlex.quote(f"{home}.copied")
    keep_settings = f"sed '/^swarm *=/d' {old}/config.toml > {new}/config.toml"  # the name belongs to the original
    return (
        "leave the original machine as it is. If this machine is a copy, stop its node, run"
        f" `mv {new} {old} && mkdir -m 700 {new} && {keep_settings}`, and repeat its `zenmesh up --secret-file`"
        " command. The new home has new keys and keeps the settings in config.toml. Create machine images before the"
        " first `zenmesh up`"
    )


_BOOTS = 8  # remembered for each peer
_MAX_ADDRESS = 255
_MULTIADDR = re.compile(r"/[A-Za-z0-9/.:_-]+")  # keeps other members from injecting text into the warning


@dataclass(frozen=True, slots=True)
class _Sign:
    """The most recent evidence that two running nodes are using the same peer ID."""

    at: Instant
    swarm: str
    detail: str

    @property
    def finding(self) -> str:
        return (
            f"two nodes are running with the keys of {self.swarm}, so one is using a copy of the other's home"
            f" ({self.detail})"
        )


class Clones(Service):
    """Compares the boot nonces of each member's links, and warns of clones."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._boots: dict[
            PeerId, dict[bytes, str]
        ] = {}  # the first address of each recent boot nonce, the newest last
        self._signs: dict[PeerId, _Sign] = {}

    def messages(self) -> Mapping[MessageType, Inbound]:
        return {MessageType.CLONED: Inbound(Cloned, self._on_cloned)}

    def notices(self) -> Mapping[type, OnNotice]:
        return {HelloHeard: self._on_hello, CloneHeard: self._heard}

    def _on_hello(self, heard: HelloHeard, now: Instant, out: Outbox) -> None:
        link = heard.link
        if link.hello is None or link.swarm is None:  # a block in the same step ended its membership
            return
        boots, nonce = self._boots.setdefault(link.peer, {}), link.hello.boot_nonce
        if nonce in boots and nonce != list(boots)[-1]:
            addresses = tuple(dict.fromkeys((boots[nonce], list(boots.values())[-1])))
            detail = f"they connect from {' and '.join(addresses)}"
            self._note(link.peer, _Sign(now, self._context.name_of(link.swarm), detail), out)
            out.send(link.peer, Channel.MESH, MessageType.CLONED, Cloned(addresses))
        boots[nonce] = boots.pop(nonce, link.address[:_MAX_ADDRESS])
        if len(boots) > _BOOTS:
            del boots[next(iter(boots))]

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        """Forget nodes that are no longer members."""
        for peer in [peer for peer in self._boots if self._context.swarm_of(peer) is None]:
            del self._boots[peer]
            self._signs.pop(peer, None)

    def finding_about(self, peer: PeerId, now: Instant) -> str:
        """Describe the recent evidence that two nodes are using this peer ID. Return "" if there is none."""
        sign = self._signs.get(peer)
        return sign.finding if sign is not None and sign in self._recent(now) else ""

    def status(self, now: Instant) -> Mapping[str, object]:
        return {"clones": [results.Clone(swarm=sign.swarm, reason=sign.finding) for sign in self._recent(now)]}

    def warnings(self, now: Instant) -> Iterator[str]:
        for sign in self._recent(now):
            yield Coded(
                Code.HOME_CLONED, f"{sign.finding}, last seen {(now - sign.at) // SECOND} s ago: {self._advice(sign)}"
            )

    def _on_cloned(self, link: Link, body: Cloned, now: Instant, out: Outbox) -> None:
        assert link.swarm is not None, "only members may send CLONED"
        me, witness = self._context.me, self._context.name_of(link.swarm)
        addresses = " and ".join(filter(_MULTIADDR.fullmatch, body.addresses)) or "unknown addresses"
        self._note(me.peer, _Sign(now, me.name, f"{witness} saw them at {addresses}"), out)

    def _heard(self, heard: CloneHeard, now: Instant, out: Outbox) -> None:
        me = self._context.me
        self._note(me.peer, _Sign(now, me.name, f"mDNS found the other node at {heard.address}"), out)

    def _note(self, peer: PeerId, sign: _Sign, out: Outbox) -> None:
        """Record evidence of a clone. It is logged only if there is no other recent evidence for the same peer."""
        if self._signs.get(peer) not in self._recent(sign.at):
            out.trace(TraceKind.CLONED, swarm=sign.swarm, reason=f"{sign.finding}: {self._advice(sign)}")
        self._signs[peer] = sign

    def _advice(self, sign: _Sign) -> str:
        config, is_own = self._context.config, sign.swarm == self._context.me.name
        if config.secret is None:
            return CLONE_ADVICE
        return fleet_clone_advice(config.home) if is_own else OTHER_CLONE_ADVICE

    def _recent(self, now: Instant) -> list[_Sign]:
        return [sign for sign in self._signs.values() if now < sign.at + LASTS]
