"""Defines which nodes may send each message about leases and tasks.

The connection authenticates the sender, and this table authorises it. A service registers its messages through
`guarded`, so no handler sees a message from an unauthorised sender. A refused message is not treated as a fault: it
may just be late.

A queen also inherits whatever its swarm's earlier queens borrowed. For messages about inherited work, the handler
receives the earlier queen as the sender, because leases and runs stay recorded under that node. A replaced queen is
no longer accepted as a borrower.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from enum import StrEnum
from typing import Any

from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Handle, Heard
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId
from wire.time import Instant
from wire.types import MessageType


class Sender(StrEnum):
    """The role that a message's sender must have in the request, lease, run or move that the message refers to."""

    MEMBER = "any member, on its own behalf"
    BORROWER = "any member except a replaced queen, on its own behalf"
    ASKED = "the node that received the request"
    LEASE_LENDER = "the lender of the lease"
    LEASE_BORROWER = "the borrower of the lease"
    RUN_LENDER = "a node that the run was assigned to"
    RUN_BORROWER = "the borrower of the run"
    PERMITTED = "a node that is allowed by the borrower's permit"
    REVIEW_LENDER = "the lender that holds the review"
    REVIEW_BORROWER = "the borrower that requested the change"
    EACH_PART = "each part is checked as the message that it stands for"
    SOURCE = "the source of the move"
    DESTINATION = "the destination of the move"


SENDERS: Mapping[MessageType, Sender] = {
    MessageType.AGENT_OFFERS: Sender.MEMBER,
    MessageType.LEASE_REQUEST: Sender.BORROWER,
    MessageType.LEASE_GRANT: Sender.ASKED,
    MessageType.LEASE_REFUSAL: Sender.ASKED,
    MessageType.LEASE_RENEW: Sender.LEASE_BORROWER,
    MessageType.LEASE_STATE: Sender.LEASE_LENDER,
    MessageType.LEASE_RELEASE: Sender.LEASE_BORROWER,
    MessageType.BOOKING_REQUEST: Sender.MEMBER,
    MessageType.BOOKING_ANSWER: Sender.ASKED,
    MessageType.BOOKINGS: Sender.MEMBER,
    MessageType.BOOKING_RELEASE: Sender.MEMBER,
    MessageType.STANDBY_REQUEST: Sender.BORROWER,
    MessageType.SCHEMA_REQUEST: Sender.MEMBER,
    MessageType.SCHEMA: Sender.ASKED,
    MessageType.TASK: Sender.LEASE_BORROWER,
    MessageType.TASK_PROGRESS: Sender.RUN_LENDER,
    MessageType.TASK_RESULT: Sender.RUN_LENDER,
    MessageType.TASK_ACK: Sender.RUN_BORROWER,
    MessageType.TASK_CANCEL: Sender.RUN_BORROWER,
    MessageType.TASK_STEER: Sender.RUN_BORROWER,
    MessageType.EFFECT: Sender.RUN_LENDER,
    MessageType.EFFECT_ANSWER: Sender.RUN_BORROWER,
    MessageType.TASK_OUTPUT: Sender.RUN_LENDER,
    MessageType.OUTPUT_ACK: Sender.RUN_BORROWER,
    MessageType.STREAM_PARTS: Sender.EACH_PART,
    MessageType.STREAM_ACKS: Sender.EACH_PART,
    MessageType.TASK_CALL: Sender.RUN_LENDER,
    MessageType.CALL_ANSWER: Sender.RUN_BORROWER,
    MessageType.STEP: Sender.RUN_LENDER,
    MessageType.STEP_PART: Sender.RUN_LENDER,
    MessageType.STEP_ANSWER: Sender.RUN_BORROWER,
    MessageType.HOSTED_REQUEST: Sender.BORROWER,
    MessageType.HOSTED_REPORT: Sender.MEMBER,
    MessageType.TASK_MOVED: Sender.PERMITTED,
    MessageType.REVIEW_DECISION: Sender.REVIEW_LENDER,
    MessageType.REVIEW_ACK: Sender.REVIEW_BORROWER,
    MessageType.REQUEST_REPORT: Sender.REVIEW_LENDER,
    MessageType.REQUEST_ACK: Sender.REVIEW_BORROWER,
    MessageType.REQUEST_CANCEL: Sender.REVIEW_BORROWER,
    MessageType.DELETE_COPIES: Sender.MEMBER,
    MessageType.COPIES_DELETED: Sender.ASKED,
    MessageType.MOVE_OFFERS: Sender.MEMBER,
    MessageType.MOVE_REQUEST: Sender.PERMITTED,
    MessageType.MOVE_ANSWER: Sender.DESTINATION,
    MessageType.MOVE_COPY: Sender.SOURCE,
    MessageType.MOVE_COPIED: Sender.DESTINATION,
    MessageType.MOVE_HANDOFF: Sender.SOURCE,
    MessageType.MOVE_ACTIVE: Sender.DESTINATION,
    MessageType.MOVE_ABORT: Sender.SOURCE,
}

_BORROWERS = Sender.BORROWER, Sender.LEASE_BORROWER, Sender.RUN_BORROWER, Sender.REVIEW_BORROWER

IsSender = Callable[[PeerId, Any], bool]  # receives the peer and the message body


def guarded(
    context: Context,
    heard: Mapping[MessageType, Heard],
    parties: Mapping[Sender, IsSender],
    otherwise: Mapping[MessageType, Handle] | None = None,
) -> dict[MessageType, Heard]:
    """Wrap each message handler so that it runs only if the sender is authorized.

    `parties` maps each sender role to a function that checks whether a peer has that role. `otherwise` provides
    fallback handlers for messages that fail the check. A fallback is needed if an honest sender would keep resending
    the message until it gets a reply.
    """

    def guard(kind: MessageType, handle: Handle) -> Handle:
        if SENDERS[kind] is Sender.MEMBER:
            return handle
        is_sender = (lambda peer, body: True) if SENDERS[kind] is Sender.BORROWER else parties[SENDERS[kind]]
        turn_away, borrows = (otherwise or {}).get(kind), SENDERS[kind] in _BORROWERS

        def checked(peer: PeerId, body: Any, now: Instant, out: Outbox) -> None:
            nodes = context.speaks_for(peer) if borrows else (peer,)
            for node in nodes:
                if is_sender(node, body):
                    handle(node, body, now, out)
                    return
            context.counters["work_messages_refused"] += 1
            if nodes and turn_away is not None:
                turn_away(peer, body, now, out)

        return checked

    return {kind: Heard(row.body, guard(kind, row.handle)) for kind, row in heard.items()}
