"""The I/O operations that a lender asks the runtime to perform for reviews.

They notify the project's owner, check a base branch for new commits, and create a branch for an accepted change.
"""

from __future__ import annotations

import msgspec

from lending.protocol.effects.agent_io import Start


class NotifyReview(msgspec.Struct, frozen=True, kw_only=True):
    """Notify the owner that a change is awaiting review. This order has no reply."""

    type: str  # the pool's type
    review: bytes  # JSON text of `zenmesh.results.Review`, without the diff


class Based(msgspec.Struct, frozen=True):
    """The starting point of a change: the root hash of its files, and the project's repository and base branch."""

    repo: str
    branch: str  # empty: the main branch
    root: bytes


class CompareBases(msgspec.Struct, frozen=True, kw_only=True):
    """An order to find the changes whose base branch has new commits. It is answered by `BasesCompared`."""

    request: int
    changes: tuple[Based, ...]


NO_ANSWER = "?"  # used instead of a commit if git timed out


class BasesCompared(msgspec.Struct, frozen=True, kw_only=True):
    """The answer to `CompareBases`.

    `moved` maps each base branch that has new commits to its current commit, or to `NO_ANSWER` on a timeout.
    """

    request: int
    moved: dict[Based, str] = {}


class MakeBranch(msgspec.Struct, frozen=True, kw_only=True):
    """An order to create a git branch from an accepted change. It is answered by `BranchMade`.

    The order is repeated after a crash, so it is idempotent: each review gets at most one branch, even if a repeated
    order specifies a different branch name.
    """

    review: str
    repo: str  # its path
    base: bytes
    files: bytes
    branch: str  # empty: the runtime chooses
    subject: str  # the first line of the first request
    asker: str  # the name of the borrower's swarm
    task: str
    start: Start = Start()
    with_commits: bool = False  # False: the owner saw only a diff, so the branch has one commit
    inert: bool = False  # prevent commit messages from triggering actions on a forge


class BranchMade(msgspec.Struct, frozen=True, kw_only=True):
    """The answer to `MakeBranch`: the branch has been written to disk, unless `error` is set."""

    review: str
    branch: str = ""
    commit: str = ""
    error: str = ""
    start: str = ""  # the commit that the change is based on
    moved: str = ""  # the base's current commit, if it has moved
