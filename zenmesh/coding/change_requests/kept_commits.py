"""Select which of the agent's commits to keep on an accepted change's branch, so that nothing unreviewed gets in.

The files in each commit must pass the `CommitFilter`. Commit messages are preserved, but any line that git would
parse as a trailer or a patch is quoted.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from zenmesh.common.manifest import KIB, ManifestError, shown
from zenmesh.files.borrower.admission import unsafe
from zenmesh.files.git.building import CommitFilter
from zenmesh.files.git.commit_writer import plain_message, why_git_refuses
from zenmesh.files.git.commits import BASE, GitData, Work
from zenmesh.files.git.inert import quoted
from zenmesh.files.git.line_endings import normalized
from zenmesh.files.trees.blobs import Blob, Edit
from zenmesh.files.trees.errors import Tell

MAX_KEPT = 100  # more commits than this cannot reasonably be reviewed
MAX_MESSAGES = 256 * KIB  # characters of all their messages

Files = Mapping[bytes, Blob | None]


@dataclass(frozen=True, slots=True)
class KeptCommit:
    """One of the agent's commits. `edits` are relative to its first parent."""

    id: str
    parents: tuple[str, ...]  # BASE, or commits before it
    message: str
    edits: dict[bytes, Edit]


def kept_commits(
    data: GitData, edits: Mapping[bytes, Edit], sent: Callable[[bytes], Blob | None], tell: Tell, strict: bool = False
) -> list[KeptCommit]:
    """Return the agent's commits that produce the proposed `edits`, with parents before their children.

    The `sent` callback returns the original version of a file that is not in `edits`. Raises DirectoryError.
    """

    def final(path: bytes) -> Blob | None:
        return edits[path].result if path in edits else sent(path)

    gate = CommitFilter(lambda path: edits[path].base, final, strict=strict)
    try:
        commits = _commits(data, edits, final, gate)
    except ManifestError as error:
        tell(f"the agent's commits are squashed into a single commit, and their messages are dropped: {error}")
        return []
    gate.tell(tell)
    return commits


def _commits(
    data: GitData, edits: Mapping[bytes, Edit], final: Callable[[bytes], Blob | None], gate: CommitFilter
) -> list[KeptCommit]:
    """Return the agent's commits, after passing their changes through the filter `gate`. Raises ManifestError."""
    work = data.work() or Work()
    if work.problem:
        raise ManifestError(shown(work.problem.encode(errors="replace")))
    line = work.leading_to(work.commit_of(work.head))
    if len(line) > MAX_KEPT or sum(len(commit.message) for commit in line) > MAX_MESSAGES:
        raise ManifestError("there are too many commits, or their messages are too long")
    kept, dropped, names = list[KeptCommit](), gate.dropped, {BASE: BASE}
    files: dict[str, Files] = {BASE: {path: edit.base for path, edit in edits.items()}}
    for commit in line:
        if commit.id in names or not names.keys() >= set(commit.parents):
            raise ManifestError("they are not based on the task's starting commit")
        parents = tuple(dict.fromkeys(names[parent] for parent in commit.parents)) or (BASE,)
        before, changes = files[parents[0]], dict[bytes, Edit]()
        dropped.update(name.encode("latin-1") for name, _ in commit.submodules)
        for path, blob in ((one.path, data.blob(one)) for one in commit.changes):
            if path in edits and not (unsafe(path, blob) or why_git_refuses(path, blob)):
                changes[path] = Edit(before[path], before[path], blob)
            else:
                dropped.add(path)
        passed = gate.passed({path: one.result for path, one in (changes | normalized(changes, final)).items()})
        changes = {path: Edit(old, old, blob) for path, blob in passed.items() if blob != (old := before[path])}
        if (commit.changes or commit.submodules) and not changes and len(parents) == 1:
            names[commit.id] = parents[0]
            continue
        names[commit.id], files[commit.id] = (
            commit.id,
            {**before, **{path: one.result for path, one in changes.items()}},
        )
        kept.append(KeptCommit(commit.id, parents, quoted(plain_message(commit.message.encode("latin-1"))), changes))
    return kept
