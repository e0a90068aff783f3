"""Directory trees for tests: write them, read them back, draw random ones, and lend them without a network."""

from __future__ import annotations

import fnmatch
import itertools
import os
import random
import stat
import subprocess
from collections.abc import Callable, Mapping
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

from lending.storage.chunks import MissingChunk
from zenmesh import files
from zenmesh.common.manifest import CHUNK, SMALL

LINES = "".join(f"line {number}\n" for number in range(1, 21))
NAMES = ("a", "b", "a.b", "a-b", "-rf", "two words", "line\nbreak", "grüße", os.fsdecode(b"\xff"), ":x", '"', "...")


class MemoryChunks:
    """A chunk store in memory, for tests that need no disk."""

    def __init__(self) -> None:
        self.chunks: dict[bytes, bytes] = {}

    def put(self, chunk: bytes) -> bytes:
        name = sha256(chunk).digest()
        self.chunks[name] = chunk
        return name

    def settle(self) -> None: ...

    def get(self, name: bytes) -> bytes:
        if name not in self.chunks:
            raise MissingChunk(name)
        return self.chunks[name]


def sh(directory: Path, script: str, stdin: bytes = b"") -> str:
    """Run a shell script, with a git that has no settings of the developer. Return what it printed."""
    env = {"PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1", "GIT_ALLOW_PROTOCOL": "file"}
    env |= {f"GIT_{who}_{what}": "bob" for who in ("AUTHOR", "COMMITTER") for what in ("NAME", "EMAIL")}
    done = subprocess.run(
        ["sh", "-ec", script], cwd=directory, env=env, input=stdin, capture_output=True, check=False
    )
    assert done.returncode == 0, done.stderr
    return os.fsdecode(done.stdout)


def write(top: Path, texts: Mapping[str, str]) -> Path:
    for name, text in texts.items():
        (top / name).parent.mkdir(parents=True, exist_ok=True)
        (top / name).write_text(text)
    return top


def repository(top: Path, texts: Mapping[str, str]) -> Path:
    sh(write(top, texts), "git init -q --template=; git add -A; git -c maintenance.auto=false commit -qm first")
    return top


def named(top: Path, pattern: str) -> list[Path]:
    """Find files by name where a node deletes meanwhile. `Path.rglob` fails if a directory vanishes under it."""
    return [Path(folder, name) for folder, _, names in os.walk(top) for name in fnmatch.filter(names, pattern)]


def read_files(top: Path) -> dict[Path, bytes]:
    """Read all regular files under `top`, skipping those that a running node deletes in the meantime."""
    contents = {}
    for path in named(top, "*"):
        with suppress(FileNotFoundError):
            if stat.S_ISREG(path.lstat().st_mode):
                contents[path] = path.read_bytes()
    return contents


def exactly(top: Path) -> dict[str, tuple[int, int, bytes]]:
    """Return the mode, time and contents of everything below `top`."""
    found = {}
    for folder, directories, others in os.walk(top):
        for path in (Path(folder, name) for name in directories + others):
            status = path.lstat()
            data = os.readlink(bytes(path)) if path.is_symlink() else path.read_bytes() if path.is_file() else b""
            found[str(path.relative_to(top))] = status.st_mode, status.st_mtime_ns, data
    return found


def as_git_sees(top: Path) -> dict[str, tuple[int, bytes]]:
    """Return the kind and contents of the files and links outside of `.git`."""
    return {
        path: (stat.S_IFMT(mode) | mode & 0o100, data)
        for path, (mode, _, data) in exactly(top).items()
        if not stat.S_ISDIR(mode) and ".git" not in path.split("/")
    }


def scramble(top: Path, draw: random.Random, steps: int = 15, *, any_link: bool = False) -> None:
    """Add, replace, edit, rename and delete things below `top` at random."""
    for _ in range(steps):
        present = [top / path for path in sorted(exactly(top)) if not path.startswith(".git")]
        real = [path for path in present if not path.is_symlink()]
        path = draw.choice([top, *(path for path in real if path.is_dir())]) / draw.choice(NAMES)
        files.remove(path)
        other = draw.choice([path for path in real if path.is_file()] or [None])
        step = draw.choice(["text", "bytes", "directory", "directory", "link", "rename", "mode", "edit", "delete"])
        if step == "directory":
            path.mkdir(draw.choice([0o700, 0o755]))
        elif step == "link" and (any_link or path.name not in NAMES[:3]):  # `git apply` cannot handle a loop
            path.symlink_to(draw.choice([*NAMES[:3], "./a", *(["/no/such", "../../..", "a/../.."] * any_link)]))
        elif step == "bytes":
            path.write_bytes(draw.randbytes(draw.choice([0, 1, 100, 100, 70_000, SMALL, CHUNK + 1])))
        elif step == "text" or other is None:
            path.write_bytes(LINES.encode() + draw.choice([b"", b"no end", b"crlf\r\n"]))
            os.utime(path, ns=(0, draw.randrange(10**18)))
        elif step == "rename":
            other.rename(path)
        elif step == "mode":
            other.chmod(draw.choice([0o600, 0o640, 0o700, 0o755]))
        elif step == "edit":
            other.write_bytes(b"edited\n" + other.read_bytes())
        else:
            other.unlink()


def killed_at(step: int, work: Callable[[], object]) -> bool:
    """Run `work` in a child process that dies before rename number `step`. Return False if it never got that far."""
    if not (child := os.fork()):
        rename, count = os.rename, itertools.count()
        os.rename = lambda *names, **places: os._exit(9) if next(count) == step else rename(*names, **places)
        try:
            work()
        finally:
            os._exit(0)
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 9


class LentDirectory:
    """A borrower's directory on which a test runs an agent's turns. `task` is the agent's working directory."""

    def __init__(self, directory: Path, task: Path) -> None:
        self.directory, self.task = directory, task
        self.store = MemoryChunks()
        self.told: list[str] = []
        self.sent = self.result = b""

    def turn(self, agent: str | Callable[[Path], object], *exclude: str) -> object:
        """Send the repository or the next turn's files, run `agent`, and pack its changes. Return its output."""
        if self.sent:
            self.sent = files.send_next_turn(self.sent, self.result, self.store, self.told.append, exclude=exclude)
        else:
            self.sent = files.send_repository(self.directory, self.store, self.told.append, exclude)
        files.remove(self.task)
        baseline = files.receive(self.sent, self.store, self.task, repo=True)
        said = sh(self.task, agent) if isinstance(agent, str) else agent(self.task)
        self.result = files.pack_changes(self.task, self.store, baseline, self.told.append)
        return said

    def diff(self) -> bytes:
        return files.diff(self.sent, self.result, self.store, self.told.append)

    def changes(self) -> dict[str, str]:
        return {one.path: one.status for one in files.changes(self.sent, self.result, self.store, self.told.append)}

    def apply(self, directory: Path | None = None) -> list[files.Change]:
        return files.apply(self.sent, self.result, self.store, self.told.append, directory)
