"""Write releases to a node's home, record the current release of each pool, and delete the unused ones.

    agents/.private/releases/current.json    the ID of each agent type's current release
    agents/.private/releases/checked.json    the IDs of each type's last two releases that passed the node's checks
    agents/.private/releases/ID/             one release; see `zenmesh/common/release_imports.py`

The first half of a release's ID is a hash of its content, which is the same on every machine. The second half also
covers the paths and modification times of its files. Deploying unchanged code therefore restarts no worker.
"""

from __future__ import annotations

import fcntl
import hashlib
import json
import os
import shutil
import sys
import tempfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, replace
from pathlib import Path, PurePosixPath
from typing import TypeVar

import msgspec

from bootstrap.daemon.releases.contents import Contents, find_imports, is_secret
from bootstrap.daemon.worker_code import fingerprint, function_of
from bootstrap.home.config import concurrency_conflict
from bootstrap.home.home import Home
from lending.protocol.effects.agent_io import Engine, Pool
from lending.sandbox.program import INHERITED, PYTHON, crowded_directories
from lending.sandbox.sandbox import is_below
from mesh.storage.files import POSIX, disk_errors, replace_file
from wire.errors import UsageError, ZenmeshError
from zenmesh import files
from zenmesh.common.release_imports import FILES, MANIFEST

_CURRENT = "current.json"
_CHECKED = "checked.json"
_HALF = 8  # digits of a release's ID
_CONCURRENCY = "concurrency"  # in the directory of a release
_HOSTED = "hosted"  # the same

Value = TypeVar("Value")


def has_same_content(release_id: str, others: Iterable[str]) -> bool:
    """Return True if a release has the same function, file contents and installed packages as one of `others`."""
    return any(one[:_HALF] == release_id[:_HALF] for one in others if one)


@dataclass(frozen=True, slots=True, kw_only=True)
class Manifest:
    """Describes a release. All paths are those of the original files."""

    settings: list[str]  # the pool's settings that determine what is copied
    directories: list[str]  # the directories on `sys.path` whose modules were copied
    entries: list[str]  # the copied top-level modules, packages and metadata
    archives: list[str]  # the copied zip files
    names: list[str]  # the copied modules that are outside `directories`
    origins: list[str]  # the file of each of `names`
    installed: list[str]  # the directories of installed packages, which are not copied
    shared: list[str]  # for Ray workers, which cannot read the copy: the parts of `entries` that have no secrets


@dataclass(frozen=True, slots=True)
class Release:
    """An immutable copy of a worker's code."""

    directory: Path
    manifest: Manifest

    @property
    def id(self) -> str:
        return self.directory.name

    @property
    def concurrency(self) -> int:
        """The concurrency that the function declares. It is known only once the release has been started."""
        with suppress(OSError, ValueError):
            return max(1, int((self.directory / _CONCURRENCY).read_bytes()))
        return 1

    def record_concurrency(self, concurrency: int) -> None:
        """Store the concurrency that the function declares. Raises StoreError."""
        if concurrency != self.concurrency:
            self._record(_CONCURRENCY, concurrency)

    @property
    def hosted(self) -> bool | None:
        """Whether the function declares that it is hosted. None if it does not say, or has never been started."""
        with suppress(OSError):
            return (self.directory / _HOSTED).read_bytes() == b"1"
        return None

    def record_hosted(self, hosted: bool | None) -> None:
        """Store whether the function declares that it is hosted. Raises StoreError."""
        if hosted is None and self.hosted is not None:  # the value may come from an environment variable
            with disk_errors(self.directory):
                (self.directory / _HOSTED).unlink()
        elif hosted is not None and hosted != self.hosted:
            self._record(_HOSTED, hosted)

    def _record(self, name: str, value: int) -> None:
        with disk_errors(self.directory):
            replace_file(path := self.directory / name, [b"%d" % value])
            _give_to_owner(self.directory.parents[3], [path])

    def fits(self, pool: Pool) -> bool:
        """Return True if this release was made for a pool with the same function, search path and sandbox."""
        return self.manifest.settings == _settings(pool)

    def applied_to(self, pool: Pool) -> Pool:
        """Return `pool` with the settings that make its agents run this release."""
        manifest, pool = self.manifest, replace(pool.with_hosting(self.hosted), code_version=self.id)
        if pool.engine is Engine.LOCAL:
            pool = replace(pool, release=str(self.directory))
        if not (pool.sets_concurrency or concurrency_conflict(shared := replace(pool, concurrency=self.concurrency))):
            pool = shared
        if not pool.confined:
            return pool
        return replace(pool, released=tuple(manifest.entries), libraries=(*manifest.installed, *manifest.shared))


class ReleaseStore:
    """The releases in a node's home. All methods block."""

    def __init__(self, home: Home) -> None:
        self._directory = home.agents / ".private" / "releases"

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Exclude other processes. While the node is stopped or starting, `lend` writes to the store itself."""
        with disk_errors(self._directory):
            self._directory.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._directory.mkdir(mode=0o700, exist_ok=True)
            handle = os.open(self._directory, os.O_RDONLY)
        try:
            fcntl.flock(handle, fcntl.LOCK_EX)
            yield
        finally:
            os.close(handle)

    def exists(self) -> bool:
        return self._directory.exists()

    def current(self) -> dict[str, Release]:
        """Return the current release of each agent type. A release that has been deleted or damaged is omitted."""
        ids = self._read(_CURRENT, dict[str, str])
        return {type_: release for type_, id_ in ids.items() if (release := self.find(id_))}

    def find(self, id_: str) -> Release | None:
        with suppress(OSError, ValueError, msgspec.MsgspecError):
            manifest = json.loads((self._directory / id_ / MANIFEST).read_bytes())
            return Release(self._directory / id_, msgspec.convert(manifest, Manifest))
        return None

    def checked(self) -> dict[str, list[str]]:
        """Return the ID of each type's last checked release, followed by that of the previous content, if any.

        A type's first release counts as checked, because it has replaced nothing.
        """
        first = {type_: [id_] for type_, id_ in self._read(_CURRENT, dict[str, str]).items()}
        return first | self._read(_CHECKED, dict[str, list[str]])

    def set_current(self, releases: Mapping[str, Release], checked: Iterable[str] = ()) -> None:
        """Record the current releases of all types, and which of them have just been checked. Raises StoreError."""
        ids = {type_: release.id for type_, release in releases.items()}
        history = {type_: [id_] for type_, id_ in ids.items()} | self.checked()
        for type_ in ids.keys() & checked:
            earlier = (one for one in history[type_] if not has_same_content(ids[type_], [one]))
            history[type_] = [ids[type_], *earlier][:2]
        for name, value in ((_CHECKED, history), (_CURRENT, ids)):
            if value != self._read(name, dict):
                with disk_errors(self._directory):
                    replace_file(self._directory / name, [json.dumps(value).encode()])
                    _give_to_owner(self._directory.parents[2], [self._directory / name, *self._created])

    def _read(self, name: str, kind: type[dict[str, Value]]) -> dict[str, Value]:
        with suppress(OSError, msgspec.MsgspecError):
            return msgspec.json.decode((self._directory / name).read_bytes(), type=kind)
        return {}

    @property
    def _created(self) -> list[Path]:
        return [self._directory, *self._directory.parents[:2]]

    def create(self, pool: Pool, hidden: Sequence[Path]) -> Release:
        """Copy the code of a pool's Python function, except for the paths in `hidden`. Raises UsageError."""
        function, search = function_of(pool.command)
        # The interpreter of a Ray pool may exist only on the Ray workers.
        python = (
            sys.executable if pool.engine is Engine.RAY and not shutil.which(pool.command[0]) else pool.command[0]
        )
        environment = {name: os.environ[name] for name in (*INHERITED, *pool.environment) if name in os.environ}
        imports = find_imports(python, function, search, environment | dict(pool.variables))
        live = [*pool.readable, *PYTHON]
        draft = None
        try:
            contents = Contents(imports, live if pool.confined else ["/"], hidden)
            manifest = _manifest(pool, contents, imports.installed)
            draft = Path(tempfile.mkdtemp(prefix="new-", dir=self._directory))
            (draft / MANIFEST).write_text(json.dumps(asdict(manifest)))
            digest = hashlib.sha256((draft / MANIFEST).read_bytes())
            digest.update(fingerprint(map(Path, (*imports.installed, *pool.readable))).encode())
            content = [function.encode(), fingerprint(map(Path, imports.installed)).encode()]
            for path, stamp, data in _copy(contents, draft / FILES, [*live, *imports.installed]):
                digest.update(b"%s\0%d\0%s\0" % (bytes(path), stamp, data))
                content += [os.fsencode(path.name) + data] if stamp >= 0 else []
            of_content = hashlib.sha256(b"\0".join(sorted(content)))
            id_ = "".join(one.hexdigest()[:_HALF] for one in (of_content, digest))
            release = Release(self._directory / id_, manifest)
            if not (release.directory / MANIFEST).exists():
                files.remove(release.directory)
                self._keep(draft, release.directory)
            return release
        except OSError as error:
            raise UsageError(f"failed to copy the code of {function}: {error}") from None
        finally:
            if draft is not None:
                files.remove(draft)

    def _keep(self, draft: Path, directory: Path) -> None:
        paths = [draft, *(path for path in draft.rglob("*") if not path.is_symlink())]
        _give_to_owner(self._directory.parents[2], [*paths, *self._created])
        for path in paths:
            handle = os.open(path, os.O_RDONLY)
            try:
                os.fsync(handle)
            finally:
                os.close(handle)
        draft.rename(directory)
        POSIX.sync_directory(self._directory)

    def remove_unused(self, running: Iterable[str] = ()) -> None:
        """Delete every release that is not in `running`, and is neither current nor a pool's last checked one."""
        with suppress(OSError, ZenmeshError):
            if not self.exists():
                return
            with self.locked():
                used, checked = {_CURRENT, _CHECKED, *running}, self.checked()
                for type_, release in self.current().items():
                    used |= {release.id, *checked[type_][:1]}
                for path in self._directory.iterdir():
                    if path.name not in used:
                        files.remove(path / MANIFEST if path.is_dir() else path)  # so that no remains are reused
                        files.remove(path)


def _give_to_owner(home: Path, paths: Iterable[Path]) -> None:
    """Give files that root has created to the owner of the home, because the node may run as that user."""
    owner = home.stat()
    if os.geteuid() == 0 != owner.st_uid:
        for path in paths:
            os.chown(path, owner.st_uid, owner.st_gid, follow_symlinks=False)


def _settings(pool: Pool) -> list[str]:
    return [pool.engine, "closed" if pool.confined else "open", *pool.command, *pool.readable]


def _manifest(pool: Pool, contents: Contents, installed: list[str]) -> Manifest:
    def without_omitted(path: Path) -> Iterator[str]:
        if not any(is_below(omitted, [path]) for omitted in contents.omitted):
            yield str(path)
        elif path not in contents.omitted:
            for child in sorted(path.iterdir()):
                yield from () if child.is_symlink() else without_omitted(child)

    on_ray = [*sorted(contents.entries), *contents.archives] if pool.engine is Engine.RAY and pool.confined else []
    return Manifest(
        settings=_settings(pool),
        directories=list(contents.directories),
        entries=sorted(map(str, contents.entries)),
        archives=list(map(str, contents.archives)),
        names=list(contents.origins),
        origins=list(contents.origins.values()),
        installed=installed,
        shared=[part for entry in on_ray for part in without_omitted(entry)],
    )


def _copy(contents: Contents, top: Path, live: Sequence[str]) -> Iterator[tuple[Path, int, bytes]]:
    """Copy `contents` below `top`. Yield each file's path, mtime and hash, and each symlink's path, -1 and target."""

    def prepare(path: Path) -> Path:
        (copy := top / path.relative_to("/")).parent.mkdir(parents=True, exist_ok=True)
        return copy

    for folder in (*map(Path, contents.directories), *contents.folders):
        prepare(folder).mkdir(exist_ok=True)
    for path in sorted({*contents.files, *contents.archives}):
        copy = prepare(path)
        (_copy_archive if path in contents.archives else shutil.copyfile)(path, copy)
        status = path.stat()
        copy.chmod(0o555 if status.st_mode & 0o100 else 0o444)
        os.utime(copy, ns=(status.st_atime_ns, status.st_mtime_ns))
        with open(copy, "rb") as file:
            yield path, max(0, status.st_mtime_ns), hashlib.file_digest(file, "sha256").digest()
    # The copy is mounted read-only, so it must contain the mount points of the live paths inside it.
    mounted: list[str | Path] = [*contents.entries, *crowded_directories(contents.entries)]
    for path in map(Path, live):
        if is_below(path.parent, mounted) and os.path.exists(path) and not os.path.exists(prepare(path)):
            (prepare(path).mkdir if path.is_dir() else prepare(path).touch)()
    for path, target in sorted(contents.links.items()):
        if not os.path.lexists(prepare(path)):
            prepare(path).symlink_to(target)
            yield path, -1, os.fsencode(target)


def _copy_archive(source: Path, copy: Path) -> None:
    import zipfile  # lazy import: few workers are archives, and it takes 0.5 MB with its compression libraries

    try:
        with zipfile.ZipFile(source) as original, zipfile.ZipFile(copy, "w") as filtered:
            for member in original.infolist():
                content = original.read(member)
                if "/." not in f"/{member.filename}" and not is_secret(PurePosixPath(member.filename).name, content):
                    filtered.writestr(member, content)
    except zipfile.BadZipFile as error:
        raise OSError(str(error)) from None
