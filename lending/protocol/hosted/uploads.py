"""Fetches the files of callers' requests before they become tasks, so that an accepted request is complete.

A request gets no answer while its files are arriving. Its caller keeps repeating it, so nothing here is stored.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import partial

from lending.protocol.effects.chunk_io import INVALID
from lending.protocol.hosted.messages import Refusal, Status
from lending.protocol.transfers.files import Files
from lending.protocol.transfers.service import NOT_OFFERED
from mesh.protocol.core.context import Context
from mesh.protocol.core.fleet_borrower import FLEET_PEER
from mesh.protocol.core.timers import Call
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId
from wire.time import Instant, seconds
from zenmesh.codes import Code, Coded

MAX_FETCHES = 4  # concurrent, from one node
MAX_WAITING = 256  # requests of one node
KEEP = seconds(30)  # after the files have arrived, for the repetition of their requests


class Arriving(Exception):
    """The request's files have not arrived yet."""


@dataclass(slots=True, eq=False)
class _Upload:
    root: bytes
    limit: int
    waiting: dict[bytes, Call] = field(default_factory=dict)  # by request ID
    is_started: bool = False
    size: int | None = None  # set when the transfer has ended
    error: str = ""


class Uploads:
    """The transfers of each calling node, in the order of their first requests."""

    def __init__(self, context: Context, files: Files) -> None:
        self._context = context
        self._files = files
        self._uploads: dict[PeerId, dict[bytes, _Upload]] = {}
        files.keep_found("uploads", lambda now: [root for uploads in self._uploads.values() for root in uploads])

    def take(
        self, peer: PeerId, request: bytes, root: bytes, limit: int, ready: Call, now: Instant, out: Outbox
    ) -> int:
        """Return the size of a request's files, once they are on disk. Raises Refusal.

        Until then, raise Arriving, and call `ready` when the request should be repeated.
        """
        node = (peer == FLEET_PEER and self._context.fleet_host) or peer  # a new leader starts a new transfer
        uploads = self._uploads.setdefault(node, {})
        upload = uploads.get(root)
        if upload is not None and upload.size is not None:
            has_waited = upload.waiting.pop(request, None) is not None
            if not upload.waiting:
                self._forget(node, upload, now, out)
            if upload.error:
                raise _refusal(upload.error if has_waited else "")
            if upload.size > limit:  # a request for another pool has started the transfer
                raise _refusal(f"{INVALID}its size exceeds the limit of {limit >> 20:,} MiB")
            return upload.size
        is_new = upload is None or request not in upload.waiting
        if is_new and sum(len(one.waiting) for one in uploads.values()) >= MAX_WAITING:
            raise Refusal(Status.BUSY, "it is still receiving the files of this swarm's other requests")
        uploads.setdefault(root, _Upload(root, limit)).waiting[request] = ready
        self._start_next(node, now, out)
        raise Arriving

    def _start_next(self, node: PeerId, now: Instant, out: Outbox) -> None:
        # An upload keeps its turn until its requests are repeated, so a caller cannot pile up files without tasks.
        for upload in list(self._uploads[node].values())[:MAX_FETCHES]:
            if not upload.is_started:
                upload.is_started = True
                self._files.fetch(upload.root, node, partial(self._on_fetched, node, upload), now, out, upload.limit)

    def _on_fetched(self, node: PeerId, upload: _Upload, error: str, now: Instant, out: Outbox) -> None:
        upload.size, upload.error = self._files.size(upload.root), error
        self._context.timers.set(("upload", upload), now + KEEP, partial(self._forget, node, upload))
        for ready in list(upload.waiting.values()):
            ready(now, out)

    def _forget(self, node: PeerId, upload: _Upload, now: Instant, out: Outbox) -> None:
        self._context.timers.cancel(("upload", upload))
        del self._uploads[node][upload.root]
        self._start_next(node, now, out)


def _refusal(error: str) -> Refusal:
    if error.startswith(INVALID) or error.endswith(NOT_OFFERED):
        why = f"the owner cannot accept the task's directory: {error.removeprefix(INVALID)}"
        return Refusal(Status.REJECTED, Coded(Code.REJECTED, why))
    return Refusal(Status.BUSY, "it has failed to receive the task's files")  # the error may name the owner's paths
