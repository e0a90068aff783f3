"""Add git data to a repository that the borrower sends: its commit, its history and the agent's earlier work."""

from __future__ import annotations

import sys
from collections.abc import Container, Iterable
from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec.structs import replace

from zenmesh.common.manifest import Entry, Listing, ManifestError, encode, hashes_of, shown
from zenmesh.files.borrower import origins
from zenmesh.files.borrower.comparison import comparison_of_packed
from zenmesh.files.borrower.conversation import Conversation, place_of
from zenmesh.files.borrower.history import check_history, hidden_files, pack_history, paths_in_history, was_sent
from zenmesh.files.borrower.removals import Removals
from zenmesh.files.borrower.spellings import respelled
from zenmesh.files.git import git
from zenmesh.files.git.base_tree import BaseTree
from zenmesh.files.git.commits import (
    BASE,
    MODES,
    SENT,
    WORK,
    Commit,
    GitData,
    Sent,
    Version,
    Work,
    digest_of,
    write_files,
)
from zenmesh.files.git.encrypted import encrypted_among
from zenmesh.files.git.returned import edits_of
from zenmesh.files.git.rules import Rules
from zenmesh.files.git.versions import changed_between
from zenmesh.files.trees.blobs import Blob
from zenmesh.files.trees.errors import DirectoryError, Tell, as_directory_error, some
from zenmesh.files.trees.store import Chunks, Entries, page_of, root_of

Files = dict[str, Iterable[bytes]]


def add_git(
    root: bytes,
    store: Chunks,
    tell: Tell,
    directory: Path | None = None,
    *,
    history: bool = False,
    last_turn: tuple[bytes, bytes | None] | None = None,
    on_branch: bool = False,
) -> bytes:
    """Add git data to a repository that was just stored as `root`, and return the new root hash.

    `last_turn` contains the root hashes of the previous turn's files and result.

    If `on_branch` or `history` is true, the agent's branch gets the same name as the user's current branch. If the
    user switches branches between turns, the agent's branch is renamed to match. Raises DirectoryError.
    """
    with as_directory_error():
        top, origin = root_of(root, store), origins.recall(root)
        place = place_of(top.checkout, None if origin else directory, origin)
        rules = origin.rules if origin and origin.rules else Conversation(root, store, directory).rules
        comparison = comparison_of_packed(place)
        prefix, head = top.checkout.prefix if top.checkout else b"", comparison.head
        if prefix and last_turn is None and not history:
            tell(f"only {shown(prefix)} is sent, not the repository root with its CLAUDE.md and lock files")
        if history and not head:
            tell("the repository has no commits yet, so no history is sent")
        turn = None if last_turn is None else _NextTurn(root, *last_turn, store, place, rules)
        entries, files, packs = Entries(root, store), Files(), list[Listing]()
        respellings, changed = _respelled_files(place), comparison.changed()
        dirty = [path for path, status in changed.items() if status == b"D" or path in entries]
        dirty += [path for path, other in respellings.items() if other in entries]
        dirty += _changed_submodules(place, head) if head else []
        record = Sent(head, dirty=frozenset(map(digest_of, dirty)))
        if history and head:
            check_history(place, prefix, head)
            _check_rules(place, head, rules, turn)
            refs, packs = pack_history(place, head, store)
            added = [path for path, status in changed.items() if status == b"A" and path in entries]
            autocrlf = git.run(place, "config", "core.autocrlf", codes=(0, 1)).stdout.strip().lower()
            refs = replace(refs, added=_names(added), hidden=_names(hidden_files(place)))
            refs = replace(refs, autocrlf=autocrlf in (b"true", b"input", b"yes", b"on", b"1"))
            record = replace(record, history=refs)
        if on_branch or record.history or (turn is not None and turn.was_on_branch):
            branch = git.run(place, "symbolic-ref", "-q", "HEAD", codes=(0, 1)).stdout.strip()
            record = replace(record, branch=branch.decode("latin-1"))
        if turn is not None:
            record = turn.carry(record, files, tell)
        files[SENT] = [msgspec.json.encode(record, order="deterministic")]
        whole = store.put(encode(replace(top, git=write_files(files, store, packs))))
        store.settle()
    origins.copy(root, whole)
    return whole


def _check_rules(place: Path, head: str, rules: Rules, turn: _NextTurn | None) -> None:
    """Raise DirectoryError if the history contains a file that `rules` do not allow to be sent."""
    paths = paths_in_history(place, head) if rules.has_exclusions else {}
    if named := [shown(path) for path in filter(rules.exclusion(), paths)]:
        advice = "start a conversation without --history, or remove the exclusion"
        raise DirectoryError(f"--history would send {some(named)}, which you have excluded: {advice}")
    if turn is not None and (named := [shown(path) for path in turn.private_in_history(head)]):
        advice = "use `--include PATTERN` to allow this"
        raise DirectoryError(
            f"--history would send {some(named)}, which this conversation has not sent so far: {advice}"
        )


class _NextTurn:
    """Carries the conversation's base files and the agent's commits over from one turn to the next."""

    def __init__(
        self, root: bytes, sent: bytes, result: bytes | None, store: Chunks, place: Path, rules: Rules
    ) -> None:
        self._result, self._place, self._rules = result, place, rules
        self._old, self._new = old, new = BaseTree(sent, store), BaseTree(root, store)
        self._paths = sorted({*differing_paths(sent, root, store), *old.older, *new.tree.local})
        self.was_on_branch = old.record is not None and old.record.branch != Sent().branch
        # These were sent before, but the user's rules have since become stricter.
        unsent = [path for path in self._paths if (old.base(path) or old.own(path)) and not new.sent(path)]
        self._private = rules.refused(unsent)
        self._copies = {
            blob.digest for path in self._private for blob in (old.base(path), old.own(path)) if blob and blob.size
        }
        self._is_excluded = rules.exclusion()
        self._removals = Removals(place, old, edits_of(old.tree, result, store), new, self._paths)

    def private_in_history(self, head: str) -> list[bytes]:
        """Return the private files that would be exposed by sending the git history up to `head`.

        A file is private if the conversation's ignore rules exclude it. Commits that were already sent are not
        searched.
        """
        before = self._old.record
        known = [before.head, *before.history.refs.values()] if before and before.history else []
        paths = paths_in_history(self._place, head, known)
        # Skip contents that the agent already has: the user may have merged an ignored file that the agent committed.
        unseen = {
            path: paths[path] - {git.id_of(self._new.sent(path))} for path in self._rules.lasting.refused(paths)
        }
        with suppress(ManifestError):  # `carry` reports the error
            data = self._old.latest(self._result)
            for version in (one for commit in (data.work() or Work()).commits for one in commit.changes):
                if unseen.get(version.path):
                    unseen[version.path].discard(git.id_of(data.blob(version)))
        private = {path for path, ids in unseen.items() if ids}
        return sorted(private and private - encrypted_among(self._place, private))  # those are committed encrypted

    def carry(self, record: Sent, files: Files, tell: Tell) -> Sent:
        """Add the agent's commits and the conversation's base files to the outgoing git data, `files`.

        Return a copy of `record` that describes those base files.
        """
        new, before = self._new, self._old.record or Sent(record.head)
        committed = committed_between(self._place, before.head, record.head)
        base, dirty = [], set(record.dirty | before.dirty)
        for path in self._paths:
            blob = new.own(path) if path in committed else self._removals.base(path)
            if path in self._private:
                blob = None
                dirty.discard(digest_of(path))
            if blob is None and new.sent(path) is not None:
                base.append(Version(path.decode("latin-1")))
            elif blob is not None and blob != new.sent(path):
                files[name := f"base-{blob.digest.hex()}"] = blob.pieces()
                base.append(Version(path.decode("latin-1"), MODES[blob.kind], name))
        try:
            with as_directory_error("the agent's commits"):
                files |= self._work(before, record, committed, tell)
        except DirectoryError as error:
            tell(f"{error}. The agent will see those changes as uncommitted")
        return replace(record, base=tuple(base), dirty=frozenset(dirty))

    def _work(self, before: Sent, record: Sent, committed: Container[bytes], tell: Tell) -> Files:
        data = self._old.latest(self._result)
        if (work := data.work()) is None:
            return {}
        blobs: dict[str, Blob] = {}
        moved = before.head != record.head
        if moved:
            work = self._without_repeats(work, before, record, tell)
        work = self._rebased(data, work, blobs, committed, record if moved else None)
        if work.head == before.branch != record.branch:  # the user changed branches, and the agent follows
            tip = work.commit_of(work.head)
            refs = {name: one for name, one in work.refs.items() if name != work.head}
            work = replace(
                work, head=record.branch or tip, refs=refs | ({record.branch: tip} if record.branch else {})
            )
        # `digest` reads each blob now, so that a corrupt one is detected here and does not block the conversation.
        files = {name: blob.pieces() for name, blob in blobs.items() if name.startswith("blob-") and blob.digest}
        return files | {WORK: [msgspec.json.encode(work)]}

    def _without_repeats(self, work: Work, before: Sent, record: Sent, tell: Tell) -> Work:
        """Remove the agent's merge or rebase from `work` if later changes to the user's branch made it obsolete.

        A rebase is obsolete once the user's branch has moved. A merge is obsolete once the user's branch contains the
        merged commits. Keeping an obsolete merge or rebase could duplicate commits.
        """
        place, last = self._place, work.commit_of(work.head)
        foundations = [one for one in work.foundations_of(last) if was_sent(one, before, place)]
        if not foundations or work.head != before.branch:
            return work
        if not all(git.reaches(place, [record.head], one) for one in foundations):
            if work.line_to(last)[1] == BASE:
                return work
            tell(
                "your branch has moved since the agent rebased it, so the agent will see the changes from that"
                " rebase as uncommitted"
            )
        work = replace(work, refs=work.refs | {work.head: BASE})
        tips = [*work.refs.values(), *(one for one, _ in work.stashes)]
        tips += [tree.uncommitted or tree.head for tree in work.worktrees]
        needed = {commit.id for tip in tips for commit in work.leading_to(tip)}
        return replace(work, commits=tuple(commit for commit in work.commits if commit.id in needed))

    def _rebased(
        self, data: GitData, work: Work, blobs: dict[str, Blob], committed: Container[bytes], moved_to: Sent | None
    ) -> Work:
        """Rewrite the agent's commits without the changes that the user has since committed, removed or excluded.

        The contents of the remaining changes are added to `blobs`. If the user has committed a file, all of the
        agent's changes to it are dropped from the commits. No work is lost, because any part that the user did not
        commit is still in the working tree.
        """
        current = {commit.id for commit in work.leading_to(work.commit_of(work.head))}
        known, dropped, commits = {commit.id for commit in work.commits}, dict[str, str](), list[Commit]()

        def now(one: str) -> str:
            return dropped.get(one, one if one in known or moved_to is None else BASE)

        def merged(one: str) -> str:
            """Return the ID to use in the rewritten history for a merge commit's second (or later) parent.

            A commit from the user's git history keeps its ID, unless the user's branch already contains that commit.
            In that case, the result is `BASE`, the placeholder ID for the conversation's starting files.
            """
            place = self._place
            if moved_to and one not in known and was_sent(one, moved_to, place):
                return BASE if git.reaches(place, [moved_to.head], one) else one
            return now(one)

        for commit in work.commits:
            carried = (self._carried(one, data.blob(one), committed, commit.id in current) for one in commit.changes)
            versions = dict(filter(None, carried))
            blobs |= {one.file: blob for one, blob in versions.items() if blob}
            changes = tuple(versions)
            parents = (*map(now, commit.parents[:1]), *map(merged, commit.parents[1:]))
            if commit.id in current and commit.changes and not changes and len(set(parents)) <= 1:
                dropped[commit.id] = parents[0] if parents else BASE
            else:
                commits.append(replace(commit, changes=changes, parents=tuple(dict.fromkeys(parents))))
        return replace(
            work,
            commits=tuple(commits),
            head=work.head if work.head.startswith("refs/") else now(work.head),
            refs={name: now(tip) for name, tip in work.refs.items()},
        )

    def _carried(
        self, version: Version, blob: Blob | None, committed: Container[bytes], is_current: bool
    ) -> tuple[Version, Blob | None] | None:
        """Adapt one file change from an agent's commit for the next turn, taking the user's later edits into account.

        Return the change and its contents, or None if the change should be dropped.
        """
        path, removals, new = version.path, self._removals, blob
        if path in self._private or (self._is_excluded(path) and not self._new.sent(path)):
            return None
        if blob and self._copies and blob.digest in self._copies and blob != self._new.sent(path):
            return None
        if is_current:
            return None if path in committed or removals.are_in(path, blob) else (version, blob)
        # Work on another branch or in a stash is not in any working tree, so it cannot be dropped. Merge it, because
        # keeping the whole file would revert the user's edits.
        if blob and path in committed:
            new = removals.merged(path, self._old.base(path), self._new.own(path), blob, "the agent's")
        if (new := removals.without(path, new)) == blob:
            return version, blob
        return (Version(version.name, MODES[new.kind], f"blob-{new.digest.hex()}"), new) if new else None


class _Everything:
    def __contains__(self, _path: object) -> bool:
        return True


def committed_between(place: Path, old: str, new: str) -> Container[bytes]:
    """Return the paths that differ between two commits, or all paths if the old commit no longer exists."""
    if old == new:
        return ()
    if not old or not new or not git.commit_of(place, old):
        return _Everything()
    return set(changed_between(place, old, new))


def _respelled_files(place: Path) -> dict[bytes, bytes]:
    """Return the tracked files whose names are spelled differently on disk, which git does not see as renames."""
    if not ((ignore_case := git.ignores_case(place)) or sys.platform == "darwin"):
        return {}
    tracked = set(git.names(git.run(place, "ls-files", "-z").stdout))
    others = respelled(place, tracked, ignore_case=ignore_case)
    return {path: other for path, other in others.items() if other not in tracked}


def _changed_submodules(place: Path, head: str) -> list[bytes]:
    """Return the submodules that have uncommitted changes, or whose commit is not the one recorded in `head`."""
    if not any((above / ".gitmodules").exists() for above in (place, *place.parents)):
        return []
    options = "-z", "--raw", "--relative", "--ignore-submodules=none"
    rows = git.names(git.run(place, "diff-index", *options, head, "--", codes=(0, 128)).stdout)
    return [path for row, path in zip(rows[::2], rows[1::2], strict=False) if row.startswith(b":160000")]


def differing_paths(one: bytes, other: bytes, store: Chunks) -> set[bytes]:
    """Return the paths whose entries differ between two stored directories. Shared manifest pages are not read."""
    pages = [set(hashes_of(top.pages + top.extra.pages)) for top in (root_of(root, store) for root in (one, other))]

    def entries(names: set[bytes]) -> set[Entry]:
        return {entry for name in names for entry in page_of(name, store)}

    return {entry.path for entry in entries(pages[0] - pages[1]) ^ entries(pages[1] - pages[0])}


def _names(paths: Iterable[bytes]) -> tuple[str, ...]:
    return tuple(path.decode("latin-1") for path in paths)
