"""Performs the I/O that the node requests for reviews (`lending.protocol.effects.review_io`), and notifies the owner.

The git code is imported on first use, because it uses extra memory and most nodes have no reviews.
"""

from __future__ import annotations

import math
import os
import re
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

import msgspec
import trio
from msgspec.structs import astuple

from bootstrap.daemon.notifier import Notifier
from lending.common.threads import in_thread
from lending.protocol.effects.agent_io import Pool
from lending.protocol.effects.notify_io import Notify, notification
from lending.protocol.effects.review_io import (
    NO_ANSWER,
    Based,
    BasesCompared,
    BranchMade,
    CompareBases,
    MakeBranch,
    NotifyReview,
)
from lending.storage.chunks import ChunkStore
from mesh.runtime.loop import Worker
from mesh.runtime.reporting import LOGGER
from wire.errors import ZenmeshError
from zenmesh.common.own_files import FilesChanged
from zenmesh.files.git.commits import GitData
from zenmesh.files.trees.errors import as_directory_error

BRANCHING = 4  # branches created concurrently, so that a large change does not block others
COMPARE_S = 5.0  # timeout for comparing all bases of one request


class ReviewWorker:
    """Creates review branches and sends notifications.

    The `pools` callback returns the current pools, and the `notify` callback returns the node's notify command.
    """

    def __init__(
        self,
        home: Path,
        pools: Callable[[], Sequence[Pool]],
        chunks: ChunkStore,
        report: Callable[[msgspec.Struct], None],
        notify: Callable[[], Sequence[str]] = tuple,
    ) -> None:
        self._pools, self._chunks, self._report = pools, chunks, report
        self._notify, self._notifier = notify, Notifier(home)
        self._accept, self._accepted = trio.open_memory_channel[MakeBranch](math.inf)  # the node limits orders
        self._compare, self._comparisons = trio.open_memory_channel[CompareBases](math.inf)
        self._branching = trio.CapacityLimiter(BRANCHING)
        self._asking: defaultdict[str, trio.CapacityLimiter] = defaultdict(lambda: trio.CapacityLimiter(1))

    @property
    def workers(self) -> Mapping[type[msgspec.Struct], Worker]:
        """The handler for each type of order. Handlers only queue the order, and never block."""
        return {
            MakeBranch: self._accept.send_nowait,
            NotifyReview: self._notify_review,
            Notify: lambda order: self._notifier.send(order, self._notify()),
            CompareBases: self._compare.send_nowait,
        }

    def warnings(self) -> list[str]:
        return self._notifier.warnings()

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._notifier.run)
            nursery.start_soon(self._run_comparisons)
            async for order in self._accepted:
                nursery.start_soon(self._make_branch, order)

    async def _make_branch(self, order: MakeBranch) -> None:
        async with self._branching:
            try:
                made = await in_thread(make_branch, order, self._chunks)
            except FilesChanged as error:
                made = BranchMade(review=order.review, error=str(error))
            self._report(made)

    async def _run_comparisons(self) -> None:
        async with trio.open_nursery() as nursery:
            async for order in self._comparisons:
                nursery.start_soon(self._compare_bases, order)

    async def _compare_bases(self, order: CompareBases) -> None:
        """Check whether the base branch of each change has new commits, and report the result to the node.

        If git hangs, for example on a network drive, at most one thread per repository is blocked.
        """
        moved = dict.fromkeys(order.changes, NO_ANSWER)

        async def ask(one: Based) -> None:
            work, limiter = partial(moved_base, one, self._chunks), self._asking[one.repo]
            with suppress(FilesChanged):
                moved[one] = await trio.to_thread.run_sync(work, abandon_on_cancel=True, limiter=limiter)  # type: ignore[call-arg]

        with trio.move_on_after(COMPARE_S):
            async with trio.open_nursery() as nursery:
                for one in order.changes:
                    nursery.start_soon(ask, one)
        self._report(BasesCompared(request=order.request, moved={one: tip for one, tip in moved.items() if tip}))

    def _notify_review(self, order: NotifyReview) -> None:
        """Run the notify command of the review's pool. If the pool has none, run the node's notify command."""
        review = msgspec.json.decode(order.review)
        title = f"a change from {review['swarm']} is waiting for your review"
        notice = notification("review", title, f"To view it, run: zenmesh review show {review['id'][:8]}", review)
        if own := next((pool.notify for pool in self._pools() if pool.type == order.type), ()):
            self._notifier.send(notice, own, f"agents of type {order.type}: the notify command")
        else:
            self._notifier.send(notice, self._notify())


def make_branch(order: MakeBranch, chunks: ChunkStore) -> BranchMade:
    """Create the branch for an accepted change, or return the existing one. This call blocks."""
    from zenmesh.coding.change_requests.own_repository import OwnRepository
    from zenmesh.coding.change_requests.proposal import Proposal
    from zenmesh.coding.change_requests.starting import AcceptedChange, merged
    from zenmesh.coding.handover.masking import Secrets

    name = order.branch or f"zenmesh/{re.sub(r'[^a-z0-9_-]', '-', order.asker)}-{order.review[:8]}"
    try:
        proposal = Proposal(
            order.base, order.files, chunks, LOGGER.debug, with_commits=order.with_commits, strict=order.inert
        )
        top = Path(os.path.expanduser(order.repo))
        if order.start.builds_on and not (repository := OwnRepository(top)).commit_of(proposal.commit):
            # `git gc` removed the merge commit that the agent started from, since no branch referenced it.
            merged(repository, order.start.tip, [AcceptedChange(*astuple(one)) for one in order.start.builds_on])
        (secrets := Secrets()).add_seen(order.subject)
        name, commit = proposal.make_branch(
            top,
            name,
            request=order.subject,
            asker=order.asker,
            review=order.review,
            inert=order.inert,
            mask=secrets.mask,
        )
    except (OSError, ZenmeshError) as error:
        return BranchMade(review=order.review, error=str(error))
    moved = moved_base(Based(order.repo, order.start.branch, order.base), chunks)
    return BranchMade(review=order.review, branch=name, commit=commit, start=proposal.commit, moved=moved)


def moved_base(change: Based, chunks: ChunkStore) -> str:
    """Return the new tip of a change's base branch, or "" if it has not moved or git fails. This call blocks."""
    from zenmesh.coding.change_requests.own_repository import OwnRepository
    from zenmesh.coding.change_requests.starting import has_moved

    with suppress(OSError, ZenmeshError), as_directory_error():
        repository = OwnRepository(Path(os.path.expanduser(change.repo)))
        tip = repository.tip(change.branch or repository.default_branch())
        if (sent := GitData(change.root, chunks).sent()) and has_moved(repository, tip, sent.head):
            return tip
    return ""
