"""Tracks the swarms that this node's owner has blocked, and any swarms that they invite after being blocked.

A blocked swarm could evade the block by inviting a new swarm that it controls. The chain records who invited a
member, but not when. Each block therefore stores the list of members at the time of blocking. Those members remain
trusted, as do the swarms that they invite. If this swarm joins another federation, the list is replaced with that
federation's members.

A block applies to all nodes of this swarm, so its record is replicated to the queen's backups. A block is normally
lifted by removing it from the configuration. A block inherited from an earlier queen is not in the local
configuration, and is lifted with `lent/unblock` instead.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from msgspec import Struct

from lending.protocol.lender.notices import Reconfigured
from lending.protocol.lender.roster import Roster
from mesh.protocol.commands import Outcome, ServiceOperation, Success, operation
from mesh.protocol.core.context import Context
from mesh.protocol.core.fleet_borrower import FLEET_NAME, FLEET_SWARM
from mesh.protocol.core.names import swarm_named
from mesh.protocol.core.service import OnCommand, Service, reply_immediately
from mesh.protocol.effects import RecordKind
from mesh.protocol.messages import Bytes16
from mesh.protocol.outbox import Outbox
from wire import cbor
from wire.ids import SwarmId
from wire.time import Instant
from zenmesh import results


class Blocked(Struct, frozen=True, array_like=True):
    """The body of a BLOCKED record."""

    name: str  # as in the configuration: a name or an ID
    members: tuple[Bytes16, ...] = ()  # the members when the block began; empty if it is lifted
    node: str = ""  # the node whose configuration defined it
    federation: bytes = b""  # the federation of `members`


@operation("lent/unblock")
class Unblock(ServiceOperation):
    """Lift a block that this node inherited from an earlier queen. The node's own blocks are set in config.toml."""

    swarm: str
    """The name of the swarm to unblock."""


class Blocks(Service):
    """Tracks the configuration's `blocked` list, and keeps the blocks inherited from earlier queens."""

    name = "blocked"

    def __init__(self, context: Context, roster: Roster) -> None:
        self._context = context
        self._roster = roster
        self._begun: dict[str, Blocked] = {}

    def commands(self) -> Mapping[type, OnCommand]:
        return {Unblock: reply_immediately(self._unblock)}

    def status(self, now: Instant) -> Mapping[str, object]:
        others = (member for member in self._context.chain.members() if self.why_distrusted(member.swarm))
        return {"blocked": sorted(member.name for member in others)}

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.BLOCKED:
            self._keep(cbor.decode_as(body, Blocked))
        return kind is RecordKind.BLOCKED

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [(RecordKind.BLOCKED, cbor.encode_struct(block)) for block in self._begun.values()]

    def begin(self, now: Instant, out: Outbox) -> None:
        self.update(out)

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        self.update(out)

    def update(self, out: Outbox) -> None:
        """Persist the changes to the list of blocked swarms since the last call.

        The record of a blocked swarm includes the federation's member list, which is unknown while this node is still
        joining. New blocks are therefore persisted only once the node has been admitted.
        """
        context, kept = self._context, self._names()
        for name in [name for name in self._begun if name not in kept]:
            self._write(Blocked(name), out)
        for name in kept:
            block = self._begun.get(name)
            if block is not None and block.federation == context.federation:
                members = block.members
            elif context.admitted():
                members = tuple(member.swarm for member in context.chain.members())
            else:
                continue
            node = context.me.peer if block is None or name in self._roster.blocked else block.node
            current = Blocked(name, members, node, context.federation)
            if current != block:
                self._write(current, out)

    def _unblock(self, asked: Unblock, now: Instant, out: Outbox) -> Outcome:
        swarm = swarm_named(self._context.chain, asked.swarm)
        lifted = [name for name in self._inherited() if name == asked.swarm or self._means(name, swarm)]
        for name in lifted:
            self._write(Blocked(name), out)
        out.notify(Reconfigured())
        return Success(result=results.Unblocked(lifted=bool(lifted)))

    def _inherited(self) -> list[str]:
        return [block.name for block in self._begun.values() if block.node != self._context.me.peer]

    def _names(self) -> list[str]:
        return [*self._roster.blocked, *self._inherited()]

    def is_blocked(self, swarm: SwarmId | None) -> bool:
        return any(self._means(name, swarm) for name in self._names())

    def why_distrusted(self, swarm: SwarmId | None) -> str:
        """Return why this node distrusts a swarm, or an empty string if it does not.

        A swarm is distrusted if it is blocked, or if it joined through a blocked swarm. Such a swarm is excluded
        wherever "any member" would otherwise be allowed. The fleet is distrusted while any member is, because that
        member could evade the block by submitting a shared task.
        """
        if swarm == FLEET_SWARM:
            return self._why_fleet_distrusted()
        everyone = self._context.chain.state.membership.everyone
        if swarm is None or not (self._roster.blocked or self._begun) or swarm not in everyone:
            return ""
        if self.is_blocked(swarm):
            return f"{everyone[swarm].name} is blocked"
        for block in self._begun.values():
            guest, passed = everyone[swarm], set(block.members)
            while guest.swarm not in passed and guest.inviter is not None and guest.inviter in everyone:
                passed.add(guest.swarm)  # two swarms that rejoined may have invited each other
                guest = everyone[guest.inviter]
                if self._means(block.name, guest.swarm):
                    return f"{everyone[swarm].name} joined through the blocked swarm {guest.name}"
        return ""

    def _why_fleet_distrusted(self) -> str:
        if not (self._roster.blocked or self._begun):
            return ""
        if self.is_blocked(FLEET_SWARM):
            return f"{FLEET_NAME} is blocked"
        why = next(filter(None, map(self.why_distrusted, self._context.others())), "")
        return why and f"{FLEET_NAME} may have tasks from a distrusted member ({why})"

    def _means(self, name: str, swarm: SwarmId | None) -> bool:
        """Return True if `name`, a name or ID from the list of blocked swarms, refers to `swarm`.

        A name matches every swarm that has that name, so a swarm cannot evade a block by leaving and rejoining under
        a new ID. This node's own swarm never matches.
        """
        if swarm is None or swarm == self._context.me.swarm:
            return False
        member = self._context.chain.state.membership.everyone.get(swarm)
        return (member is not None and member.name == name) or swarm_named(self._context.chain, name) == swarm

    def _write(self, block: Blocked, out: Outbox) -> None:
        self._keep(block)
        out.persist(RecordKind.BLOCKED, cbor.encode_struct(block))

    def _keep(self, block: Blocked) -> None:
        if block.members:
            self._begun[block.name] = block
        else:
            self._begun.pop(block.name, None)
