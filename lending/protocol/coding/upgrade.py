"""The conversions of reviews and change requests, for the step at startup (`lending/protocol/upgrade.py`)."""

from __future__ import annotations

from contextlib import suppress

from msgspec.structs import replace

from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.coding.borrower.sent_requests import MAX_REQUESTS, SentRequest, SentRequests
from lending.protocol.coding.lender.project.requests import ReceivedRequest
from lending.protocol.coding.lender.project.review import Review
from lending.protocol.coding.lender.project.reviews import Reviews
from lending.protocol.effects.archive_io import Search
from lending.protocol.messages.fixed_texts import is_about_check
from lending.protocol.upgrade import read_records, write_record
from mesh.protocol.effects import RecordKind
from mesh.protocol.outbox import Outbox
from wire.errors import StoreError

SEARCHED_TASKS = 500  # the newest ones


def complete_reviews(reviews: Reviews, out: Outbox) -> None:
    """Separate the warning about the check from a review's notes, and create the request that 0.7 did not store."""
    for review in read_records(reviews, Review):
        change, draft = review.change, review.draft
        if not change.unchecked and (unchecked := next(filter(is_about_check, change.notes), "")):
            notes = tuple(note for note in change.notes if note != unchecked)
            change = replace(change, notes=notes, unchecked=unchecked)
            write_record(reviews, RecordKind.REVIEW, replace(review, change=change), out)
        if (review.is_pending or review.is_owed) and draft.requests and not reviews.requests.get(*draft.key):
            new = ReceivedRequest(borrower=draft.borrower, id=draft.conversation, type=draft.type, task=draft.task)
            reviews.requests.write(replace(new, usage=draft.usage, updated_ms=review.since_ms), out)


def adopt_sent_requests(sent: SentRequests, store: TaskStore, out: Outbox) -> None:
    """Create records for the requests that 0.7 stored only as tasks. An unreadable archive postpones this."""
    with suppress(StoreError):
        turns = [task for task in store.search(Search(), SEARCHED_TASKS) if task.change.is_request]
        known = {request.id for request in read_records(sent, SentRequest)}
        still_open = {turn.change.request_id for turn in turns if turn.is_open}
        for turn in reversed(turns):
            if (id_ := turn.change.request_id) not in known and len(known) < MAX_REQUESTS:
                known.add(id_)
                request = replace(sent.record_of(turn), used=id_ not in still_open)
                write_record(sent, RecordKind.SENT_REQUEST, request, out)
