"""Run git on a user's own repository or in a scratch directory, never in a directory that an agent controls.

Git runs outside any sandbox, so it is given memory and time limits whenever it reads untrusted data.
"""

from __future__ import annotations

import fcntl
import os
import re
import signal
import subprocess
from codecs import BOM_UTF8
from collections import defaultdict
from collections.abc import Container, Iterable, Mapping
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from functools import cache
from hashlib import sha1
from pathlib import Path
from typing import IO

from zenmesh.common.directories import user_home
from zenmesh.common.manifest import KIB, MIB, Checkout, shown
from zenmesh.files.git.command import git_command, scratch_command
from zenmesh.files.trees.blobs import Blob
from zenmesh.files.trees.errors import DirectoryError, left_out
from zenmesh.files.trees.memo import remembered
from zenmesh.files.trees.paths import MAX_LINKS, parents

# Git sets these variables for hooks. If a hook calls zenmesh, they would select the hook's repository.
OF_A_HOOK = ("GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE", "GIT_COMMON_DIR", "GIT_OBJECT_DIRECTORY", "GIT_PREFIX")
_CAREFUL = ("--no-optional-locks", "-c", "safe.bareRepository=explicit")

MAX_MEMORY = 200 * MIB  # base limit for a resource-limited git process; extended according to its largest input
MAX_CPU_S = 30  # base CPU limit; extended by one second per `_BYTES_PER_S` of the largest input
_COPIES = 4  # a limited git has memory for this many copies of its largest input
_BYTES_PER_S = 2 * MIB
_PATIENCE = 10  # the wall-clock timeout, as a multiple of the CPU limit
_INDEX = 128 * MIB  # the size of the index of a very large repository
_SMALL_WINDOWS = (
    "-c",
    "core.packedGitWindowSize=8m",
    "-c",
    "core.packedGitLimit=32m",
)  # mapped files do not count toward any limit
# A shell sets the limits, because `preexec_fn` can deadlock a threaded process. Limits that the system rejects are
# skipped. macOS has no memory limit, so only the per-allocation GIT_ALLOC_LIMIT applies there.
_WITH_LIMITS = '{ ulimit -c 0; ulimit -d "$1"; ulimit -t "$2"; } 2>/dev/null; shift 2; exec "$@"'
_NO_MEMORY = re.compile(rb"^fatal: .*(?:out of memory|attempting to allocate|cannot allocate memory)", re.I | re.M)
_TRACKED_FILE = b"H 100"  # the tag and the start of the mode, in a row of `ls-files -v --stage`
UNWATCHED = (b"S", b"h", b"s", b"m")  # `ls-files -v` tags: S is skip-worktree, and lowercase is assume-unchanged
_NOT_FOUND = 127  # the shell's exit code for "command not found"
_NO_GIT = "git is required, but it is not installed"


class OverLimit(DirectoryError):
    """Git was stopped because it exceeded its memory or time limit."""

    def __init__(self, limit: str) -> None:
        super().__init__(
            f"git was stopped because it needed more than {limit} for these files. Ask the agent for a smaller change"
        )


@dataclass
class ListedPaths:
    """The paths below a directory that git does not ignore."""

    tracked: set[bytes] = field(default_factory=set)  # some may be missing from the working tree
    untracked: set[bytes] = field(default_factory=set)
    submodules: list[bytes] = field(default_factory=list)  # those that are checked out, with a trailing slash
    foreign: dict[bytes, str] = field(default_factory=dict)  # nested repositories, and why they are not sent
    unwatched: dict[bytes, bytes] = field(default_factory=dict)  # as in `unwatched_in`, with their index IDs


def run(
    directory: Path,
    *arguments: str,
    stdin: bytes = b"",
    codes: Container[int] = (0,),
    scratch: bool = False,
    variables: Mapping[str, str] | None = None,
    stdout: IO[bytes] | int = subprocess.PIPE,
    limited: bool | None = None,
    size: int = 0,
    hooks: bool = False,
) -> subprocess.CompletedProcess[bytes]:
    """Run git, and raise DirectoryError unless its exit code is in `codes`.

    If `scratch` is true, the user's git config is ignored, and `limited` defaults to true. A limited git process
    raises OverLimit if it exceeds its memory or time limit. The limits grow with `size`, the number of bytes that git
    must keep in memory, such as all versions of the largest file.

    Hooks run only if `hooks` is true, which requires the user's consent: see `git_command`.
    """
    if scratch:
        env = {"PATH": os.environ.get("PATH", os.defpath), "GIT_CONFIG_NOSYSTEM": "1", "GIT_ATTR_NOSYSTEM": "1"}
        env["GIT_CEILING_DIRECTORIES"] = str(directory.parent)
    else:
        env = environment()
    env |= {"LC_ALL": "C", **(variables or {})}
    is_limited = scratch if limited is None else limited
    words = [*_CAREFUL, *(_SMALL_WINDOWS if is_limited else ()), *arguments]
    try:
        command = scratch_command(directory, words) if scratch else git_command(directory, words, env, hooks=hooks)
        if is_limited:
            done = _run_limited(command, stdin, stdout, env, size + len(stdin))
        else:
            done = subprocess.run(command, input=stdin, stdout=stdout, stderr=subprocess.PIPE, env=env, check=False)
    except FileNotFoundError as error:
        raise DirectoryError(_NO_GIT) from error
    if done.returncode not in codes:
        if b"not a git repository (or any" in done.stderr:
            raise DirectoryError(f"{directory} is not in a git repository")
        raise DirectoryError(f"git failed in {directory}: {shown(b' '.join(done.stderr.split()))}")
    return done


def environment() -> dict[str, str]:
    """Return the user's environment variables for running git, except for those that git sets for its hooks."""
    return {name: value for name, value in os.environ.items() if name not in OF_A_HOOK}


def top_of(directory: Path) -> Path:
    """Return the root of the working tree that contains `directory`."""
    if not os.path.isdir(directory):
        raise DirectoryError(f"{directory} is not a directory")
    return Path(_line(directory, "rev-parse", "--show-toplevel"))


def directory_of(directory: Path) -> Path:
    """Return the common git directory of the repository that contains `directory`.

    It holds the config and the hooks.
    """
    return (directory / _line(directory, "rev-parse", "--git-common-dir")).resolve()


def path_in_git(place: Path, name: str) -> Path:
    """Return the path at which git stores one of its own files, such as `index`."""
    return place / _line(place, "rev-parse", "--git-path", name)


def ignored_among(directory: Path, paths: list[bytes], scratch: bool = False) -> list[bytes]:
    """Return the subset of `paths` that git would ignore.

    A path in a submodule is matched against that submodule's rules.
    """
    groups = defaultdict(list)
    is_top = cache(lambda one: os.path.lexists(directory / os.fsdecode(one) / ".git"))
    top_above = cache(lambda above: next((one + b"/" for one in parents(above + b"/") if is_top(one)), b""))
    for path in paths:
        top = top_above(path.rpartition(b"/")[0])
        groups[top].append(b"./" + path[len(top) :] + b"\0")  # without "./", a leading colon is pathspec magic
    ignored = []
    for top, rows in groups.items():
        command = "check-ignore", "-z", "--no-index", "--stdin"
        place = directory / os.fsdecode(top)
        answer = run(place, *command, stdin=b"".join(rows), codes=(0, 1), scratch=scratch, limited=True)
        ignored += [top + name[2:] for name in names(answer.stdout)]
    return ignored


def checkout_of(directory: Path, *, for_sending: bool = True) -> Checkout:
    """Return the path of `directory` within its repository, along with the git ignore rules that it inherits.

    Set `for_sending` if the result will be sent to a lender. An ignore file that is reached through a symlink in the
    working tree is then skipped, because the symlink may point to a secret.
    """
    top, prefix = top_of(directory), _line(directory, "rev-parse", "--show-prefix")
    default = os.path.join(os.environ.get("XDG_CONFIG_HOME") or user_home() / ".config", "git/ignore")
    users = _line(top, "config", "--path", "--default", default, "core.excludesFile")
    parts = Path(prefix).parts
    inner = [top.joinpath(*parts[:depth], ".gitignore") for depth in range(len(parts))]
    outer = top / users, top / _line(top, "rev-parse", "--git-path", "info/exclude")
    texts = [b"" if file.is_symlink() else _rules(file) for file in inner] or [b""]  # as git does
    texts[0] = b"".join(_rules(file) for file in outer if not (for_sending and _has_link_in(top, file))) + texts[0]
    return Checkout(os.fsencode(prefix), tuple(texts))


def known_in(directory: Path) -> ListedPaths:
    """List the tracked and untracked files under `directory`, including those in submodules."""
    known, waiting = ListedPaths(), [b""]
    while waiting:
        prefix = waiting.pop()
        options = "-z", "-v", "--stage", "--cached", "--others", "--exclude-standard"
        rows = names(run(directory / os.fsdecode(prefix), "ls-files", *options).stdout)
        files = [row for row in rows if row[:5] == _TRACKED_FILE]  # the common case, so it has a fast path
        start = files[0].index(b"\t") + 1 if files else 0
        known.tracked.update([prefix + row[start:] for row in files])
        for row in [row for row in rows if row[:5] != _TRACKED_FILE]:
            untracked = row.startswith(b"? ")
            path = prefix + (row[2:] if untracked else row.partition(b"\t")[2])
            if path.endswith(b"/"):
                known.foreign[path] = left_out("is a nested repository, not a submodule")
            elif untracked or not row.startswith(b"160000", 2):
                (known.untracked if untracked else known.tracked).add(path)
                if row.startswith(UNWATCHED):
                    known.unwatched[path] = row.split(b" ", 3)[2]
            elif (place := directory / os.fsdecode(path)).is_symlink() or not (place / ".git").exists():
                remedy = "Run `git submodule update --init --recursive` to check it out"
                known.foreign[path] = left_out("is a submodule that is not checked out", f". {remedy}")
            elif path + b"/" not in known.submodules:  # in a merge conflict it is listed up to three times
                known.submodules.append(path + b"/")
                waiting.append(path + b"/")
    return known


def ignored_in(directory: Path) -> tuple[list[bytes], list[bytes]]:
    """Return the tracked files that match an ignore rule, and the ignored untracked files and directories."""
    top, prefix = top_of(directory), os.fsencode(_line(directory, "rev-parse", "--show-prefix"))
    options = "-z", "-t", "--cached", "--others", "--ignored", "--exclude-standard", "--directory"
    rows = names(run(top, "ls-files", *options).stdout)  # run at the root: git fails in an ignored directory
    rows = [row[:2] + row[2 + len(prefix) :] for row in rows if row.startswith(prefix, 2)]
    others = [row[2:].rstrip(b"/") for row in rows if row.startswith(b"? ")]
    above = {b"", *(parent for path in others for parent in parents(path))}  # git lists some parents as well
    return [row[2:] for row in rows if not row.startswith(b"? ")], [path for path in others if path not in above]


def ignores_case(directory: Path) -> bool:
    """Return True if the repository's ignore rules are case-insensitive."""
    return _line(directory, "config", "--bool", "--default", "false", "core.ignoreCase") == "true"


def trusts_modes(directory: Path) -> bool:
    """Return False if git ignores file modes on disk, as on a Windows drive or a network share."""
    return _line(directory, "config", "--bool", "--default", "true", "core.fileMode") == "true"


def index_of(directory: Path) -> Path:
    """Return the path of the index for the working tree that contains `directory`."""
    return path_in_git(directory, "index")


def compares_ctimes(directory: Path) -> bool:
    """Return True unless the user's config makes git ignore changes to a file's ctime or inode."""
    pattern = r"^core\.(trustctime|checkstat)$"
    rows = names(run(directory, "config", "-z", "--get-regexp", pattern, codes=(0, 1)).stdout)
    return all(row.endswith((b"\ntrue", b"\ndefault")) for row in rows)


def branch_of(directory: Path) -> str:
    """Return the branch that is checked out, or ""."""
    return _line(directory, "branch", "--show-current")


def commit_of(directory: Path, name: str) -> str:
    """Resolve `name` to a commit ID, or return "" if there is no such commit."""
    return run(directory, "rev-parse", "-q", "--verify", f"{name}^{{commit}}", codes=(0, 1)).stdout.decode().strip()


def reaches(directory: Path, tips: Iterable[str], commit: str) -> bool:
    """Return True if `commit` is one of `tips` or an ancestor of one. Missing tips are ignored."""
    without = "".join(f"^{tip}\n" for tip in tips).encode()
    return not run(directory, "rev-list", "-1", "--ignore-missing", commit, "--stdin", stdin=without).stdout


def id_of(blob: Blob | None) -> bytes:
    """Return the git object ID of exactly these bytes, or b"" for None."""
    if blob is None:
        return b""
    digest = sha1(b"blob %d\0" % blob.size, usedforsecurity=False)
    for piece in blob.pieces():
        digest.update(piece)
    return digest.hexdigest().encode()


def unwatched_in(directory: Path) -> list[bytes]:
    """Return the tracked files whose edits git ignores: those marked skip-worktree or assume-unchanged.

    In a sparse checkout, the skip-worktree flag hides only a file's deletion. If the file exists on disk, git does
    notice edits to it.

    This function reads only the index. A caller that already has a `ListedPaths` should use its `unwatched` field
    instead.
    """
    rows = names(run(directory, "ls-files", "-z", "-v").stdout)
    return [row[2:] for row in rows if row.startswith(UNWATCHED)]


def filtered_among(top: Path, paths: Iterable[bytes], by: Container[bytes] | None = None) -> set[bytes]:
    """Return the paths whose contents `git add` converts, not counting line-ending conversion.

    If `by` is given, only the filters with those names are considered.
    """
    options = "-z", "--stdin", "filter", "ident", "working-tree-encoding"
    asked = b"".join(path + b"\0" for path in paths)
    rows = names(run(top, "check-attr", *options, stdin=asked, limited=True, size=_INDEX).stdout)
    found = zip(rows[::3], rows[2::3], strict=True)
    return {path for path, how in found if how not in (b"unspecified", b"unset") and (by is None or how in by)}


def rules_in(text: bytes) -> bytes:
    """Return the rules in an ignore file, with comments removed and a newline after each rule."""
    lines = (line.removesuffix(b"\r") for line in text.removeprefix(BOM_UTF8).split(b"\n"))
    return b"".join(line + b"\n" for line in lines if line and not line.startswith(b"#"))


def names(output: bytes) -> list[bytes]:
    """Split the NUL-terminated output of a git command that was run with `-z`."""
    return output.split(b"\0")[:-1]


def _run_limited(
    command: list[str], stdin: bytes, stdout: IO[bytes] | int, env: Mapping[str, str], size: int
) -> subprocess.CompletedProcess[bytes]:
    memory, seconds = MAX_MEMORY + _COPIES * size, MAX_CPU_S + size // _BYTES_PER_S
    shell = "/bin/sh", "-c", _WITH_LIMITS, "sh", str(memory // KIB), str(seconds)
    with ExitStack() as stack:
        watched, held = os.pipe()
        stack.callback(os.close, held)
        stack.callback(os.close, watched)
        process = subprocess.Popen(
            [*shell, *command],
            stdin=subprocess.PIPE,
            stdout=stdout,
            stderr=subprocess.PIPE,
            env={**env, "GIT_ALLOC_LIMIT": str(memory)},
            pass_fds=[watched],
            process_group=0,
        )
        stack.enter_context(process)
        try:
            _end_with_pipe(process.pid, watched)
            output, errors = process.communicate(stdin, timeout=_PATIENCE * seconds)
        except subprocess.TimeoutExpired:
            raise OverLimit(f"{_PATIENCE * seconds} seconds") from None
        finally:
            if process.returncode is None:
                with suppress(OSError):  # macOS rejects this if git has just exited
                    os.killpg(process.pid, signal.SIGKILL)
    if process.returncode in (-signal.SIGKILL, -signal.SIGXCPU):
        raise OverLimit(f"{seconds} seconds of CPU time")
    if process.returncode and _NO_MEMORY.search(errors):
        raise OverLimit(f"{memory // MIB:,} MiB of memory")
    if process.returncode == _NOT_FOUND and errors.startswith(b"sh: "):  # merge-file has this exit code too
        raise DirectoryError(_NO_GIT)
    return subprocess.CompletedProcess(process.args, process.returncode, output, errors)


def _end_with_pipe(group: int, watched: int) -> None:
    """Arrange for a process group to be killed when this process dies, even by SIGKILL.

    `watched` is the read end of a pipe whose write end this process holds. When the write end closes, Linux sends
    SIGIO to the group, which terminates its processes. On other systems, git keeps running until its time limit.
    """
    with suppress(OSError):
        fcntl.fcntl(watched, fcntl.F_SETOWN, -group)
        fcntl.fcntl(watched, fcntl.F_SETFL, os.O_ASYNC)


def _line(directory: Path, *arguments: str) -> str:
    output = remembered((directory, arguments), lambda: run(directory, *arguments).stdout)
    return os.fsdecode(output.removesuffix(b"\n"))


def _has_link_in(top: Path, file: Path) -> bool:
    """Return True if resolving `file` passes through a symbolic link inside the working tree `top`."""
    for _ in range(MAX_LINKS):
        if (link := next((one for one in reversed((file, *file.parents)) if one.is_symlink()), None)) is None:
            return False
        if (folder := link.parent.resolve()).is_relative_to(top) and not folder.is_relative_to(top / ".git"):
            return True
        file = folder / link.readlink() / file.relative_to(link)
    return True


def _rules(file: Path) -> bytes:
    return rules_in(file.read_bytes()) if os.path.isfile(file) else b""
