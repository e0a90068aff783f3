"""The borrower's side: select and send a task's files, and download its results to a directory."""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from zenmesh.codes import Code, Coded, Serious
from zenmesh.common.manifest import GIB, MAX_FILE, Checkout, shown
from zenmesh.files.borrower import origins
from zenmesh.files.borrower.comparison import Comparison, begin_comparison
from zenmesh.files.borrower.last_walk import Candidates
from zenmesh.files.borrower.spellings import respelled
from zenmesh.files.borrower.stat_cache import pack_walk
from zenmesh.files.borrower.survey import DirectoryScan
from zenmesh.files.borrower.switching import current_branch
from zenmesh.files.borrower.withheld import has_secret
from zenmesh.files.git import git
from zenmesh.files.git.encrypted import KEYS
from zenmesh.files.git.ignoring import Ignores, read_gitignore
from zenmesh.files.git.rules import Refusal, Rules, matcher, outermost
from zenmesh.files.trees.disk import UNREADABLE, Found, opened, walk
from zenmesh.files.trees.errors import DirectoryError, Report, Tell, as_directory_error, names_of, some
from zenmesh.files.trees.memo import is_remembering, remembering
from zenmesh.files.trees.node import NodeChunks
from zenmesh.files.trees.packer import Packer
from zenmesh.files.trees.packing import RelocatingReader
from zenmesh.files.trees.paths import ESCAPING_SYMLINK, IGNORE_FILE, STAGING, in_git_among, inner_target, parents
from zenmesh.files.trees.store import Chunks, deleted, size_of
from zenmesh.files.trees.unpacking import check_out, unpack

_HISTORY = Coded(Code.LEFT_OUT, "is not sent, because it contains git's history. Use `--include .git` to send it")
_STAYS = Coded(
    Code.LEFT_OUT, "is not sent, because it was ignored or left out earlier. Use `--include PATTERN` to send it"
)
_ENCRYPTED = Coded(
    Code.LEFT_OUT, "is not sent, because it is encrypted in git. Use `--include PATTERN` to send it in plain text"
)
_KEYS = Coded(
    Code.LEFT_OUT, "is not sent, because it contains the keys for encrypted files. Use `--include PATTERN` to send it"
)
_SECRET = Coded(
    Code.LEFT_OUT,
    "is not sent, because it looks like a private key or an .env file. Use `git add` or `--include PATTERN` to send"
    " it",
)
_OVERRIDDEN = Coded(Code.LEFT_OUT, f"is not sent although --include matches it, because it {Refusal.EXCLUDED}")
_HIDDEN = Coded(
    Code.LEFT_OUT,
    "is not sent, because it has edits that are hidden from git. Use `--include PATTERN` to send it with those edits",
)
_MISSPELLED = Coded(
    Code.LEFT_OUT,
    "is not sent, because its name differs in case or Unicode form between the disk and git. Rename it to send it",
)

_LINK_OUT = f"{ESCAPING_SYMLINK}: replace it with a copy, or send only the link with --include PATTERN"

Filter = Callable[[Found], bool]


def send_directory(
    directory: Path, store: Chunks, tell: Tell, exclude: Sequence[str] = (), include: Sequence[str] = ()
) -> bytes:
    """Store `directory`, except for files matched by `exclude` or any `.zenmeshignore`. Raises DirectoryError.

    `.git`, and files that git encrypts, are stored only if `include` matches them. Keys and files that git ignores
    must be either included or excluded.
    """
    with as_directory_error(directory):
        survey = DirectoryScan(Path(os.path.realpath(directory)), repo=False, exclude=exclude)
    return send(survey, survey.rules.joined(Rules(tuple(exclude), tuple(include))), store, tell)


def send_repository(
    directory: Path, store: Chunks, tell: Tell, exclude: Sequence[str] = (), include: Sequence[str] = ()
) -> bytes:
    """Store the files in `directory` that git does not ignore, plus those that `include` matches.

    Raises DirectoryError.
    """
    with as_directory_error(directory), remembering():
        git.top_of(directory)  # called first, so that an error shows the path as the user gave it
        survey = DirectoryScan(Path(os.path.realpath(directory)), repo=True)
    return send(survey, survey.rules.joined(Rules(tuple(exclude), tuple(include))), store, tell)


def send(survey: DirectoryScan, rules: Rules, store: Chunks, tell: Tell) -> bytes:
    """Store the files that `rules` allow to be sent, and record which rules were used. Raises DirectoryError."""
    with as_directory_error(survey.place):  # `add_git` can reuse the comparison only within one operation
        comparison = begin_comparison(survey.place) if survey.checkout and is_remembering() else None
    root, rules = pack_allowed(survey, rules, store, tell, comparison)
    note(root, survey, rules)
    return root


def pack_allowed(
    survey: DirectoryScan, rules: Rules, store: Chunks, tell: Tell, comparison: Comparison | None = None
) -> tuple[bytes, Rules]:
    """Like `send`, but without recording which ignore rules were used.

    Return the root hash, and `rules` extended with any further ignore files that were found.
    """
    place, checkout, staging = survey.place, survey.checkout, STAGING.encode()
    with Report(tell) as report, as_directory_error(place), opened(place) as top:
        rules = survey.completed(rules)
        _check_not_excluded(place, rules)
        choice = _Repository(survey, rules, report) if checkout else _WholeDirectory(survey, rules, report, top)

        def chosen(wanted: Filter | None = None) -> Iterator[Found]:
            for found in walk(top):
                found.enter = found.path != staging and choice.takes(found) and (wanted is None or wanted(found))
                if found.enter:
                    yield found

        digest = origins.digest_of(rules)
        if checkout is not None and isinstance(choice, _Repository):
            candidates = choice.candidates(survey, comparison) if comparison else None
            root = pack_walk(place, top, chosen, store, report, checkout, candidates, digest)
        else:
            if isinstance(store, NodeChunks):
                store.expect(lambda: sum(found.status.st_size for found in chosen() if found.inner is None))
            reader = RelocatingReader(place, packer := Packer(store), report)
            for found in chosen():
                reader.read(found)
            root = packer.finish(origin=origins.name_of(place), rules=digest)
    for warning in choice.warnings() if isinstance(choice, _Repository) else ():
        tell(warning)
    return root, rules


def note(root: bytes, survey: DirectoryScan, rules: Rules, kept: Collection[bytes] = ()) -> None:
    """Record which directory the files with the hash `root` were sent from, and which ignore rules applied.

    If the same files were sent before, the previously recorded rules are kept. Those rules are at least as strict as
    `rules`.
    """
    origin = origins.recall(root) or origins.Origin(str(survey.place), list(rules.exclude), rules=rules)
    origin.branch = None if survey.checkout is None else current_branch(survey.place)
    origin.kept = sorted(map(os.fsdecode, kept))
    origins.remember(root, origin)


def download(root: bytes, store: Chunks, directory: Path, tell: Tell) -> None:
    """Write the files of a result to a new or empty directory, and report its deletions. Raises DirectoryError."""
    check_out(directory)
    gone = deleted(root, store)
    if isinstance(store, NodeChunks):
        store.expect(lambda: size_of(root, store))
    unpack(root, store, directory, tell=tell)
    with Report(tell) as report:
        for path in gone:
            report(os.fsencode(path), "was deleted by the agent")


class _Repository:
    def __init__(self, survey: DirectoryScan, rules: Rules, report: Report) -> None:
        known = survey.known
        for path, why in known.foreign.items():
            report(path, why)
        paths = known.tracked.union(known.untracked, survey.included(rules.include))
        paths.difference_update(in_git_among(paths))
        self._empty = None if paths else survey.place
        on_disk = respelled(survey.place, paths, ignore_case=survey.git is not None and survey.git.ignore_case)
        paths.update(on_disk.values())
        refused = rules.refused(paths, survey.git)
        refused |= {
            other: refused[path] for path, other in on_disk.items() if path in refused
        }  # a rule may use either spelling
        tracked = {path: other for path, other in on_disk.items() if path in known.tracked and other not in refused}
        for path in sorted(_with_own_rule(survey).intersection(tracked) if tracked else ()):
            refused[tracked.pop(path)] = Refusal.EXCLUDED
            report(path, _MISSPELLED)
        paths.difference_update(on_disk.keys() - on_disk.values(), refused)
        self._paths = paths
        self._respelled = {_first_difference(path, other) for path, other in tracked.items()}
        for path in sorted(path for path, why in refused.items() if why is Refusal.WITHHELD):
            report(path, _HIDDEN if path in known.tracked else _SECRET)
        held = {path for path, why in refused.items() if why not in (Refusal.EXCLUDED, Refusal.WITHHELD)}
        for path in sorted(held & survey.encrypted):
            report(path, _ENCRYPTED)
        for path in outermost(held - survey.encrypted, self._paths):
            report(path, _STAYS)
        self._directories = {path.rpartition(b"/")[0] for path in self._paths}
        self._directories.update([parent for path in self._directories for parent in parents(path)])

    def candidates(self, survey: DirectoryScan, comparison: Comparison) -> Candidates:
        files, directories = self._paths, self._directories - {b""}
        return Candidates(
            survey=survey, comparison=comparison, files=files, directories=directories, takes=self.takes
        )

    def takes(self, found: Found) -> bool:
        if stat.S_ISDIR(found.status.st_mode):
            return found.path in self._directories
        return found.path in self._paths

    def warnings(self) -> Iterator[str]:
        if self._empty is not None:
            yield Serious(Code.LEFT_OUT, f"{shown(os.fsencode(self._empty))} is empty, or git ignores all of it")
        if self._respelled:
            names = some([f"{shown(path)} as {shown(other)}" for path, other in sorted(self._respelled)])
            yield Serious(
                Code.OTHER_FILES,
                f"sending {names}, because the name on disk differs from the name in git (in case or Unicode form)."
                " A branch created from the result will use the name on disk",
            )


class _WholeDirectory:
    """Selects the files of a plain directory. They are data, so a doubtful file is refused, not omitted."""

    def __init__(self, survey: DirectoryScan, rules: Rules, report: Report, top: int) -> None:
        self._excluded, self._included = rules.exclusion(), matcher(rules.include)
        self._held = set(rules.refused(list(map(os.fsencode, rules.held))))
        undecided = {"look like private keys or .env files": set[bytes](), "git ignores": set[bytes]()}
        secrets, ignored = undecided.values()
        unsendable = list[str]()
        omitted = {path: _ENCRYPTED if path in survey.encrypted else _STAYS for path in self._held}
        # `--include '*'` does not send the history, and `--include .git` does not send git-crypt's keys.
        sends_git = matcher([pattern for pattern in rules.include if ".git" in pattern])
        sends_keys = matcher([pattern for pattern in rules.include if "git-crypt" in pattern])
        in_ignore_file = replace(rules, exclude=()).exclusion()
        for named in (os.fsencode(pattern).removeprefix(b"./").strip(b"/") for pattern in rules.include):
            if self._excluded(named) and os.path.lexists(survey.place / os.fsdecode(named)):
                omitted[named] = _OVERRIDDEN  # the walk does not enter an excluded directory
        for found, ignored_as in self._walk(survey.place, top):
            path = found.path + b"/" * found.is_directory
            if not found.enter:
                if self._included(path) and in_ignore_file(path):
                    omitted[found.path] = _OVERRIDDEN
            elif found.name == b".git" and not sends_git(path):
                found.enter, omitted[found.path] = False, _HISTORY
            elif found.path == KEYS and not sends_keys(path):
                found.enter, omitted[found.path] = False, _KEYS
            elif why := self._obstacle(survey.place, found):
                unsendable.append(f"{shown(found.path)} ({why})")
            elif found.is_directory or self._included(path):
                continue
            elif ignored_as:
                ignored.add(ignored_as)
            elif has_secret(found):
                secrets.add(path)
        if kinds := [f"files that {kind} ({names_of(paths)})" for kind, paths in undecided.items() if paths]:
            raise DirectoryError(
                Coded(
                    Code.POSSIBLE_SECRET,
                    f"nothing was sent, because {shown(os.fsencode(survey.place))} contains {' and '.join(kinds)}."
                    f" Omit them with --exclude PATTERN or {IGNORE_FILE}, or send them with --include PATTERN."
                    " To send a repository without its ignored files, use --repo DIR",
                )
            )
        if unsendable:
            why = f"nothing was sent, because the agent would not receive {some(unsendable)}"
            raise DirectoryError(Coded(Code.LEFT_OUT, f"{why}. To omit a file, use --exclude PATTERN"))
        self._held.update(omitted)
        for path, why in sorted(omitted.items()):
            report(path, why)

    def takes(self, found: Found) -> bool:
        return found.path not in self._held and not self._excluded(found.path + b"/" * found.is_directory)

    def _obstacle(self, place: Path, found: Found) -> str:
        """Return why the data of an entry cannot be sent, or "". A lender has its own /usr."""
        if stat.S_ISLNK(found.status.st_mode) and not self._included(found.path):
            link = (top := os.fsencode(place)) + b"/" + found.path
            if not inner_target(top, found.path, os.readlink(link)) and os.path.exists(link):
                return "" if os.path.realpath(link).startswith((b"/usr/", b"/dev/")) else _LINK_OUT
        elif stat.S_ISREG(found.status.st_mode):
            if found.status.st_size > MAX_FILE:
                return f"is larger than {MAX_FILE // GIB} GiB"
            if not os.access(found.name, os.R_OK, dir_fd=found.parent, effective_ids=True):
                return UNREADABLE if os.path.lexists(place / os.fsdecode(found.path)) else ""
        return "" if found.path == b"lost+found" else found.problem

    def _walk(self, place: Path, top: int) -> Iterator[tuple[Found, bytes | None]]:
        """Yield each entry outside the excluded directories, with the outermost path of it that git ignores.

        Git knows the rules from outside the directory. The `.gitignore` files inside it also count without git, and
        in nested repositories.
        """
        ignored, tracked, ignores = set[bytes](), set[bytes](), Ignores(Checkout())
        with suppress(DirectoryError):  # no git, or no repository
            ignored, tracked = set(git.ignored_in(place)[1]), git.known_in(place).tracked
        ignores.enter(b"", read_gitignore(top))
        for found in walk(top, without={STAGING.encode()}):
            found.enter = self.takes(found)
            if not found.enter:
                yield found, None
                continue
            if found.path not in tracked and ignores.match(found.path, found.is_directory):
                ignored.add(found.path)
            if found.inner is not None:
                ignores.enter(found.path, read_gitignore(found.inner))
            matches = ignored.intersection((found.path, *parents(found.path))) if ignored else ()
            yield found, None if found.path in tracked else min(matches, default=None)


def _check_not_excluded(place: Path, rules: Rules) -> None:
    for file in rules.other_ignore_files:
        if file.above and file.exclusion()(b""):
            source = shown(os.fsencode(place.parents[file.above.count("/") - 1] / IGNORE_FILE))
            raise DirectoryError(f"{source} excludes all of {shown(os.fsencode(file.above))}, so nothing is sent")


def _with_own_rule(survey: DirectoryScan) -> set[bytes]:
    """Return the tracked files that match a git ignore rule, or are marked skip-worktree or assume-unchanged.

    Git matches these rules and flags by name. If such a file is spelled differently on disk (in case or Unicode
    form), they may no longer apply to it. A branch created from the task's result could then omit the file, or
    include contents that should stay private.
    """
    return {*survey.known.unwatched, *map(os.fsencode, survey.git.tracked if survey.git else ())}


def _first_difference(path: bytes, other: bytes) -> tuple[bytes, bytes]:
    """Truncate two variants of a path just after the first component in which their spelling differs."""
    parts, others = path.split(b"/"), other.split(b"/")
    depth = next(depth for depth in range(len(parts)) if parts[depth] != others[depth]) + 1
    return b"/".join(parts[:depth]), b"/".join(others[:depth])
