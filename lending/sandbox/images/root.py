"""Validates an unpacked container image, and builds the mounts that make it a sandbox's root filesystem.

The image is mounted read-only, so new mount points cannot be created in it. If one of its directories needs a new
mount point, the entries of that directory are mounted one by one. As a result, bubblewrap never has to resolve a
symlink in the image.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from lending.sandbox.accounts import with_own_account
from lending.sandbox.images.manifests import BadImage
from lending.sandbox.sandbox import Mount
from zenmesh import files
from zenmesh.coding.presets import PRESETS
from zenmesh.files.trees.disk import opened, walk

MAX_ENTRIES = 500  # the most entries in a directory whose entries are mounted individually
MAX_VARIABLES = 500
MAX_TEXT = 64 * 1024  # bytes of all variables
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"  # the default if the image sets no PATH

_MAX_LINKS = 40
_MAX_ACCOUNTS = 1 << 20  # bytes
_OF_SANDBOX = ("/proc", "/dev", "/sys", "/run", "/tmp")
_LIBRARIES = ("/lib", "/lib64")


@dataclass(frozen=True, slots=True)
class Root:
    """An image's files and environment variables. `name` includes its digest but no tag."""

    name: str
    directory: Path
    variables: Mapping[str, str]

    @property
    def shell(self) -> str:
        """The shell for a coding agent's commands."""
        return "/bin/bash" if _followed(self.directory, "/bin/bash") else "/bin/sh"

    def has(self, path: str) -> bool:
        return _followed(self.directory, path) is not None

    def resolve_file(self, path: str) -> Path | None:
        """Resolve the symlinks in `path` within the image. Return None unless the result is a regular file."""
        real = _followed(self.directory, path)
        return "/" / real.relative_to(self.directory) if real and _kind(real) == stat.S_IFREG else None

    def mounts(self, others: Iterable[Mount]) -> list[Mount]:
        """Return the mounts that expose the image as the sandbox's root filesystem. Raises OSError.

        `others` are the sandbox's other mounts. The image is read-only, so missing mount points cannot be created in
        it. If a directory lacks a required mount point, its entries are therefore mounted one by one.
        """
        taken = dict.fromkeys(map(Path, _OF_SANDBOX)) | {mount.target: mount.source for mount in others}
        missing = [target for target, source in taken.items() if not self._has_place(target, source)]
        return list(self._below(Path("/"), {above for target in missing for above in target.parents}, set(missing)))

    def _has_place(self, target: Path, source: Path | None) -> bool:
        """Return True if the image has a file or directory at `target` on which `source` can be mounted."""
        if source is None or len(target.parts) < 3:
            return False
        steps = [*reversed(target.parents[:-1]), target]
        kinds = [stat.S_IFDIR] * (len(steps) - 1) + [stat.S_IFDIR if source.is_dir() else stat.S_IFREG]
        return all(_kind(self._real(step)) == kind for step, kind in zip(steps, kinds, strict=True))

    def _below(self, directory: Path, entered: set[Path], taken: set[Path]) -> Iterator[Mount]:
        if len(names := os.listdir(self._real(directory))) > MAX_ENTRIES:
            raise OSError(f"its image has more than {MAX_ENTRIES} entries in {directory}")
        for path in (directory / name for name in sorted(names) if directory / name not in taken):
            real = self._real(path)
            if path in entered:
                yield from self._below(path, entered, taken) if _kind(real) == stat.S_IFDIR else ()
            elif _kind(real) == stat.S_IFLNK:
                yield Mount(real.readlink(), path, link=True)
            elif _kind(real) in (stat.S_IFDIR, stat.S_IFREG):
                yield Mount(real, path)

    def _real(self, path: Path) -> Path:
        return self.directory / path.relative_to("/")


def prepare(root: Root) -> None:
    """Validate a newly unpacked image, and prepare it for the sandbox. This blocks. Raises BadImage and OSError."""
    top = root.directory
    if _kind(top) != stat.S_IFDIR:
        raise BadImage("its root is not a directory")
    _defuse(top)
    if len(os.listdir(top)) > MAX_ENTRIES:
        raise BadImage(f"it has more than {MAX_ENTRIES} entries in /")
    if len(root.variables) > MAX_VARIABLES or sum(map(len, (*root.variables, *root.variables.values()))) > MAX_TEXT:
        raise BadImage(f"its environment exceeds the limit of {MAX_VARIABLES} variables or {MAX_TEXT >> 10} KiB")
    _check_system(top)
    etc = _directory(top / "etc")
    for name in ("passwd", "group"):  # PostgreSQL, ssh and others refuse a user without a name
        _write(etc / name, with_own_account(name, _read(etc / name)))
    _write(etc / "profile", b"")  # it would replace the PATH in each login shell
    _write(etc / "hosts", b"")  # with these mount points, /etc takes one mount instead of a hundred
    for path in (Path(path) for preset in PRESETS.values() for path in preset.settings):
        if path.parent.parent == Path("/etc"):
            _directory(etc / path.parent.name)


def _defuse(top: Path) -> None:
    """Make an unpacked image safe to use: make it readable by its owner, and remove special files.

    Setuid and setgid bits are cleared, because they would grant access to the lender's account.
    """
    top.chmod(0o755)
    files.disk_usage(top)  # this makes each directory readable
    with opened(top) as handle:
        for found in walk(handle):
            if found.problem:
                raise BadImage(f"one of its entries {found.problem}")
            mode = found.status.st_mode
            if stat.S_ISREG(mode) and (safe := mode & 0o755 | 0o400) != stat.S_IMODE(mode):
                os.chmod(found.name, safe, dir_fd=found.parent)
            elif not (stat.S_ISREG(mode) or stat.S_ISDIR(mode) or stat.S_ISLNK(mode)):
                os.unlink(found.name, dir_fd=found.parent)


def _check_system(top: Path) -> None:
    names = [
        name for path in _LIBRARIES if (real := _followed(top, path)) and real.is_dir() for name in os.listdir(real)
    ]
    has_glibc = any(name.startswith(("ld-linux", "ld64.so")) for name in names)
    is_musl = any(name.startswith("ld-musl") for name in names)
    if not has_glibc or (is_musl and _followed(top, "/etc/alpine-release")):  # gcompat has a stand-in for the loader
        has = "is based on musl (like Alpine)" if is_musl else "has no C library"
        raise BadImage(
            f"it {has}, but coding agents require glibc: in .zenmesh.toml, specify a Debian or Ubuntu image, such as"
            ' a -slim tag, or disable the image with image = ""'
        )
    if _followed(top, "/bin/sh") is None:
        raise BadImage(
            "it has no /bin/sh, which is required to run the setup and check commands: use an image with a shell"
        )


def _followed(top: Path, path: str) -> Path | None:
    """Resolve `path` inside the image, or return None. Symlinks cannot escape the image."""
    here, ahead, links = list[str](), path.split("/"), 0
    while ahead:
        if (name := ahead.pop(0)) in ("", ".", ".."):
            del here[len(here) - (name == "..") :]
        elif (kind := _kind(real := top.joinpath(*here, name))) is None or links > _MAX_LINKS:
            return None
        elif kind == stat.S_IFLNK:
            target, links = os.readlink(real), links + 1
            here, ahead = [] if target.startswith("/") else here, [*target.split("/"), *ahead]
        else:
            here.append(name)
    return top.joinpath(*here)


def _kind(path: Path) -> int | None:
    with suppress(OSError):
        return stat.S_IFMT(os.lstat(path).st_mode)
    return None


def _directory(path: Path) -> Path:
    if _kind(path) != stat.S_IFDIR:
        files.remove(path)
        path.mkdir()
    path.chmod(0o755)
    return path


def _read(path: Path) -> bytes:
    if _kind(path) != stat.S_IFREG:
        return b""
    with path.open("rb") as file:
        return file.read(_MAX_ACCOUNTS)


def _write(path: Path, content: bytes) -> None:
    files.remove(path)
    path.write_bytes(content)
