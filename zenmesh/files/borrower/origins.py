"""Record the source directory and ignore rules of a task's files, so that later commands need only the task ID.

These records are stored per user under `$XDG_STATE_HOME`, because the node may run as another user and never sees
local paths.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from hashlib import sha256
from pathlib import Path

import msgspec

from zenmesh.common.structs import prepare
from zenmesh.common.user_state import KEPT_S as KEPT_S
from zenmesh.common.user_state import name_of as name_of
from zenmesh.common.user_state import remove_old as remove_old
from zenmesh.common.user_state import state_directory as state_directory
from zenmesh.common.user_state import write_note as write_note
from zenmesh.files.git.rules import Rules


@dataclass
class Origin:
    """The directory from which a set of files was sent, and the ignore rules that applied."""

    directory: str
    exclude: list[str] = field(default_factory=list)
    applied: list[str] = field(default_factory=list)  # the roots of the results that were applied there
    rules: Rules | None = None  # earlier versions recorded only `exclude`
    branch: str | None = None  # the branch that was checked out
    unapplied: dict[str, list[str]] = field(default_factory=dict)  # the paths not yet applied, by result
    # Files that conflicted with the user's commits, and of which the agent kept its own version.
    kept: list[str] = field(default_factory=list)

    def applied_among(self, result: bytes, paths: Iterable[bytes]) -> set[bytes]:
        """Return the subset of `paths` to which `result` has been applied, even if the user later reverted the
        changes.
        """
        rest = map(os.fsencode, self.unapplied.get(result.hex(), ()))
        return set(paths).difference(rest) if result.hex() in self.applied else set()


def recall(root: bytes) -> Origin | None:
    """Return the recorded origin of the sent files with the hash `root`, or None if this user has no record."""
    try:
        return msgspec.convert(json.loads(_place(root).read_bytes()), Origin)
    except (OSError, ValueError, msgspec.ValidationError):
        return None


def remember(root: bytes, origin: Origin) -> None:
    """Record the origin of `root`.

    Write errors are ignored: later commands then require the user to specify the directory.
    """
    write_note(_place(root), json.dumps(asdict(origin)).encode())


def copy(root: bytes, other: bytes) -> None:
    """Copy the origin record from the root hash `root` to the root hash `other`, which has the same files."""
    if (origin := recall(root)) is not None:
        remember(other, replace(recall(other) or origin, branch=origin.branch))


def keep_rules(later: bytes, earlier: bytes) -> None:
    """Add the ignore rules recorded for the turn `later` to the rules recorded for the turn `earlier`.

    This preserves newer exclusions when a conversation is rewound to the earlier turn.
    """
    if (new := recall(later)) and new.rules and (origin := recall(earlier)):
        rules = (origin.rules or Rules(tuple(origin.exclude))).joined(new.rules)
        remember(earlier, replace(origin, exclude=list(rules.exclude), rules=rules))


def add_excludes(root: bytes, patterns: Iterable[str]) -> None:
    """Add exclude patterns to the recorded rules of files that were already sent."""
    if (origin := recall(root)) and origin.rules:
        rules = origin.rules.joined(Rules(tuple(patterns)))
        remember(root, replace(origin, exclude=list(rules.exclude), rules=rules))


def note_applied(sent: bytes, result: bytes, place: Path, *, applied: bool, rest: Iterable[bytes] = ()) -> None:
    """Record whether `result` is currently applied in the directory `place`.

    For a partial apply, `rest` lists the paths that were not applied. This does nothing if `place` is not the
    directory from which the task's files (`sent`) were sent.
    """
    if (origin := recall(sent)) is not None and origin.directory == str(place):
        origin.applied = [one for one in origin.applied if one != result.hex()] + [result.hex()] * applied
        origin.unapplied[result.hex()] = sorted(map(os.fsdecode, rest))
        remember(sent, origin)


def note_undone(sent: bytes, result: bytes, place: Path, paths: Iterable[bytes]) -> None:
    """Record that the changes from `result` were undone for the given paths."""
    if (origin := recall(sent)) is not None and result.hex() in origin.applied:
        rest = {*map(os.fsencode, origin.unapplied.get(result.hex(), ())), *paths}
        note_applied(sent, result, place, applied=True, rest=rest)


def note_on_branch(result: bytes) -> None:
    """Record that the task result with the hash `result` was saved to a git branch."""
    write_note(_on_branch(result), b"")


def was_taken(origin: Origin, result: bytes) -> bool:
    """Return True if `result` is recorded as fully applied or saved to a branch, regardless of the current files."""
    is_applied = result.hex() in origin.applied and not origin.unapplied.get(result.hex())
    return is_applied or os.path.exists(_on_branch(result))


def note_branch(task: str, sent: bytes) -> None:
    """Record the git branch that was checked out when a new task was sent.

    The branch is stored under the task ID rather than the hash of the sent files, because two branches with identical
    files have the same hash.
    """
    origin, file = recall(sent), _branch(task)
    if origin is not None and origin.branch is not None and not os.path.exists(file):
        write_note(file, os.fsencode(origin.branch))


def move_to_branch(task: str, name: str) -> None:
    """Record that a task's conversation belongs to another branch from now on."""
    write_note(_branch(task), os.fsencode(name))


def branch_of(task: str, sent: bytes) -> str | None:
    """Return the branch from which a task was sent: "" for a detached HEAD, or None if unknown."""
    with suppress(OSError):
        return os.fsdecode(_branch(task).read_bytes())
    return None if (origin := recall(sent)) is None else origin.branch


def note_plan_file(task: str, file: Path) -> None:
    """Record the path of the plan file that defines `task` as one of its steps."""
    write_note(_of_task("plans", task), os.fsencode(file))


def plan_file_of(task: str) -> Path | None:
    """Return the path of the plan file that defines `task`, or None unless this user ran the plan."""
    with suppress(OSError):
        return Path(os.fsdecode(_of_task("plans", task).read_bytes()))
    return None


def left_out(top: Path) -> list[bytes]:
    """Return the untracked files and directories that a repository's ignore rules excluded in earlier scans."""
    try:
        return _left_out(top).read_bytes().split(b"\0")
    except OSError:
        return []


def note_left_out(top: Path, paths: Iterable[bytes]) -> None:
    """Record the paths that a repository's rules exclude, replacing the earlier list."""
    write_note(_left_out(top), b"\0".join(sorted(paths)))


def digest_of(rules: Rules) -> bytes:
    """Return a hash of the ignore rules, as stored in `Root.rules`.

    The `withheld` field is left out, because each scan recomputes it.
    """
    lasting = {name: value for name, value in asdict(rules).items() if name != "withheld"}
    return sha256(json.dumps(lasting).encode()).digest()[:16]


def _left_out(top: Path) -> Path:
    return state_directory() / "left-out" / name_of(top).hex()


def _branch(task: str) -> Path:
    return _of_task("branches", task)


def _on_branch(result: bytes) -> Path:
    return state_directory() / "on-branch" / result.hex()[:2] / result.hex()


def _of_task(kind: str, task: str) -> Path:
    name = sha256(task.encode()).hexdigest()[:32]
    return state_directory() / kind / name[:2] / name


def _place(root: bytes) -> Path:
    return state_directory() / "sent" / root.hex()[:2] / root.hex()


prepare(Origin)
