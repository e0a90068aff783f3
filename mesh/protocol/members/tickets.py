"""Lists and revokes the tickets that this node has issued.

The list contains no secrets and is not replicated. `mesh.protocol.core.revocations` propagates revocations.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from functools import partial

from msgspec import Struct

from consensus.tickets import PREFIX, Grant, parse_ticket, peek_grant
from mesh.protocol.commands import Failure, ListTickets, Outcome, RevokeTicket, Success, not_now
from mesh.protocol.core.context import Context
from mesh.protocol.core.revocations import has_revoked, revocation
from mesh.protocol.core.service import OnCommand, Service, reply_immediately
from mesh.protocol.effects import RecordKind
from mesh.protocol.messages import Bytes16, Natural
from mesh.protocol.outbox import Outbox
from mesh.protocol.replication.signing import Signing
from mesh.protocol.replication.writer import Write, Writer
from wire import cbor
from wire.errors import UsageError
from wire.ids import SwarmId
from wire.time import Instant
from zenmesh import results
from zenmesh.codes import Code, Coded

MAX_LISTED = 1024  # beyond this, the ticket that expires first is unlisted; it can still be revoked by its text
_NOT_REVOKED = "cannot revoke the ticket"


class Issued(Struct, frozen=True, array_like=True):
    """The body of a TICKET record."""

    id: Bytes16
    term: Natural
    made_ms: Natural
    expires_ms: Natural
    no_vote: bool


class Tickets(Service):
    """Answers `ticket/list` and `ticket/revoke`."""

    name = "tickets"
    only_kind = RecordKind.TICKET

    def __init__(self, context: Context, signing: Signing, writer: Writer) -> None:
        self._context = context
        self._signing = signing
        self._writer = writer
        self._issued: dict[bytes, Issued] = {}  # the oldest first

    def commands(self) -> Mapping[type, OnCommand]:
        return {ListTickets: reply_immediately(self._list), RevokeTicket: self._revoke}

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.TICKET:
            self._keep(cbor.decode_as(body, Issued))
        return kind is RecordKind.TICKET

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [(RecordKind.TICKET, cbor.encode_struct(one)) for one in self._issued.values()]

    def warnings(self, now: Instant) -> Iterator[str]:
        for one in self._valid(now):
            if self._is_used(one.id) and self._is_revoked(one.id):
                yield (
                    Coded(
                        Code.REVOKED_TICKET_USED,
                        f"the revoked ticket {one.id.hex()[:8]} was accepted by a voter that had not received the"
                        " revocation: check `zenmesh members` for an unexpected member and expel it",
                    )
                )

    def add(self, issued: Issued, out: Outbox) -> None:
        """Record a newly issued ticket."""
        self._keep(issued)
        out.persist(RecordKind.TICKET, cbor.encode_struct(issued))

    def _keep(self, issued: Issued) -> None:
        self._issued = {id_: one for id_, one in self._issued.items() if one.expires_ms > issued.made_ms}
        if len(self._issued) >= MAX_LISTED:
            del self._issued[min(self._issued.values(), key=lambda one: one.expires_ms).id]
        self._issued[issued.id] = issued

    def _valid(self, now: Instant) -> list[Issued]:
        """Return the tickets that have neither expired nor been invalidated by a new term."""
        context = self._context
        member, time_ms = context.chain.member(context.me.swarm), context.chain_ms(now)
        if member is None:
            return []
        return [one for one in self._issued.values() if one.term == member.term and one.expires_ms > time_ms]

    def _is_used(self, ticket_id: bytes) -> bool:
        return ticket_id in self._context.chain.state.membership.consumed

    def _is_revoked(self, ticket_id: bytes) -> bool:
        return has_revoked(self._context, self._context.me.swarm, ticket_id)

    def _list(self, command: ListTickets, now: Instant, out: Outbox) -> Outcome:
        rows: list[results.UnusedTicket] = [
            {"id": one.id.hex(), "made_ms": one.made_ms, "expires_ms": one.expires_ms, "no_vote": one.no_vote}
            for one in self._valid(now)
            if not self._is_used(one.id) and not self._is_revoked(one.id)
        ]
        return Success(result=results.UnusedTickets(tickets=rows))

    def _revoke(self, request_id: int, command: RevokeTicket, now: Instant, out: Outbox) -> None:
        if reason := self._signing.read_only_reason(now):
            out.reply(request_id, not_now(_NOT_REVOKED, reason))
            return
        try:
            ticket_id = self._find(command.ticket, now)
        except UsageError as error:
            out.reply(request_id, Failure.usage(f"{_NOT_REVOKED}: {error}"))
            return
        if self._is_used(ticket_id):
            why = (
                "it has already been used. Run `zenmesh members` to see whom you invited, and `zenmesh federation"
                " expel` to remove a member"
            )
            out.reply(request_id, Failure.rejected(f"{_NOT_REVOKED}: {why}"))
            return
        on_written = partial(self._revoked, ticket_id)
        self._writer.submit(
            Write(op=revocation(ticket_id), request_id=request_id, replicated=False, on_written=on_written), out
        )

    def _find(self, text: str, now: Instant) -> bytes:
        """Return the ID of a ticket that this swarm issued. `text` is either the full ticket or a prefix of its ID.

        Raises UsageError unless `text` identifies exactly one such ticket.
        """
        if text.startswith(PREFIX):
            return self._own(peek_grant(parse_ticket(text).grant))
        found = [one.id for one in self._valid(now) if text and one.id.hex().startswith(text)]
        if not found:
            raise UsageError(
                f"no valid ticket from this node has an ID starting with {text[:32]!r}: see `zenmesh ticket list`"
            )
        if len(found) > 1:
            raise UsageError(f"the ID prefix {text!r} matches {len(found)} tickets: specify a longer prefix")
        return found[0]

    def _own(self, grant: Grant) -> bytes:
        context = self._context
        if grant.federation != context.federation:
            raise UsageError("this ticket is for another federation")
        if grant.inviter != context.me.swarm:
            raise UsageError(f"only its issuer, {context.name_of(SwarmId(grant.inviter))}, can revoke it")
        return grant.ticket_id

    def _revoked(self, ticket_id: bytes) -> dict[str, object]:
        """Build the result of revoking a ticket. It lists the offline voters, which could still accept the ticket."""
        context = self._context
        voters = [member for member in context.chain.members() if member.weight and member.swarm != context.me.swarm]
        offline = [member.name for member in voters if context.links.of_swarm(member.swarm) is None]
        return {"id": ticket_id.hex(), "offline": sorted(offline), "older": []}
