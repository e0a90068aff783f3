"""Handles the `agents/schema` operation, which fetches a pool's schema from a lender.

The lender is asked each time, because the offer that announces a deploy may still be on its way.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from functools import partial
from typing import NamedTuple

from lending.protocol.borrower.api.replies import Refused, refusable
from lending.protocol.borrower.leases.offers import OFFERS_WITHIN, ReceivedOffers
from lending.protocol.borrower.records.task import Task
from lending.protocol.commands.task_commands import Type
from lending.protocol.common.task_events import escaped
from lending.protocol.messages.senders import Sender, guarded
from lending.protocol.messages.task_messages import Offer
from lending.protocol.schemas import Schema, SchemaAnswer, SchemaRequest, hash_schema, parse_schema
from mesh.protocol.commands import Failure, FailureKind, Outcome, ServiceOperation, Success, operation
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct, Heard
from mesh.protocol.core.names import no_member, swarm_named
from mesh.protocol.core.service import Inbound, OnCommand, Service
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId, SwarmId
from wire.time import Instant, seconds
from wire.types import MessageType
from zenmesh import results
from zenmesh.codes import Code, Coded

ANSWER_WITHIN = seconds(5)


@operation("agents/schema")
class GetSchema(ServiceOperation):
    """Get an agent type's description, and the JSON Schemas of its input and result.

    If lenders disagree, this returns your own swarm's schema, or else the one that the most lenders offer.
    """

    type: Type
    """The agent type."""
    swarm: Type | None = None
    """The name or ID of the lender to ask. If null, any connected lender that you have not blocked."""


class _Waiter(NamedTuple):
    request_id: int
    hash: bytes
    swarms: list[str]


class Schemas(Service):
    """Fetches schemas on demand."""

    def __init__(self, context: Context, direct: Direct, offers: ReceivedOffers) -> None:
        self._context = context
        self._direct = direct
        self._offers = offers
        self._waiting: dict[tuple[PeerId, str], list[_Waiter]] = {}  # by lender and agent type

    def commands(self) -> Mapping[type, OnCommand]:
        return {GetSchema: refusable(self.get)}

    def messages(self) -> Mapping[MessageType, Inbound]:
        heard = {MessageType.SCHEMA: Heard(SchemaAnswer, self._on_answer)}
        asked = {Sender.ASKED: lambda peer, answer: (peer, answer.type) in self._waiting}
        return self._direct.table(guarded(self._context, heard, asked))

    def get(self, request_id: int, request: GetSchema, now: Instant, out: Outbox, task: Task | None = None) -> None:
        """Reply with a schema. A `task` sees only the lenders that could run its subtasks. Raises Refused."""
        if task is not None and not task.subtask_depth:
            raise Refused(FailureKind.REJECTED, "only a task that may submit subtasks can read an agent's schema")
        offers = self._choose(request, task, now)
        peer, offer = next(iter(offers.items()))
        waiter = _Waiter(request_id, offer.schema or b"", sorted(set(map(self._context.name_of_peer, offers))))
        if not offer.schema:
            out.reply(request_id, _result(offer.type, waiter, Schema(offer.about)))
            return
        key = peer, offer.type
        if key not in self._waiting:
            self._direct.send(peer, MessageType.SCHEMA_REQUEST, SchemaRequest(offer.type), now, out)
            self._context.timers.set(("schema", key), now + ANSWER_WITHIN, partial(self._on_timeout, key))
        self._waiting.setdefault(key, []).append(waiter)

    def _choose(self, request: GetSchema, task: Task | None, now: Instant) -> dict[PeerId, Offer]:
        """Return the offers that share the schema to report. There is at least one. Raises Refused."""
        context, named = self._context, None
        if request.swarm is not None:
            if failure := no_member(context.chain, request.swarm):
                raise Refused(failure.kind, failure.message)
            named = swarm_named(context.chain, request.swarm)

        def allows(swarm: SwarmId | None) -> bool:
            if task is not None and (not task.admits(swarm) or self._offers.why_distrusted(swarm)):
                return False
            return not self._offers.why_distrusted(swarm) if named is None else swarm == named

        offers = {peer: one for peer, one in self._offers if one.type == request.type}
        offers = {peer: one for peer, one in offers.items() if allows(context.swarm_of(peer))}
        offers = {peer: one for peer, one in offers.items() if self._offers.trusts(context.swarm_of(peer))} or offers
        if not (known := {peer: one for peer, one in offers.items() if one.schema is not None}):
            members = (member for member in context.chain.members() if allows(member.swarm))
            is_expected = any(request.type in self._offers.remembered_types(member) for member in members)
            if offers or is_expected or any(now - link.since < OFFERS_WITHIN for link in context.links.members()):
                why = f"no agent of type {request.type} is available: its lender may be offline or still starting"
                raise Refused(FailureKind.BUSY, why, 1)
            why = f"no agent of type {request.type} is offered to this swarm: see `zenmesh agents`"
            raise Refused(FailureKind.USAGE, Coded(Code.UNKNOWN_AGENT_TYPE, why))
        counts = Counter(one.schema for one in known.values())

        def rank(peer: PeerId) -> tuple[bool, bool, int, str]:
            schema = known[peer].schema
            return context.swarm_of(peer) != context.me.swarm, not schema, -counts[schema], context.name_of_peer(peer)

        peers = sorted(known, key=rank)
        return {peer: known[peer] for peer in peers if known[peer].schema == known[peers[0]].schema}

    def _on_answer(self, peer: PeerId, answer: SchemaAnswer, now: Instant, out: Outbox) -> None:
        self._context.timers.cancel(("schema", (peer, answer.type)))
        for waiter in self._waiting.pop((peer, answer.type)):
            out.reply(waiter.request_id, self._accept(self._context.name_of_peer(peer), answer, waiter))

    def _accept(self, lender: str, answer: SchemaAnswer, waiter: _Waiter) -> Outcome:
        if hash_schema(answer.schema) != waiter.hash:
            why = f"the schema of {answer.type} at {lender} does not match its offer: the agent may have just changed"
            return Failure(kind=FailureKind.BUSY, message=why, retry_after_s=1)
        try:
            schema = parse_schema(answer.schema)
        except ValueError as error:
            return Failure(kind=FailureKind.FAILED, message=f"{lender} sent an invalid schema: {error}")
        return _result(answer.type, waiter, schema)

    def _on_timeout(self, key: tuple[PeerId, str], now: Instant, out: Outbox) -> None:
        why = f"{self._context.name_of_peer(key[0])} did not send the schema of {key[1]} in time"
        for waiter in self._waiting.pop(key):
            out.reply(waiter.request_id, Failure(kind=FailureKind.BUSY, message=why, retry_after_s=1))


def _result(type_: str, waiter: _Waiter, schema: Schema) -> Success:
    result: results.AgentSchema = {
        "type": type_,
        "swarms": waiter.swarms,
        "hash": waiter.hash.hex() or None,
        "description": escaped(schema.description),
        "input": schema.input,
        "output": schema.output,
    }
    return Success(result=result)
