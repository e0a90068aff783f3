"""Apply a task's result to the directory that it was sent from, and undo an apply.

An apply first undoes, in memory, any earlier apply of the same task (see `journal`). The same code therefore handles
the first apply, a retry after a crash, and applying a task's final result after one of its checkpoints.
"""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

from zenmesh.codes import Code, Serious
from zenmesh.files.borrower import journal, origins
from zenmesh.files.borrower.conversation import Conversation
from zenmesh.files.borrower.forks import fork_on_disk
from zenmesh.files.borrower.journal import Applied, Journal
from zenmesh.files.borrower.merging import Merge, Overlay, Tree
from zenmesh.files.borrower.other_work import name_other_work
from zenmesh.files.borrower.own_work import files_losing_user_lines
from zenmesh.files.borrower.patch import Change, Patch, describe
from zenmesh.files.borrower.pending import Pending, named
from zenmesh.files.borrower.rejected import RejectedEdits
from zenmesh.files.borrower.survey import DirectoryScan
from zenmesh.files.borrower.switching import branch_text, switch_since
from zenmesh.files.borrower.unchecked import tell_unchecked_on_disk
from zenmesh.files.borrower.working_tree import WorkingTree, working_tree
from zenmesh.files.git import git
from zenmesh.files.git.returned import may_have_edits
from zenmesh.files.trees.blobs import Blob, Edit, Edits
from zenmesh.files.trees.errors import Conflict, DirectoryError, Report, Tell, as_directory_error, left_out, names_of
from zenmesh.files.trees.memo import remembering
from zenmesh.files.trees.store import Chunks

_CHANGED = "you changed it after it was applied"
_HIDDEN = "was created, but git ignores it. Warning: `git status` will not show it"
_UNCOVERED = "is no longer ignored by git. Warning: zenmesh will not send it, but `git add` would stage it"


def apply(
    sent: bytes,
    result: bytes,
    store: Chunks,
    tell: Tell,
    directory: Path | None = None,
    include: Sequence[str] = (),
    *,
    conflicts: bool = False,
    task: str = "",
    checked: str | None = None,
    paths: Sequence[str] = (),
    lacking: bool = False,
) -> list[Change]:
    """Merge a result into the working tree, all or nothing, and return the changes made.

    - `directory`: any directory in the repository. Defaults to the directory that `sent` came from.
    - `conflicts`: if true, conflicting lines get git-style markers. For other conflicts, the user's file is kept.
    - `task`: the task ID under which the undo journal is stored.
    - `checked`: if a check passed, the ID of the tree that it ran on, or "" if that is unknown. A warning then lists
      any files that the check did not cover.
    - `paths`: apply only these files and directories.
    - `lacking`: if true, leave an earlier apply of this result as it is, and apply only the missing edits.

    A partial apply with `paths` or `lacking` can be undone separately. The first apply of a result leaves out the
    files in which it would restore an edit that the user rejected earlier.

    Raises Conflict, which lists each file that cannot be merged, or DirectoryError if the result is corrupt or I/O
    fails.
    """
    applied = Applied(task or (sent + result).hex(), sent, result)
    with Report(tell) as report, as_directory_error(), remembering():
        conversation = Conversation(sent, store, directory, scan=False)
        was_applied = os.path.lexists(journal.file_of(conversation.place, applied.task))
        if may_have_edits(sent, result, store) or was_applied or checked is not None:
            conversation.scan()
        patch, place = Patch(sent, result, store, report, conversation, include, checked=checked), conversation.place
        name_other_work(result, store, tell)
        if switch := conversation.sent.checkout and switch_since(task, sent, place):
            tell(
                Serious(
                    Code.OTHER_FILES,
                    f"the task was sent from {branch_text(switch.was)}, but you are now on {branch_text(switch.now)}",
                )
            )
        with as_directory_error(place), working_tree(place, lock=True) as tree, ExitStack() as stack:
            rejected = RejectedEdits(patch, applied.work).returning - patch.applied
            for path in sorted(rejected):
                report(path, left_out("has changes that you reverted", ". To restore them, apply the task again"))
            edits, rest = patch.only(patch.edits.keys() - rejected), set[bytes]()
            if paths or (lacking and patch.applied):
                chosen = named(patch, paths) if paths else set(patch.edits)
                edits = _lacking_among(chosen - rejected, patch, tree, include, applied.work, report)
                applied, rest = applied.part(edits.edits), patch.edits.keys() - patch.applied - chosen
            earlier = stack.enter_context(journal.read(journal.file_of(place, applied.task)))
            if tree.remove_staging() and earlier is None:
                tell(
                    Serious(
                        Code.WORK_AT_RISK,
                        "another task's changes were only partly applied to this directory, because that apply was"
                        " interrupted. Apply that task again, or revert it with --undo",
                    )
                )
            before = dict(earlier.edits) if earlier else {}
            # These stay as they are. A path in `left_out` was applied by --include.
            kept = {path: before.pop(path) for path in (*patch.left_out, *rejected) if path in before}
            for old in _moved_since(earlier, tree) if earlier else ():
                before.pop(old, None)
            own = Overlay(tree, Merge(Edits(before, earlier.renames), tree).writes if earlier else {})
            merge = Merge(edits, own, "the agent's" if conflicts else "", fork_on_disk(conversation, own, include))
            _settle(merge.conflicts, conflicts, report)
            wanted = {**own.writes, **merge.writes}
            writes = {path: blob for path, blob in wanted.items() if blob != tree.get(path)}
            overwritten = files_losing_user_lines(conversation, store, tree, writes)
            replaced = earlier.applied if earlier is not None and earlier.applied != applied else None
            if replaced is not None:
                origins.note_applied(replaced.sent, replaced.result, place, applied=False)
            if writes or merge.conflicts or replaced:  # otherwise `undo` would revert a different apply
                back = kept | {path: Edit(blob, tree.get(path), own.get(path)) for path, blob in wanted.items()}
                renames = {old: new for new, old in edits.renames.items()}
                _write(tree, writes, Journal(applied, back, renames), tell, first=earlier is None)
            done = describe(
                {path: (tree.get(path), new) for path, new in writes.items()}, edits.renames, merge.conflicts
            )
        origins.note_applied(sent, result, place, applied=True, rest=rest)
        if overwritten:
            advice = f"Run `zenmesh task apply {task[:8]} --undo`" if task else "Undo the apply"
            tell(
                Serious(
                    Code.WORK_AT_RISK,
                    f"this overwrote your uncommitted changes in {names_of(overwritten)}. {advice} to restore them",
                )
            )
        if conversation.sent.checkout is not None:
            _tell_what_git_sees(place, done, report)
        if checked is not None:
            tell_unchecked_on_disk(patch, tell)
    return done


def undo(directory: Path | None, tell: Tell, *, conflicts: bool = False, task: str = "") -> list[Change]:
    """Revert the apply of `task`, or the most recent apply, preserving later edits. Return the changes made.

    `directory` may be anywhere in the repository. If it is None, all directories are considered.

    Raises Conflict if the user has since changed the same lines, unless `conflicts` is set as for `apply`. Raises
    DirectoryError if there is no such apply or I/O fails.
    """
    with Report(tell) as report, as_directory_error("the journal"):
        place, file = _last_journal(directory, task)
        with as_directory_error(place), working_tree(place, lock=True) as tree, journal.read(file) as last:
            if last is None:
                raise DirectoryError("that apply was just undone by another command")
            tree.remove_staging()
            merge = Merge(last, tree, "before the apply" if conflicts else "")
            changed = *merge.conflicts, *_moved_since(last, tree).values()
            _settle(dict.fromkeys(changed, _CHANGED), conflicts, report, "undone")
            if last.applied.paths:
                origins.note_undone(last.applied.sent, last.applied.result, place, last.applied.paths)
            else:
                origins.note_applied(last.applied.sent, last.applied.result, place, applied=False)
            if merge.writes:
                _note_rules(last.applied.sent, place)
                # The journal stores the merged files, so that a rerun after a crash writes them without merging
                # again.
                rest = {path: Edit(blob, tree.get(path), blob) for path, blob in merge.writes.items()}
                _write(tree, merge.writes, Journal(last.applied, rest, {}), tell, first=False)
            file.unlink()
            steps = {path: (tree.get(path), blob) for path, blob in merge.writes.items()}
            return describe(steps, last.renames, merge.conflicts)


def check_undo(place: Path, applies: Sequence[Applied]) -> None:
    """Check that the given applies can be undone in order, and raise Conflict if not. No files are modified."""
    with as_directory_error(place), working_tree(place) as tree, ExitStack() as stack:
        files = Overlay(tree, {})
        for applied in applies:
            if back := stack.enter_context(journal.read(journal.file_of(place, applied.task))):
                merge = Merge(back, files)
                if changed := (*merge.conflicts, *_moved_since(back, files).values()):
                    raise Conflict(dict.fromkeys(changed, _CHANGED), "undone")
                files = Overlay(tree, files.writes | merge.writes)


def _moved_since(back: Journal, tree: Tree) -> dict[bytes, bytes]:
    """Return the old and new path of each file that an apply renamed, and that the user has since moved or deleted.

    Restoring the old path could duplicate such a file. After an interrupted apply, however, it must be restored.
    """
    made = {old: new for old, new in back.renames.items() if old in back.edits}  # the user made the others first
    gone = {old: new for old, new in made.items() if tree.get(old) is None and tree.get(new) is None}
    origin = origins.recall(back.applied.sent) if gone else None
    return {old: gone[old] for old in origin.applied_among(back.applied.result, gone)} if origin else {}


def _lacking_among(
    paths: set[bytes], patch: Patch, tree: WorkingTree, include: Sequence[str], task: str, report: Report
) -> Edits:
    pending = Pending(patch, tree, include)
    for path in sorted(paths & pending.reworked):
        advice = f"run `zenmesh task apply {task[:8]} --conflicts` to mark the conflicts"
        report(path, f"was already applied, but those lines have changed since: {advice}")
    return patch.only(paths & pending.paths)


def _note_rules(sent: bytes, place: Path) -> None:
    """Before an undo, add the current ignore rules to the rules that are stored for the conversation.

    The undo may remove a line that the agent added to `.gitignore`. Because the stored rules still contain that line,
    the files that it matches will not be sent in later turns.
    """
    if _top_of(place) is not None:
        today, origin = DirectoryScan(place, repo=True).rules, origins.recall(sent)
        if origin is not None and origin.rules is not None and origin.rules.git:
            origin.rules = origin.rules.joined(today)
            origins.remember(sent, origin)


def _settle(causes: Mapping[bytes, str], accepted: bool, report: Report, verb: str = "applied") -> None:
    if causes and not accepted:
        raise Conflict(causes, verb)
    for path, why in causes.items():
        report(path, f"has a conflict: {why}")


def _write(tree: WorkingTree, writes: Mapping[bytes, Blob | None], back: Journal, tell: Tell, *, first: bool) -> None:
    try:
        journal.write(tree.directory, back)
    except OSError as error:
        tell(
            Serious(
                Code.WORK_AT_RISK,
                f"this apply cannot be undone: failed to write a journal in {origins.state_directory()}:"
                f" {error.strerror}",
            )
        )
    try:
        tree.change(writes)
    except BaseException:
        if first and not tree.has_staging():  # nothing changed, so `undo` must find the previous apply
            with suppress(OSError):
                journal.file_of(tree.directory, back.applied.task).unlink()
        raise


def _last_journal(directory: Path | None, task: str) -> tuple[Path, Path]:
    places = [place for place in journal.places() if place.is_dir() and os.path.realpath(place) == str(place)]
    if directory is not None:
        here, top = Path(os.path.realpath(directory)), _top_of(directory)
        near = (place for place in places if (top or here).is_relative_to(place) or place.is_relative_to(top or here))
        places = [place for place in near if _top_of(place) == top and (top or here.is_relative_to(place))]
    found = [
        (file.stat().st_mtime_ns, place, file)
        for place in places
        for file in journal.files_in(place)
        if not task or file.name.startswith(journal.file_of(place, task).name)
    ]
    if not found:
        where = "" if directory is None else f" in {os.path.abspath(directory)}"
        raise DirectoryError(f"there is no apply{' of this task' * bool(task)} to undo{where}")
    return max(found)[1:]


def _top_of(directory: Path) -> Path | None:
    with suppress(DirectoryError):
        return git.top_of(directory)
    return None


def _tell_what_git_sees(place: Path, done: list[Change], report: Report) -> None:
    """Warn about the effects of the applied changes to `.gitignore` files.

    The warnings cover new files that git now ignores, and existing files that git no longer ignores.
    """
    if any(os.path.basename(path or "") == ".gitignore" for one in done for path in (one.path, one.old_path)):
        added = [os.fsencode(change.path) for change in done if change.status in ("added", "renamed")]
        for path in git.ignored_among(place, added):
            report(path, _HIDDEN)
        survey = DirectoryScan(place, repo=True)
        for path in sorted(set(map(os.fsencode, survey.rules.held)) - survey.encrypted):
            report(path, _UNCOVERED)
