"""Compute the files for a conversation's next turn: the agent's work so far, plus the user's later edits.

If the last turn was applied, the working tree already contains both. If not, the agent's work is merged with the
working tree in memory. For each file that the merge changes, the user's own version is stored in `Root.local`. Every
turn's patch is therefore relative to the user's real files, and includes any earlier turns that were not applied.

If the agent's work conflicts with an uncommitted edit by the user, the user's edit wins. A conflict caused by a
branch switch, pull or stash is treated differently, because it does not mean that the user has rejected the work. The
agent keeps its version of the file, `Root.local` keeps the version that the agent started from, and the conflict is
reported when the result is applied. Edits that the user has rejected (see `rejected.py`) are never carried over.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from zenmesh.common.manifest import shown
from zenmesh.files.borrower import journal
from zenmesh.files.borrower.admission import unsafe
from zenmesh.files.borrower.borrowing import note, send
from zenmesh.files.borrower.conversation import Conversation
from zenmesh.files.borrower.forks import fork_of_turn
from zenmesh.files.borrower.merging import Merge, Overlay
from zenmesh.files.borrower.patch import Patch
from zenmesh.files.borrower.pending import Pending, edits_behind
from zenmesh.files.borrower.rejected import RejectedEdits
from zenmesh.files.borrower.stored_tree import StoredTree
from zenmesh.files.borrower.switching import Switch, branch_text, switch_since, uncommitted, unfinished_command
from zenmesh.files.borrower.working_tree import working_tree
from zenmesh.files.git.rules import Rules, outermost
from zenmesh.files.trees.blobs import Edit, Edits
from zenmesh.files.trees.disk import opened, walk
from zenmesh.files.trees.errors import DirectoryError, Report, Tell, as_directory_error, left_out, some
from zenmesh.files.trees.store import Chunks

_KEPT = (
    "conflicts with changes made by a git operation. The agent keeps its version, and the conflict will appear when"
    " you apply the changes"
)


def send_next_turn(
    sent: bytes,
    result: bytes | None,
    store: Chunks,
    tell: Tell,
    directory: Path | None = None,
    exclude: Sequence[str] = (),
    include: Sequence[str] = (),
    task: str = "",
    on_packed: Callable[[bytes], None] = lambda root: None,
    turn: str = "",
) -> bytes:
    """Store the files for a conversation's next turn, and return their root hash. Raises DirectoryError.

    `sent` and `result` are the root hashes of the files that the previous turn received and returned, and `task` is
    the ID under which that turn is applied. `turn` is its own task ID, if that differs. The ignore rules of
    earlier turns still apply.

    The user's files are stored first, without the agent's unapplied work. `on_packed` is called with the root hash of
    that copy.
    """
    with Report(tell) as report, as_directory_error():
        conversation = Conversation(sent, store, directory)
        survey, origin = conversation.survey, conversation.origin
        assert survey is not None
        named = directory is None or survey.place.is_relative_to(os.path.realpath(directory))
        if not named and (origin is None or origin.directory != str(survey.place)):
            raise DirectoryError(
                f"the conversation would send {survey.place}, which includes files outside {directory}"
            )
        patch = Patch(sent, result, store, Report(lambda _: None), conversation)
        held = () if origin is not None else _never_sent(conversation, patch.edits)
        rules = conversation.rules.joined(Rules(tuple(exclude), tuple(include), held=held))
        current = send(survey, rules, store, tell)
        on_packed(current)
        switch = switch_since(task, sent, survey.place) if survey.checkout else None
        rejected = RejectedEdits(patch, task)
        edits = _carried(patch, rejected, switch, turn or task, tell)
        for path, edit in patch.left_out.items():  # the agent keeps its own new files that were not applied
            if why := unsafe(patch.prefix + path, edit.result):
                report(path, left_out(why))
            elif edit.base is None:
                edits[path] = edit
        if not edits:
            return current
        tree = StoredTree(current, store)
        with journal.read(journal.file_of(survey.place, task)) as earlier:  # from a checkpoint or interrupted apply
            back = earlier.edits.items() if earlier and not patch.applied else ()
            undone = {path: one for path, one in back if tree.get(path) and path not in rejected.files}
            own = Overlay(tree, Merge(Edits(undone), tree).writes)
            fork, work = fork_of_turn(patch, own, tree.paths, rules), Edits(edits, patch.only(edits).renames)
            merge = Merge(work, own, fork=fork)
            lost = [path for path in merge.conflicts if own.get(path) or path not in merge.writes]
            if kept := _kept(edits_behind(lost, work, own) - rejected.files.keys(), conversation, rules, switch):
                others = {path: edit for path, edit in edits.items() if path not in kept}
                merge = Merge(Edits(others, patch.only(others).renames), own, fork=fork)
            for path in sorted(kept):
                report(path, _KEPT)
            for path, why in merge.conflicts.items():
                report(path, f"has a conflict, so the agent receives your version: {why}")
            wanted = {**own.writes, **merge.writes}
            writes = {path: blob for path, blob in wanted.items() if blob != tree.get(path)}
            if not (writes := writes | {path: edits[path].result for path in kept}):
                return current
            old = conversation.sent
            root = tree.changed(writes, {path: old.local.get(path) or old.entries.get(path) for path in kept})
        note(root, survey, rules, kept)
    return root


def _carried(
    patch: Patch, rejected: RejectedEdits, switch: Switch | None, turn: str, tell: Tell
) -> dict[bytes, Edit]:
    """Return the agent's unapplied edits, which the next turn receives on top of the user's files."""
    with working_tree(patch.conversation.place) as disk:
        pending = Pending(patch, disk)
    paths = patch.edits.keys() - patch.applied - pending.reworked - rejected.returning
    if switch is not None:
        along = ", along with the agent's unapplied changes" * bool(paths & pending.paths)
        tell(f"the conversation is moving from {branch_text(switch.was)} to {branch_text(switch.now)}{along}")
        if names := some(sorted(map(shown, pending.reworked - rejected.files.keys()))):
            again = f"To restore them, run `zenmesh task apply {turn[:8] or 'ID'}`"
            tell(f"the agent will continue without its changes to {names}, which conflict with this branch. {again}")
    rejected.tell(tell, turn)
    return patch.only(paths).edits


def _kept(conflicts: set[bytes], conversation: Conversation, rules: Rules, switch: Switch | None) -> set[bytes]:
    """Return the conflicting paths for which the agent keeps its own version.

    The agent keeps its version if the conflict was caused by a git operation, such as a pull. If the user has an
    uncommitted edit to the file, the user's version wins.
    """
    survey, origin = conversation.survey, conversation.origin
    if not conflicts or survey is None or survey.checkout is None:
        return set()
    if not (switch or unfinished_command(survey.place)):
        before = map(os.fsencode, origin.kept if origin else ())
        conflicts = conflicts - uncommitted(survey.place, survey.known).difference(before)
    return conflicts - rules.refused(conflicts).keys()


def _never_sent(conversation: Conversation, edits: Mapping[bytes, Edit]) -> tuple[str, ...]:
    """Return the local files that the agent has never seen.

    This is a fallback for when the `--exclude` patterns of the conversation's first turn are unknown. Any of these
    files might have been excluded on purpose, so the caller must not send them.
    """
    seen, survey = set(conversation.sent.base_paths()), conversation.survey
    assert survey is not None
    with working_tree(survey.place) as tree, opened(survey.place) as top:
        seen.update(path for path, edit in edits.items() if tree.get(path) in (None, edit.sent, edit.result))
        if survey.checkout is None:
            paths = {found.path for found in walk(top) if not found.is_directory}
        else:
            paths = survey.known.tracked | survey.known.untracked
    return tuple(map(os.fsdecode, outermost(paths - seen, seen)))
