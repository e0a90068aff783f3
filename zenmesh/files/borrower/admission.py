"""Filter an agent's changes before they reach the user's files.

An agent may modify only files that were sent to it, and may create only paths that exist neither on disk nor in git.
`patch.py` applies the filter to a result's files, and `branch_files.py` to the files of each intermediate commit.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

from zenmesh.common.manifest import Kind, stays_inside
from zenmesh.files.borrower.conversation import Conversation
from zenmesh.files.borrower.working_tree import working_tree
from zenmesh.files.git import git
from zenmesh.files.git.ignore_text import is_misnamed
from zenmesh.files.git.rules import Refusal, matcher, under
from zenmesh.files.trees.blobs import Blob
from zenmesh.files.trees.errors import Conflict
from zenmesh.files.trees.paths import (
    ESCAPING_SYMLINK,
    IGNORE_FILE,
    STAGING,
    file_name,
    in_git,
    is_git_head,
    parents,
    plain_target,
)

NOT_SENT = "was not sent, and you have your own file at that path"
IN_INDEX = "was not sent, and your repository already tracks that path"
DECIDES = "controls which files you send, so agents may not change it"
TAKEN_BY_INCLUDE = (Refusal.IGNORED, Refusal.HELD)
ANY = ("*",)  # an `include` that matches every ignored file


class ChangeFilter:
    """Decides which of an agent's changes are allowed, based on the files that the agent received.

    New files that match a pattern in `include` are accepted even if the user's ignore rules exclude them. Methods
    raise DirectoryError or OSError.
    """

    def __init__(self, conversation: Conversation, include: Sequence[str] = ()) -> None:
        self._conversation = conversation
        self._included = matcher(include)

    def refusals(self, changes: Mapping[bytes, Blob | None]) -> dict[bytes, str]:
        """Return the paths whose changes must be rejected, each with a sentence fragment that gives the reason.

        `changes` maps each path within the sent directory to its new version, or to None for a deletion. If both the
        agent and the user have created the same file, and no ignore rule excludes it, the change is not rejected
        here. The merge reports it as a conflict instead.
        """
        sent, survey = self._conversation.sent, self._conversation.survey
        refused = dict.fromkeys(under([STAGING.encode()], changes), "is a name reserved by zenmesh")
        refused |= {path: why for path, new in changes.items() if (why := unsafe(sent.prefix + path, new))}
        refused |= dict.fromkeys(self._rule_paths(changes).intersection(changes), DECIDES)
        paths = [path for path in changes if path not in refused]
        # Without the user's disk, no rule can reject a sent file, and rebuilding the rules would read the whole tree.
        asked = paths if survey else [path for path in paths if sent.base(path) is None]
        private = self._conversation.rules.refused(asked) if asked else {}
        own = self._own_files({path: changes[path] for path in private})
        for path, why in private.items():
            if sent.base(path) is not None:  # it was sent, but has since become private
                why = why if path in own else ""
            elif why is not Refusal.EXCLUDED and path in own:
                why = NOT_SENT
            elif why is Refusal.WITHHELD or (why is not Refusal.EXCLUDED and self._included(path)):
                why = ""
            if why:
                refused[path] = why
        if survey is not None and survey.checkout is not None:
            new = [path for path in paths if changes[path] is not None and sent.base(path) is None]
            in_index = self._in_index(new, survey.place, survey.known)
            refused |= dict.fromkeys(in_index - _staged_alike(in_index, changes, survey.place), IN_INDEX)
            refused |= dict.fromkeys(_in_git_directory(paths, survey.place), "is inside a .git directory")
        return refused

    def _rule_paths(self, changes: Iterable[bytes]) -> set[bytes]:
        """Return the paths of the `.zenmeshignore` files, and of any symlinks that point to those files.

        If the user's directory is not available, only the parent directories of the changed paths are searched.
        Finding every ignore file would require reading the whole stored tree.
        """
        sent, survey, name = self._conversation.sent, self._conversation.survey, os.fsencode(IGNORE_FILE)
        files = {name, *(parent + b"/" + name for path in changes for parent in parents(path))}
        found = {path for file in files if sent.base(file) for path in sent.links_from(file)}
        return found if survey is None else found | survey.rule_paths()

    def _own_files(self, changes: Mapping[bytes, Blob | None]) -> set[bytes]:
        """Return the paths in `changes` where the user's file on disk has contents that the agent has never seen."""
        sent, survey, own = self._conversation.sent, self._conversation.survey, set[bytes]()
        if survey is not None:
            with working_tree(survey.place) as tree:
                for path, new in changes.items():
                    try:
                        if tree.get(path) not in (None, new, sent.base(path)):
                            own.add(path)
                    except (Conflict, PermissionError):
                        own.add(path)
        return own

    def _in_index(self, new: list[bytes], place: Path, known: git.ListedPaths) -> set[bytes]:
        """Return the paths in `new` that collide with a path that is in git's index but not on disk.

        Tracked paths can be missing in a sparse checkout, for example.
        """
        if not new:
            return set()
        above, fresh = {parent for path in new for parent in parents(path)}, set(new)
        clashing = (known.tracked & (fresh | above)).union(under(fresh, known.tracked))
        sent = self._conversation.sent
        absent = {path for path in clashing if not sent.base(path) and not os.path.lexists(place / os.fsdecode(path))}
        absent.update(path.rstrip(b"/") for path in known.foreign)
        return fresh.intersection(parent for path in absent for parent in parents(path)).union(under(absent, new))


def unsafe(path: bytes, new: Blob | None) -> str:
    """Return the reason why a change would be unsafe in any repository, or "" if it is safe.

    `path` is relative to the repository root.
    """
    if in_git(path):
        return "is inside a .git directory"
    name, is_link = file_name(path), new is not None and new.kind is Kind.LINK
    if name == IGNORE_FILE:
        return DECIDES
    if new is not None and (is_misnamed(name) or IGNORE_FILE in map(file_name, parents(path))):
        return f"would be mistaken for an invalid {IGNORE_FILE}"
    if new is not None and name == "head" and is_git_head(path, [b"refs/"] if is_link else new.pieces()):
        return "would make git treat its directory as a .git directory"
    if new is not None and is_link:
        if not stays_inside(path, plain_target(new.read())):
            return ESCAPING_SYMLINK
        if in_git(new.read()):
            return "is a symlink into a .git directory"
    return ""


def _staged_alike(paths: set[bytes], changes: Mapping[bytes, Blob | None], place: Path) -> set[bytes]:
    """Return the paths whose staged contents are identical to the agent's new version.

    This happens if the user applied the changes, ran `git add`, and then undid the apply.
    """
    rows = git.names(git.run(place, "ls-files", "-z", "-v", "--stage").stdout) if paths else []
    staged = (row.partition(b"\t") for row in rows if row.startswith(b"H "))  # skip sparse entries
    return {path for facts, _, path in staged if path in paths and facts.split()[2] == git.id_of(changes[path])}


def _in_git_directory(paths: list[bytes], place: Path) -> list[bytes]:
    """Return the paths that are inside the repository's git directory.

    That directory need not be called `.git`, because `git init --separate-git-dir` accepts any name.
    """
    inside = os.fsencode(os.path.relpath(git.directory_of(place), place)).lower() + b"/"
    return [path for path in paths if path.lower().startswith(inside)]
