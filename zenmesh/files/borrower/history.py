"""Pack the history of the borrower's branch, with its tags and the default branch.

History is sent as a series of git packs, called layers. The layers of the last upload are recorded in the state
directory. The next upload reuses the layers that are still part of the history, and packs only the newer commits.
"""

from __future__ import annotations

import os
import re
import tempfile
from collections import defaultdict
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

import msgspec

from zenmesh.common.manifest import CHUNK, Listing, ManifestError, chunks_of_page, hashes_of
from zenmesh.common.structs import prepare
from zenmesh.files.borrower import origins
from zenmesh.files.git import git
from zenmesh.files.git.commits import History, Sent, write_files
from zenmesh.files.trees.errors import DirectoryError
from zenmesh.files.trees.node import NodeChunks
from zenmesh.files.trees.store import Chunks

MAX_LAYERS = 16
RECENT = 32  # this many recent commits may still be rewritten, if no remote has them
_DELETED = b"0" * 40
_AS_STORED = {"GIT_NO_REPLACE_OBJECTS": "1", "GIT_GRAFT_FILE": os.devnull + "/none"}
_USUAL_DEFAULTS = "refs/remotes/origin/main", "refs/remotes/origin/master", "refs/heads/main", "refs/heads/master"


class _Layer(msgspec.Struct):
    tips: list[str]  # the layer has the objects of these commits, except those in earlier layers
    shallow: tuple[str, ...]
    listing: Listing
    chunks: bytes  # the hashes of its pages and contents


def check_history(top: Path, prefix: bytes, head: str) -> None:
    """Raise DirectoryError if the history of `head` cannot be sent."""
    if prefix:
        raise DirectoryError(
            "--history requires the whole repository, not a subdirectory: pass the repository root to --repo"
        )
    if len(head) != 40:
        raise DirectoryError("--history is not supported for SHA-256 repositories")
    tips = _commits([head, *_branches(top).values()])
    partial = git.run(
        top, "config", "--get-regexp", r"^(extensions\.partialclone|remote\..*\.promisor)$", codes=(0, 1)
    )
    if partial.stdout and b"\n?" in _run(top, "rev-list", "--objects", "--missing=print", "--stdin", stdin=tips):
        advice = "use a full clone, run `git fetch --refetch --no-filter` (git 2.36 or newer), or omit --history"
        raise DirectoryError(f"this is a partial clone, and some files in its history are missing: {advice}")


def paths_in_history(top: Path, head: str, sent: Iterable[str] = ()) -> dict[bytes, set[bytes]]:
    """Map each path that was changed in the history of `head` or the default branch to its blob IDs.

    Commits that are reachable from the commits in `sent` are skipped.
    """
    revisions = _commits([head, *_branches(top).values()], sent)
    commits = _run(top, "rev-list", "--ignore-missing", "--stdin", stdin=revisions)
    options = "--stdin", "-r", "-z", "-c", "--root", "--raw", "--no-commit-id"
    rows = [row for row in git.names(_run(top, "diff-tree", *options, stdin=commits)) if row]
    paths = defaultdict[bytes, set[bytes]](set)
    for change, path in zip(rows[::2], rows[1::2], strict=True):
        paths[path] |= {change.split()[-2]} - {_DELETED}
    return dict(sorted(paths.items()))


def pack_history(top: Path, head: str, store: Chunks) -> tuple[History, list[Listing]]:
    """Store the git history of the commit `head` as git packs.

    Return the history's refs, and the listings of the stored packs, which the caller adds to `Root.git`.
    """
    branches = _branches(top)
    tips = [head, *branches.values()]
    tags = _refs(top, *(f"--merged={tip}" for tip in tips), "refs/tags")
    boundary = top / os.fsdecode(_run(top, "rev-parse", "--git-path", "shallow").removesuffix(b"\n"))
    shallow = tuple(boundary.read_text().split()) if boundary.exists() else ()
    note = origins.state_directory() / "history" / origins.name_of(top).hex()
    layers = _reusable(note, top, tips, shallow, store)
    default = next((name for name in branches if name.startswith("refs/remotes/")), "")
    # Commits that are not on the default branch are often rewritten, so they get their own layer. In a repository
    # without a remote, the default branch's recent commits also get their own layer.
    main = list(branches.values())[:1]
    settled = [] if default or layers else _settled(top, (main or tips)[0])
    for wanted in filter(None, (settled, main, tips)):
        known = [tip for layer in layers for tip in layer.tips]
        if _run(top, "rev-list", "-1", "--stdin", stdin=_commits(wanted, known)):
            listing = _pack(top, _commits(wanted, known), store)
            store.settle()
            pages = hashes_of(listing.pages)
            chunks = [name for page in pages for name in chunks_of_page(store.get(page))]
            layers.append(_Layer(wanted, shallow, listing, b"".join(dict.fromkeys(pages + chunks))))
    origins.write_note(note, msgspec.msgpack.encode(layers))
    sections = [layer.listing for layer in layers]
    if tags:
        sections.append(_pack(top, _commits(tags.values(), tips), store))
    return History(branches | tags, default, shallow), sections


def was_sent(commit: str, record: Sent | None, place: Path) -> bool:
    """Return True if `commit` is part of the history that the agent received."""
    if not (record and record.history and re.fullmatch("[0-9a-f]{40}", commit)):
        return False
    return git.commit_of(place, commit) == commit and git.reaches(
        place, [record.head, *record.history.refs.values()], commit
    )


def hidden_files(top: Path) -> list[bytes]:
    """Return the tracked files that the agent's `git status` would wrongly show as modified.

    These files are marked skip-worktree or assume-unchanged, or use a git filter. The agent's repository does not
    have those settings.
    """
    return git.unwatched_in(top) + sorted(git.filtered_among(top, git.names(_run(top, "ls-files", "-z"))))


def _branches(top: Path) -> dict[str, str]:
    """Return the refs of the default branch, both remote and local."""
    named = git.run(top, "symbolic-ref", "-q", "refs/remotes/origin/HEAD", codes=(0, 1, 128)).stdout.strip()
    names = [os.fsdecode(named)] * bool(named) + list(_USUAL_DEFAULTS)
    found = _refs(top, *names)
    if (first := next((name for name in names if name in found), None)) is None:
        return {}
    local = first.replace("refs/remotes/origin/", "refs/heads/", 1)
    return {first: found[first]} | {name: tip for name, tip in _refs(top, local).items() if name == local}


def _settled(top: Path, tip: str) -> list[str]:
    """Return the ancestor that is `RECENT` commits behind `tip`, or the root commit if the history is shorter.

    The result is a list with one element.
    """
    return _run(top, "rev-list", "--first-parent", f"-{RECENT + 1}", tip, "--").decode().split()[-1:]


def _refs(top: Path, *arguments: str) -> dict[str, str]:
    rows = _run(top, "for-each-ref", "--format=%(refname) %(objectname)", *arguments).splitlines()
    return {name.decode("latin-1"): tip.decode() for name, tip in map(bytes.split, rows)}


def _reusable(note: Path, top: Path, tips: list[str], shallow: tuple[str, ...], store: Chunks) -> list[_Layer]:
    """Return the git packs ("layers") from the last upload of the history that can be reused, oldest first.

    A layer is reusable if it is still in the store, its commits are reachable from `tips`, and all older layers are
    reusable too.
    """
    layers: list[_Layer] = []
    with suppress(OSError, msgspec.DecodeError, DirectoryError, ManifestError):
        old = msgspec.msgpack.decode(note.read_bytes(), type=list[_Layer])
        for layer in old[: _large(old)] if len(old) >= MAX_LAYERS else old:
            if not isinstance(store, NodeChunks) or layer.shallow != shallow or store.missing(layer.chunks):
                break
            if _run(top, "rev-list", "-1", "--stdin", stdin=_commits(layer.tips, tips)):
                break
            layers.append(layer)
    return layers


def _large(layers: list[_Layer]) -> int:
    """Return how many of the oldest git packs in `layers` to keep when the history has too many packs.

    The oldest pack is always kept. Each following pack is kept as long as it is at least as large as all newer packs
    combined. At most half of `MAX_LAYERS` packs are kept.
    """
    sizes = [layer.listing.size for layer in layers]
    return next((at for at in range(1, MAX_LAYERS // 2) if sizes[at] < sum(sizes[at + 1 :])), MAX_LAYERS // 2)


def _pack(top: Path, revisions: bytes, store: Chunks) -> Listing:
    with tempfile.TemporaryDirectory(prefix="zenmesh-") as scratch:
        pack = Path(scratch, "history.pack")
        with pack.open("wb") as file:
            options = "--revs", "--stdout", "--delta-base-offset", "--quiet"
            git.run(top, "pack-objects", *options, stdin=revisions, stdout=file, variables=_AS_STORED)
        command = "index-pack", "--object-format=sha1"  # outside a repository, git would use its default hash
        indexed = git.run(Path(scratch), *command, pack.name, scratch=True, limited=False)  # trusted local data
        name = indexed.stdout.decode().strip()
        if isinstance(store, NodeChunks):
            store.expect(lambda: pack.stat().st_size)
        return write_files({f"pack-{name}{end}": _pieces(pack.with_suffix(end)) for end in (".idx", ".pack")}, store)


def _pieces(path: Path) -> Iterable[bytes]:
    with path.open("rb") as file:
        yield from iter(lambda: file.read(CHUNK), b"")


def _commits(wanted: Iterable[str], without: Iterable[str] = ()) -> bytes:
    return "".join([*(f"{one}\n" for one in wanted), *(f"^{one}\n" for one in without)]).encode()


def _run(top: Path, *arguments: str, stdin: bytes = b"") -> bytes:
    return git.run(top, *arguments, stdin=stdin, variables=_AS_STORED).stdout


prepare(_Layer)
