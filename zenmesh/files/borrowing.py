"""The borrower's side: choose and send the files of a task, and write its results to a directory."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from zenmesh._manifest import Checkout, shown
from zenmesh.files import git, origins
from zenmesh.files.disk import Found, opened, walk
from zenmesh.files.errors import DirectoryError, Report, Tell, explained, some
from zenmesh.files.node import NodeChunks
from zenmesh.files.packer import Packer
from zenmesh.files.packing import RelocatingReader
from zenmesh.files.paths import IGNORE_FILE, in_git, parents
from zenmesh.files.stat_cache import pack_repository
from zenmesh.files.store import Chunks, deleted, size_of
from zenmesh.files.unpacking import check_out, unpack

_ADVICE = f"To keep files here, use --repo, --exclude or {IGNORE_FILE}"

Filter = Callable[[Found], bool]


def send_directory(directory: Path, store: Chunks, tell: Tell, exclude: Sequence[str] = ()) -> bytes:
    """Store all of `directory` but what `exclude` and its `.zenmeshignore` match. Raises DirectoryError."""
    ignored, sent = set[bytes](), dict[bytes, None]()
    with suppress(DirectoryError):  # no git, or no repository
        options = "-z", "--others", "--ignored", "--exclude-standard", "--directory"
        ignored = {path.rstrip(b"/") for path in git.names(git.run(directory, "ls-files", *options).stdout)}

    def watch(found: Found) -> bool:
        if found.name == b".git":
            sent[found.path] = None
        elif ignored and not found.is_directory:
            sent.update((path, None) for path in (found.path, *parents(found.path)) if path in ignored)
        return True

    root = _send(directory, store, tell, exclude, watch, None)
    if named := [shown(path) for path in sent if path in ignored]:
        tell(f"warning: sending what git ignores: {some(named)}. {_ADVICE}")
    if named := [shown(path) for path in sent if path not in ignored]:
        tell(f"warning: sending {some(named)}, with the history and any tokens in its config. {_ADVICE}")
    return root


def send_repository(directory: Path, store: Chunks, tell: Tell, exclude: Sequence[str] = ()) -> bytes:
    """Store the files below `directory` that git does not ignore, as they are now. Raises DirectoryError."""
    with explained(directory):
        checkout = git.checkout_of(directory)
    paths = {path for path in git.repository_paths(directory, tell) if not in_git(path)}
    directories = {path.rpartition(b"/")[0] for path in paths}
    directories.update([parent for path in directories for parent in parents(path)])
    if not paths:
        tell(f"warning: {shown(os.fsencode(directory))} is empty, or git ignores all of it")

    def listed(found: Found) -> bool:
        return found.path in (directories if found.is_directory else paths)

    return _send(directory, store, tell, exclude, listed, checkout)


def download(root: bytes, store: Chunks, directory: Path, tell: Tell) -> None:
    """Write the files of a result to a new or empty directory, and tell its deletions. Raises DirectoryError."""
    check_out(directory)
    gone = deleted(root, store)
    if isinstance(store, NodeChunks):
        store.expect(lambda: size_of(root, store))
    unpack(root, store, directory, tell=tell)
    with Report(tell) as report:
        for path in gone:
            report(os.fsencode(path), "was deleted by the agent")


def _send(
    directory: Path, store: Chunks, tell: Tell, exclude: Sequence[str], wanted: Filter, checkout: Checkout | None
) -> bytes:
    real = Path(os.path.realpath(directory))
    with Report(tell) as report, explained(directory), opened(real) as top:
        excluded = _exclusions(real, exclude)

        def chosen() -> Iterator[Found]:
            for found in walk(top):
                found.enter = not excluded(found) and wanted(found)
                if found.enter:
                    yield found

        if isinstance(store, NodeChunks):
            store.expect(lambda: sum(found.status.st_size for found in chosen() if not found.is_directory))
        if checkout is not None:
            root = pack_repository(real, top, chosen(), store, report, checkout)
        else:
            reader = RelocatingReader(real, packer := Packer(store), report)
            for found in chosen():
                reader.read(found)
            root = packer.finish(origin=origins.name_of(real))
    before = origins.recall(root)
    origins.remember(root, origins.Origin(str(real), list(exclude), before.applied if before else []))
    return root


def _exclusions(directory: Path, exclude: Sequence[str]) -> Filter:
    lines = [pattern[1:] if pattern.startswith("./") else pattern for pattern in exclude]  # as a shell completes it
    with suppress(FileNotFoundError), open(os.fsencode(directory / IGNORE_FILE), "rb") as file:
        data = file.read()
        wide = data.startswith((b"\xff\xfe", b"\xfe\xff"))
        lines[:0] = (
            data.decode("utf-16", "replace") if wide else data.decode("utf-8-sig", "surrogateescape")
        ).splitlines()
    if not lines:
        return lambda found: False
    from pathspec import GitIgnoreSpec  # slow to import, and the node never needs it

    try:
        spec = GitIgnoreSpec.from_lines(lines, backend="simple")
    except (ValueError, re.error) as error:
        raise DirectoryError(f"--exclude or {IGNORE_FILE}: {error}") from error
    return lambda found: spec.match_file(os.fsdecode(found.path) + "/" * found.is_directory)
