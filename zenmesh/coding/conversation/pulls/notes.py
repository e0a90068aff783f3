"""Records what zenmesh has pushed, so that it can tell its own commits from other people's.

The records are stored in the user's state directory. A branch without a record is assumed to belong to somebody else.
"""

from __future__ import annotations

import os
from dataclasses import dataclass, field
from hashlib import sha256
from pathlib import Path
from typing import Any

import msgspec

from zenmesh.common.structs import prepare
from zenmesh.files.borrower import origins
from zenmesh.files.git import git

USER_BRANCHES = "the user's branches"  # the owner of records that later conversations can find; this string is stored


@dataclass
class PushRecord:
    """A record of the pushes to one branch.

    Commits are recorded before they are pushed, so some may never have reached the remote.
    """

    source: str = ""  # the names of the remotes
    target: str = ""
    base: str = ""
    url: str = ""
    start: str = ""  # the user's branch on which the work began
    tips: list[str] = field(default_factory=list)  # each version of the work, the oldest first
    commits: list[str] = field(default_factory=list)  # every commit that zenmesh pushed
    last: str = ""  # the last of `tips` that reached the remote
    fork: str = ""  # the base commit that the work builds on
    original: str = ""  # the commit from which the last tip was made, if merged work was left out
    merged_in: str = ""  # the base's commit when the forge first reported the merge
    turns: list[str] = field(default_factory=list)  # the conversation's turns at the last push


@dataclass
class PullRequestRecord:
    """The locally stored information about one pull request, shared by all conversations that have worked on it."""

    url: str
    heads: list[str] = field(default_factory=list)  # the commits that were checked out or published as its head
    spent: dict[str, dict[str, Any]] = field(default_factory=dict)  # the usage, cost and agents of each owner
    conversation: str = ""  # the owner that last pushed to it or was asked to fix it
    fix_turn: str = ""  # the last turn that was asked to fix it

    @classmethod
    def read(cls, url: str) -> PullRequestRecord:
        try:
            return msgspec.json.decode(_file_of(url).read_bytes(), type=cls)
        except (OSError, msgspec.DecodeError):
            return cls(url)

    def save(self) -> None:
        origins.write_note(_file_of(self.url), msgspec.json.encode(self))


class PushRecords:
    """The push records of one conversation, plan or review in one repository.

    The records are keyed by branch name. The most recently saved record comes last.
    """

    def __init__(self, top: Path, owner: str) -> None:
        name = sha256(os.fsencode(git.directory_of(top) / owner)).hexdigest()[:32]
        self._file = origins.state_directory() / "pushed" / name

    def read(self) -> dict[str, PushRecord]:
        try:
            return msgspec.json.decode(self._file.read_bytes(), type=dict[str, PushRecord])
        except (OSError, msgspec.DecodeError):
            return {}

    def save(self, branch: str, pushed: PushRecord) -> None:
        others = {name: one for name, one in self.read().items() if name != branch}
        origins.write_note(self._file, msgspec.json.encode(others | {branch: pushed}))


def _file_of(url: str) -> Path:
    return origins.state_directory() / "pull-requests" / sha256(url.encode()).hexdigest()[:32]


prepare(PushRecord)
prepare(PullRequestRecord)
