"""A lender's orders to its runtime for reviews: notify the owner, and make a branch."""

from __future__ import annotations

import msgspec


class NotifyReview(msgspec.Struct, frozen=True, kw_only=True):
    """Tell the owner that a change waits for review. This order has no answer."""

    type: str  # of its pool
    review: bytes  # JSON text of `zenmesh.results.Review`, without the diff


class MakeBranch(msgspec.Struct, frozen=True, kw_only=True):
    """Make a new branch of an accepted change. Ends with `BranchMade`.

    The order is repeated after a crash. A review that has a branch gets no second one, whatever `branch` says.
    """

    review: str
    repo: str  # its path
    base: bytes
    files: bytes
    branch: str  # empty: the runtime chooses
    subject: str  # the first line of the first request
    asker: str  # the name of the borrower's swarm
    task: str


class BranchMade(msgspec.Struct, frozen=True, kw_only=True):
    """The branch is written to disk, unless `error` is set."""

    review: str
    branch: str = ""
    commit: str = ""
    error: str = ""
