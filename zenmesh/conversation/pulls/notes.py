"""Remembers what zenmesh has pushed, so that it knows its own commits from those of others.

Like the notes of `origins.py`, these are the user's. Without its note, a branch counts as somebody else's.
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

USER_BRANCHES = "the user's branches"  # the owner of a second note about each, for her later conversations


@dataclass
class PushRecord:
    """One branch. Commits are noted before the push, so some may never have arrived."""

    source: str = ""  # the names of the remotes
    target: str = ""
    base: str = ""
    url: str = ""
    start: str = ""  # the user's branch on which the work began
    tips: list[str] = field(default_factory=list)  # each version of the work, the oldest first
    commits: list[str] = field(default_factory=list)  # all that the remote got from zenmesh
    last: str = ""  # the last of `tips` that has arrived
    fork: str = ""  # the commit of the base that the work is on
    original: str = ""  # the commit from which the last tip was made, if merged work was left out
    merged_in: str = ""  # where the base was when the forge first said that the pull request is merged
    turns: list[str] = field(default_factory=list)  # the conversation's turns at the last push


@dataclass
class PullRequestRecord:
    """What this machine knows about one pull request, across all conversations that have worked on it."""

    url: str
    heads: list[str] = field(default_factory=list)  # the commits that were checked out or published as its head
    spent: dict[str, dict[str, Any]] = field(default_factory=dict)  # the usage, cost and agents of each owner
    conversation: str = ""  # the owner that last pushed to it or was asked to fix it

    @classmethod
    def read(cls, url: str) -> PullRequestRecord:
        try:
            return msgspec.json.decode(_file_of(url).read_bytes(), type=cls)
        except (OSError, msgspec.DecodeError):
            return cls(url)

    def save(self) -> None:
        origins.write_note(_file_of(self.url), msgspec.json.encode(self))


class PushRecords:
    """The branches of one conversation, plan or review in one repository. The one that was saved last comes last."""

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
