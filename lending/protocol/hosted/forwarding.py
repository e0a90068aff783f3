"""Forwards the messages of a caller's task to the owner's task, and their receipts back.

Each request lists the caller's messages that have no receipt yet, oldest first. It omits the contents of those that
the owner has confirmed. The owner stores each under its ID as a key, so a repetition is harmless, and under a name
of its own, so a caller cannot pose as the owner. Neither side needs any record apart from the messages and their
receipts. The last report has all receipts, whatever the request listed. The methods raise StoreError.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import suppress

from lending.protocol.borrower.api.replies import Refused
from lending.protocol.borrower.api.same_input import digest_json
from lending.protocol.borrower.mailbox.records import BY_KEY, Message
from lending.protocol.borrower.mailbox.service import Mailboxes, check_message
from lending.protocol.borrower.records.task import Task
from lending.protocol.hosted.admission import Admission
from lending.protocol.hosted.messages import HostedMessage, HostedReceipt
from mesh.protocol.outbox import Outbox
from wire import cbor
from wire.ids import sha256
from wire.time import Instant
from wire.types import KIB
from zenmesh.agent_contract import FROM_CALLER, MAX_MESSAGE
from zenmesh.codes import Code

_REQUEST_BYTES = MAX_MESSAGE + KIB  # of names and values
_INVALID = "it does not have the type that the hosted agent expects"
_CALLERS_KEY = re.compile(r"caller:([0-9a-f]{32})")


class OutgoingMessages:
    """The caller's side, for one request."""

    def __init__(self, mailboxes: Mailboxes) -> None:
        self._mailboxes = mailboxes
        self._count = 0  # of the task's messages that it has read
        self._places: dict[bytes, tuple[str, int]] = {}  # of the messages without a receipt, by ID
        self._stored: set[bytes] = set()  # at the owner
        self._sending: list[bytes] = []  # in the unanswered request, or refused until that is repeated

    def is_due(self, task: Task) -> bool:
        """Return True if the owner lacks a message, and no request with messages is unanswered."""
        self._read_new(task)
        return not self._sending and any(id_ not in self._stored for id_ in self._places)

    def build(self, task: Task) -> tuple[HostedMessage, ...]:
        """Return the messages for a new request. Once the task has ended, it only asks for their receipts."""
        self._read_new(task)
        listed, room = [], _REQUEST_BYTES
        for id_, (name, position) in self._places.items():
            if id_ in self._stored or task.ended:
                listed.append(HostedMessage(id_))
                continue
            message = self._mailboxes.find(task, name, position)
            if message is None or (room := room - len(name.encode()) - len(message.value) - len(message.hints)) < 0:
                break
            listed.append(HostedMessage(id_, name, message.value, message.hints))
        self._sending = [one.id for one in listed]
        return tuple(listed)

    def confirm(self, count: int) -> bool:
        """Note that the owner has the first `count` messages of the request. Return False if it has refused one."""
        self._stored, self._sending = set(self._sending[:count]), self._sending[count:]
        return not self._sending

    def keep_receipts(self, task: Task, receipts: Sequence[HostedReceipt], now: Instant, out: Outbox) -> None:
        self._read_new(task)
        for one in receipts:
            if (place := self._places.get(one.id)) is not None:
                self._mailboxes.put_receipt(task, *place, _INVALID if one.is_invalid else "", now, out)
                del self._places[one.id]

    def correct_warning(self, task: Task, *, is_confirmed: bool) -> None:
        """Update the warning of a task that has ended without the owner's last report, or that has it now."""
        if all(one.code != Code.MESSAGES_UNRECEIVED for one in task.own_warnings):
            return
        receipts = (self._mailboxes.receipt(task, one.name, one.position) for one in self._mailboxes.read(task))
        count = sum(receipt.state != "received" for receipt in receipts)
        task.withdraw_warning(Code.MESSAGES_UNRECEIVED)
        if count:
            what = f"{count:,} message{'s' * (count != 1)}: see `zenmesh task messages {task.id[:8]}`"
            maybe = f"{task.at} may or may not have received"
            why = "the task has ended without receiving" if is_confirmed else maybe
            task.warn(Code.MESSAGES_UNRECEIVED, f"{why} {what}")

    def _read_new(self, task: Task) -> None:
        if not (task.terms.has_messages or task.reuses_key):
            return
        for message in self._mailboxes.read(task, self._count):
            if self._mailboxes.receipt(task, message.name, message.position).state == "unreceived":
                self._places[_id_of(message)] = message.name, message.position
            self._count += 1


class IncomingMessages:
    """The owner's side, for one request."""

    def __init__(self, mailboxes: Mailboxes, admission: Admission) -> None:
        self.stored = 0  # how many of the request's first messages the task has
        self._admission = admission
        self._mailboxes = mailboxes
        self._awaited: dict[str, deque[tuple[bytes, int]]] = {}  # by name: the ID and position of each message
        self._receipts: list[HostedReceipt] = []  # that the caller has not acknowledged
        self._reported = 0

    def take(self, task: Task, messages: Sequence[HostedMessage], now: Instant, out: Outbox) -> None:
        """Store a request's messages, up to the first that is refused, so that they stay in order."""
        known = self._mailboxes.places_by_key(task) if messages else {}
        with suppress(Refused):
            for one in messages:
                if (place := known.get(key := f"caller:{one.id.hex()}")) is None:
                    if not self._admission.allows_message(task, now):
                        return
                    check_message(one.name, one.value, one.hints)
                    name = FROM_CALLER + one.name
                    place = known[key] = name, self._mailboxes.put(task, name, one.value, one.hints, key, now, out)
                    self._admission.count(task, len(one.value))
                self._awaited.setdefault(place[0], deque()).append((one.id, place[1]))
                self.stored += 1

    def report(self, task: Task) -> tuple[HostedReceipt, ...]:
        """Return the receipts for the next report. Those of one name appear in order, so few must be read."""
        if task.ended or task.cleans_up:
            return tuple(self._all_receipts(task))
        for name, awaited in self._awaited.items():
            while awaited and (state := self._mailboxes.receipt(task, name, awaited[0][1]).state) != "unreceived":
                self._receipts.append(HostedReceipt(awaited.popleft()[0], state == "invalid"))
        self._reported = len(self._receipts)
        return tuple(self._receipts)

    def _all_receipts(self, task: Task) -> Iterator[HostedReceipt]:
        places = self._mailboxes.places_by_key(task) if task.terms.has_messages or task.reuses_key else {}
        for key, place in places.items():
            found, state = _CALLERS_KEY.fullmatch(key), self._mailboxes.receipt(task, *place).state
            if found and state != "unreceived":
                yield HostedReceipt(bytes.fromhex(found[1]), state == "invalid")

    def acknowledge(self) -> None:
        """Note that the caller has processed the latest report."""
        del self._receipts[: self._reported]
        self._reported = 0


def _id_of(message: Message) -> bytes:
    """A message with a key keeps its ID if it is sent again after a takeover or a restore.

    The time makes any other ID unique, even if the caller has removed a task with the same key.
    """
    if message.order.endswith(BY_KEY):
        return sha256(cbor.encode([BY_KEY, message.key, message.name, digest_json(message.value)]))[:16]
    return sha256(cbor.encode([message.order, message.sent_ms, message.key]))[:16]
