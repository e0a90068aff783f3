"""Implements `zenmesh home export` and `home restore`: save a home to an archive, and recreate it from one.

The archive is an uncompressed tar of the home's files, in sorted order. A final MANIFEST entry lists the size and
SHA-256 of each file. A restore verifies everything first, so it either succeeds completely or changes nothing. The
archive excludes runtime files (lock, socket, agents' directories and logs), files set aside as damaged and, unless
requested, every copy of the root key.

Symlinks are followed, for example to keys on an encrypted disk, and the archive stores the contents of their targets.
Agent programs keep their hidden files, symlinks and execute permission.

The state in an archive may be out of date. A node that resumed from that state would sign log positions that it had
already signed, and so fork its log. To prevent this, a restored home is marked and must start in a new term. Access
grants are not archived, so that a restore cannot bring back revoked grants.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import re
import shutil
import stat
import tarfile
from collections.abc import Iterator, Mapping
from pathlib import Path, PurePosixPath

from bootstrap.home import checksummed_file
from bootstrap.home.defaults import read_defaults, write_defaults
from bootstrap.home.format import CONFIG, FILE, LOCK, mark_unfinished
from bootstrap.home.home import Home
from bootstrap.home.keyfiles import holds_root_key
from mesh.storage.files import FILE_MODE, POSIX, disk_errors, replace_file
from wire.errors import ConfigError
from zenmesh.coding.presets import PRESETS

MANIFEST = "MANIFEST"
ARCHIVED_CONFIG = "config.archived.toml"  # where the archive's config.toml is saved if the home already has one

_KIND = "home archive"
_UNPACKED = ".unpacked"  # inside the new home, which may be the only writable directory on that disk
_LEFT_OUT = re.compile(
    r"lock|restored|config\.archived\.toml|access|service\.env|lost\+found|control\..*|.*\.damaged|[^/]*\.tar"
    rf"|node\.log(\.1)?|({'|'.join(PRESETS)})\.key"  # API keys saved by a first chat
    r"|recovery\.json"  # a restored home needs a recovery of its own
    r"|(?!agents/)(.*/)?\..*"  # hidden files: unfinished writes, and files of editors and desktops
    r"|agents/(\.private|[^/]+(/(work|task|out)|-standby/\d+|\.log(\.1)?))"
)
_PART = r"(?!\.\.?(?:/|$))[^/\x00-\x1f\ud800-\udfff]+"
_SAFE = re.compile(rf"(?!.*: ){_PART}(/{_PART})*")  # relative, without `..`, and fits one line of the manifest
_AGENTS = "agents/"
_REMEDY = "use a different archive"


def export_home(home: Home, file: Path, *, with_root_key: bool = False) -> list[str]:
    """Export `home` to the new archive `file` (mode 0600, as it contains keys). Return the archived file names.

    Raises:
        HomeInUse: the node is running.
        ConfigError: `file` already exists, or the home has a file whose name cannot be archived.
        StoreError: a disk operation failed.
    """
    if file.exists():
        raise ConfigError(
            str(file),
            "present",
            "the file already exists, and archives are never overwritten; choose a different name",
        )
    manifest: dict[str, str] = {}
    with home.lock(), disk_errors(file):
        replace_file(file, _archive(home.path, manifest, with_root_key=with_root_key))
    return list(manifest)


def restore_home(file: Path, path: Path) -> Home:
    """Restore the archive `file` to a new home at `path`. An existing config.toml at `path` is kept.

    Raises:
        ConfigError: the archive is unreadable, damaged or not a home archive, or `path` is not empty.
        StoreError: a disk operation failed.
    """
    home = Home(path.expanduser().resolve())
    unpacked = Home(home.path / _UNPACKED)
    with home.making():
        mark_unfinished(home.path, [_UNPACKED])
        with disk_errors(unpacked.path):
            POSIX.make_directory(unpacked.path)
        _extract(file, unpacked.path)
        unpacked.mark_restored()
        version = unpacked.check_format()
        if home.has_config:
            _fit_to_config(unpacked, home)
        _move_up(unpacked, home)
        home.mark_format(version)
    return home


def _fit_to_config(unpacked: Home, home: Home) -> None:
    """Prepare the extracted archive `unpacked` for a restore into `home`, which already has a config.toml.

    The archived config.toml is renamed so that it does not replace the existing one. The swarm name and project name
    from the archived file are copied to `config.defaults`.
    """
    archived = read_defaults(unpacked.path) | unpacked.given_settings()
    names = {name: archived[name] for name in ("swarm", "project") if name in archived}
    settings = read_defaults(unpacked.path) | names
    home.check_settings(settings)
    write_defaults(unpacked.path, settings)
    if unpacked.has_config:
        with disk_errors(unpacked.path):
            POSIX.rename(unpacked.config_file, unpacked.path / ARCHIVED_CONFIG)


def _move_up(unpacked: Home, home: Home) -> None:
    """Move the extracted and verified files, except the `format` file, from `unpacked` into `home`.

    config.toml is moved last. The cleanup after an interrupted restore never deletes a config.toml. If the file were
    moved earlier, a failed restore could leave it in `home`.
    """
    with disk_errors(home.path):
        names = sorted(set(os.listdir(unpacked.path)) - {FILE, LOCK, CONFIG})
        mark_unfinished(home.path, [_UNPACKED, *names])
        for name in [*names, CONFIG] if unpacked.has_config else names:
            POSIX.rename(unpacked.path / name, home.path / name)
        shutil.rmtree(unpacked.path)
        POSIX.sync_directory(home.path)


def _files_of(directory: Path, within: str = "") -> Iterator[str]:
    """Yield the relative names of the files that belong in a home's archive, sorted."""
    with disk_errors(directory):
        names = sorted(os.listdir(directory))
    for name in names:
        path, inner = directory / name, within + name
        if _LEFT_OUT.fullmatch(inner) or (within == _AGENTS and _is_workspace(path)):
            continue
        if path.is_dir() and not _is_kept_link(path, inner):
            yield from _files_of(path, f"{inner}/")
        elif path.is_file() or path.is_symlink():
            if not _SAFE.fullmatch(inner):
                raise ConfigError(
                    str(path), "not exported", "its name cannot be stored in an archive; rename the file"
                )
            yield inner


def _is_workspace(path: Path) -> bool:
    """Return True for an agent's workspace, which contains borrowers' files and the output of their tasks."""
    return (path.parent / ".private" / "agents" / path.name).is_dir()


def _is_kept_link(path: Path, name: str) -> bool:
    return name.startswith(_AGENTS) and path.is_symlink()


def _archive(home: Path, manifest: dict[str, str], *, with_root_key: bool) -> Iterator[bytes]:
    """Yield the bytes of the archive, file by file, and record each file in `manifest`."""
    for name in _files_of(home):
        path = home / name
        info = tarfile.TarInfo(name)
        data = b""
        with disk_errors(path):
            if _is_kept_link(path, name):
                info.type, info.linkname = tarfile.SYMTYPE, os.readlink(path)
            else:
                data = path.read_bytes()
                info.mode = FILE_MODE | path.stat().st_mode & stat.S_IXUSR
        if with_root_key or not holds_root_key(data):
            manifest[name] = _fingerprint(info, data)
            yield from _entry(info, data)
    info = tarfile.TarInfo(MANIFEST)
    info.mode = FILE_MODE
    yield from _entry(info, checksummed_file.render(_KIND, manifest))
    yield bytes(2 * tarfile.BLOCKSIZE)


def _entry(info: tarfile.TarInfo, data: bytes) -> Iterator[bytes]:
    info.size = len(data)
    yield info.tobuf(tarfile.PAX_FORMAT)
    yield data
    yield bytes(-len(data) % tarfile.BLOCKSIZE)


def _fingerprint(info: tarfile.TarInfo, data: bytes) -> str:
    content = b"link to " + os.fsencode(info.linkname) if info.issym() else data
    return f"{len(content)} {hashlib.sha256(content).hexdigest()}"


def _extract(file: Path, directory: Path) -> None:
    """Extract the archive into `directory` and verify the files against its manifest."""
    found: dict[str, str] = {}
    links: dict[Path, str] = {}  # created last, so that no file is written through a link
    manifest: Mapping[str, str] | None = None
    with _readable(file), tarfile.open(file, "r:") as archive:
        for member in archive:
            name, target = member.name, directory / PurePosixPath(member.name)
            is_link = member.issym() and name.startswith(_AGENTS)
            if not (member.isreg() or is_link) or not _SAFE.fullmatch(name) or name in found or manifest is not None:
                raise _bad(file, f"unexpected entry {name!r} in a home archive")
            content = None if is_link else archive.extractfile(member)
            data = b"" if content is None else content.read()
            if name == MANIFEST:
                manifest = checksummed_file.parse(_KIND, data)
                continue
            found[name] = _fingerprint(member, data)
            with disk_errors(target):
                POSIX.make_directory(target.parent)
                if is_link:
                    links[target] = member.linkname
                    continue
                replace_file(target, [data])
                target.chmod(FILE_MODE | member.mode & stat.S_IXUSR)
    for target, linked in links.items():
        with disk_errors(target):
            target.symlink_to(linked)
    if manifest is None:
        raise _bad(file, "the archive is truncated")
    for name in sorted(found.keys() | manifest.keys()):
        if found.get(name) != manifest.get(name):
            raise _bad(file, f"{name!r} was modified after the export")


@contextlib.contextmanager
def _readable(file: Path) -> Iterator[None]:
    """Convert tarfile and I/O errors to a ConfigError for `file`."""
    try:
        yield
    except FileNotFoundError:
        raise ConfigError(str(file), "missing", _REMEDY) from None
    except (tarfile.TarError, ValueError) as error:
        raise _bad(file, str(error)) from None
    except OSError as error:
        raise ConfigError(str(file), "unreadable", f"{error.strerror or error}; {_REMEDY}") from None


def _bad(file: Path, detail: str) -> ConfigError:
    return ConfigError(str(file), "damaged", f"{detail}; {_REMEDY}")
