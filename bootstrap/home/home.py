"""The home: the directory of one node. Anyone who has this directory can act as that node.

    format          the layout version; a newer one is rejected, an older one is backed up and migrated
    config.toml     the user's configuration                     (bootstrap.home.config)
    config.defaults the options of `init`, if config.toml was there   (bootstrap.home.defaults)
    pools.kept      the access that pools kept in an upgrade      (bootstrap.home.kept_borrowers)
    keys/           root.key, node.key, queen-<term>.key, backup.key   (bootstrap.home.keyfiles)
    genesis         the federation's genesis; not secret
    member.cert     the root-signed certificate of this swarm
    backup.request  marks this home as a queen's backup          (bootstrap.identity.backups)
    join.ticket     a pending join, or a switch of federation    (bootstrap.identity.switching)
    anchor          the block of the federation's chain that the ticket refers to
    state/          journal and snapshots                        (mesh.storage.store)
    tasks.db        finished tasks and their results              (lending.storage.task_archive)
    shared.db       a voter's finished shared tasks               (lending.storage.shared_archive)
    chunks/         contents of transferred directories          (lending.storage.chunks)
    agents/         programs, directories and logs of agents     (lending.agents)
    hive.db         the hive requests already executed           (frontends.hive.journal)
    access/         who may use this node from other hosts       (frontends.web.grants)
    restored        marks a home restored from an archive, which must start in a new term
    recovery.json   what a recovered federation imported         (bootstrap.identity.recovery_report)
    lock            held by the running node
    control.sock    the daemon's control socket                  (bootstrap.home.socket_path)
    control.settings  the settings that the running node uses    (bootstrap.home.running_settings)

Every file but config.toml and the JSON reports has a checksum. Errors identify the file and the fix. Directories are
0700, files 0600. During creation, `format` marks the home as unfinished, and a second attempt starts over. A home may
be the root of a volume, so it is created in place. An existing config.toml is never replaced or removed.

    home = Home.create(path, {"swarm": "alpha", "project": "demo"}, keys)
    home = Home.open(path)
    with home.lock(): ...
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import shlex
import shutil
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from bootstrap.home import checksummed_file, defaults, kept_borrowers
from bootstrap.home.config import Config, check_config, load_config, read_fields, render_config
from bootstrap.home.format import (
    CONFIG,
    FILE,
    FORMAT,
    LOCK,
    OF_THE_VOLUME,
    RESTORE,
    UNFINISHED,
    check_format,
    format_of,
    locate,
    mark_unfinished,
    occupants,
    occupied,
    unpacked_in,
)
from bootstrap.home.keyfiles import MAX_KEY_FILE, KeyName, holds_root_key, write_key
from bootstrap.home.ownership import chown_to_node_user, chown_to_parent_owner, make_private
from bootstrap.home.utf16_config import convert_config
from consensus.tickets import Anchor
from mesh.storage.files import DIRECTORY_MODE, POSIX, disk_errors, remove_temporaries, replace_file
from mesh.storage.store import Store
from wire import cbor
from wire.errors import Busy, ConfigError, DecodeError, ZenmeshError
from wire.ids import sha256
from wire.keys import SigningKey

Migration = Callable[[Path], None]
# Migrations from each format to the next. An interrupted migration is run again. Format 2 adds a queen's votes and
# ballots to the existing files. An older release would drop those records and could vote twice.
MIGRATIONS: dict[int, Migration] = {1: lambda path: None}

_COPIED = """Migrated {path} to the current format. A backup is in {copy}, including the node and queen keys
but not the root key. Delete the backup once you are satisfied with this version.
"""


class HomeInUse(Busy):
    """Another process holds the lock of this home."""


@dataclass(frozen=True, slots=True)
class _Entry:
    """A descriptor that returns the path of the file or directory `name` in a home."""

    name: str

    def __get__(self, home: Home | None, kind: type) -> Path:
        return Path(self.name) if home is None else home.path / self.name


@dataclass(frozen=True, slots=True)
class Home:
    """A node's data directory. `path` is absolute, with symlinks resolved."""

    path: Path

    format_file = _Entry(FILE)
    config_file = _Entry(CONFIG)
    defaults_file = _Entry(defaults.FILE)
    keys = _Entry("keys")
    state = _Entry("state")
    task_archive = _Entry("tasks.db")
    shared_archive = _Entry("shared.db")
    chunks = _Entry("chunks")
    agents = _Entry("agents")
    genesis_file = _Entry("genesis")
    certificate_file = _Entry("member.cert")
    anchor_file = _Entry("anchor")
    ticket_file = _Entry("join.ticket")
    backup_file = _Entry("backup.request")
    restored_file = _Entry("restored")
    recovery_file = _Entry("recovery.json")
    lock_file = _Entry(LOCK)

    @staticmethod
    def locate(option: str | None) -> Path:
        """Return the home's path: `option` if given, otherwise $ZENMESH_HOME, otherwise ~/.zenmesh."""
        return locate(option)

    @classmethod
    def create(
        cls,
        path: Path,
        settings: Mapping[str, object],
        keys: Mapping[KeyName, SigningKey],
        keep: Callable[[Home], None] | None = None,
    ) -> Home:
        """Create a home. `settings` contains the config.toml fields that differ from their defaults.

        If given, the `keep` callback is called with the new home to write additional files. If a config.toml already
        exists, `settings` only apply to the fields that the file does not set.

        Raises:
            ConfigError: a setting is invalid, or `path` is not empty; nothing was written.
            StoreError: a disk operation failed.
        """
        home = cls(path.expanduser().resolve())
        if home.is_free():
            home.check_settings(settings)
        with home.making():
            with disk_errors(home.path):
                for directory in (home.keys, home.agents):
                    directory.mkdir(mode=DIRECTORY_MODE)
            for name, key in keys.items():
                write_key(home.keys, name, key)
            Store.create(home.state)
            kept_borrowers.write_kept(home.path, {})
            if keep is not None:
                keep(home)
            if home.has_config:
                defaults.write_defaults(home.path, settings)
            else:
                with disk_errors(home.path):
                    replace_file(home.config_file, [render_config(settings).encode()])
            home.mark_format(FORMAT)
        return home

    @classmethod
    def find(cls, path: Path) -> Home:
        """Return the home at `path`. The home is not migrated, because an older zenmesh version may be using it.

        Raises:
            ConfigError: there is no home at `path`, its format is too new, or its format file is damaged.
        """
        home = cls(path.expanduser().resolve())
        home.check_format()
        return home

    @classmethod
    def open(cls, path: Path) -> Home:
        """Return the home at `path`, after making it private and migrating it to the current format.

        Raises:
            ConfigError: see `find`.
            HomeInUse: the home needs migrating, but its node is running.
        """
        home = cls.find(path)
        make_private(home.path, home.keys)
        convert_config(home.config_file)
        if home.format < FORMAT:
            home._migrate()
        return home

    def is_free(self) -> bool:
        """Return True if a home can be created at this path, after cleaning up any partially created home.

        Raises HomeInUse if another process is currently creating a home here.
        """
        if not self.path.is_dir():
            return not self.path.exists()
        if self._is_unfinished():
            with self.lock():
                self._undo()
        with disk_errors(self.path):
            return not occupants(self.path)

    @property
    def has_config(self) -> bool:
        """True if config.toml exists, even as a broken symlink."""
        return os.path.lexists(self.config_file)

    def given_settings(self) -> dict[str, Any]:
        """Return the fields of a config.toml that existed before the home was created. Raises ConfigError."""
        convert_config(self.config_file)
        return read_fields(self.config_file) if self.has_config else {}

    def check_settings(self, settings: Mapping[str, object]) -> None:
        """Raise ConfigError if `settings` are invalid or conflict with an existing config.toml."""
        given = self.given_settings()
        check_config({**settings, **given})
        for name in ("swarm", "project"):
            if name in settings and given.get(name, settings[name]) != settings[name]:
                rule = (
                    f"{self.config_file} already sets this field to {given[name]!r}: use that name, or remove the"
                    " field from the file"
                )
                raise ConfigError(name, settings[name], rule)

    @contextlib.contextmanager
    def making(self) -> Iterator[None]:
        """Lock the directory for a new home and mark it as unfinished. The caller writes `format` last.

        On error, the directory is restored to its previous state.

        Raises:
            ConfigError: the directory is not empty or not writable.
            HomeInUse: another process is creating a home here.
            StoreError: a disk operation failed.
        """
        if not self.is_free():
            raise occupied(self.path)
        is_new = not self.path.exists()
        with disk_errors(self.path):
            if is_new:
                POSIX.make_directory(self.path)
                chown_to_parent_owner(self.path)
                POSIX.sync_directory(self.path.parent)
        if not os.access(self.path, os.W_OK | os.X_OK):
            command = f"sudo chown {os.geteuid()} {shlex.quote(str(self.path))}"
            rule = f"mount it read-write, then run `{command}` to take ownership (in Kubernetes, set `fsGroup`)"
            raise ConfigError(str(self.path), "not writable", rule)
        with self.lock():
            if occupants(self.path):  # another process was faster
                raise occupied(self.path)
            try:
                mark_unfinished(self.path)
                yield
            except ZenmeshError:
                with contextlib.suppress(OSError, ZenmeshError):
                    self._undo()
                    if is_new:
                        self.path.rmdir()
                raise
        make_private(self.path, self.keys)

    def _undo(self) -> None:
        """Remove the files of an unfinished home. `format` is removed last, so an interrupted cleanup can resume."""
        if not self._is_unfinished():
            return
        made = (self.keys, self.agents, self.state, self.defaults_file, self.backup_file, self.ticket_file)
        names = {kept_borrowers.FILE, *(path.name for path in made), *unpacked_in(self.path)}
        with disk_errors(self.path):
            for path in [path for path in self.path.iterdir() if path.name in names]:
                if path.is_dir() and not path.is_symlink():
                    shutil.rmtree(path)
                else:
                    path.unlink()
            self.format_file.unlink()
            self.lock_file.unlink(missing_ok=True)

    def _is_unfinished(self) -> bool:
        try:
            return self.format == UNFINISHED
        except ConfigError:  # there is no `format` file, or it belongs to another program
            return False

    # the files

    @property
    def format(self) -> int:
        """The version of the home's layout. Raises ConfigError if the `format` file is damaged."""
        return format_of(self.path)

    def check_format(self) -> int:
        """Return the home's format version. Raises ConfigError if the version is missing or unsupported."""
        return check_format(self.path)

    def mark_format(self, version: int) -> None:
        checksummed_file.write(self.format_file, "home format", {"version": str(version)})

    def config(self) -> Config:
        """Read and check config.toml. Raises ConfigError."""
        convert_config(self.config_file)
        return load_config(self.config_file)

    def genesis(self) -> bytes | None:
        """Return the federation's encoded genesis, or None if the home has no federation. Raises ConfigError."""
        return read_genesis(self.genesis_file) if self.genesis_file.exists() else None

    def write_genesis(self, raw: bytes) -> None:
        """Save the genesis. Raises StoreError."""
        fields = {"federation": sha256(raw).hex(), "data": checksummed_file.to_text(raw)}
        checksummed_file.write(self.genesis_file, "genesis", fields)

    def certificate(self) -> bytes | None:
        """Return the member certificate (COSE_Sign1 bytes), or None if there is none yet. Raises ConfigError."""
        if not self.certificate_file.exists():
            return None
        remedy = f"{RESTORE}, or run `zenmesh recover --new-term`"
        fields = checksummed_file.read(self.certificate_file, "member certificate", remedy)
        return _data(self.certificate_file, fields, remedy)

    def write_certificate(self, raw: bytes) -> None:
        """Save the member certificate. Raises StoreError."""
        checksummed_file.write(self.certificate_file, "member certificate", {"data": checksummed_file.to_text(raw)})

    def anchor(self) -> Anchor | None:
        """Return the anchor: a reference to a block of the federation's chain, taken from this swarm's join ticket.

        Return None if the swarm joined without an anchor. Raises ConfigError.
        """
        if not self.anchor_file.exists():
            return None
        remedy = f"{RESTORE}; if you have none, remove the file, and the node will trust the chain from its genesis"
        fields = checksummed_file.read(self.anchor_file, "anchor", remedy)
        try:
            return cbor.decode_as(_data(self.anchor_file, fields, remedy), Anchor)
        except DecodeError as error:
            raise ConfigError(str(self.anchor_file), "damaged", f"{error}; {remedy}") from error

    def write_anchor(self, anchor: Anchor) -> None:
        """Save the ticket's anchor block. Raises StoreError."""
        checksummed_file.write(
            self.anchor_file, "anchor", {"data": checksummed_file.to_text(cbor.encode_struct(anchor))}
        )

    def pending_join(self) -> dict[str, str] | None:
        """Return the fields of the pending join, or None. Raises ConfigError."""
        if not self.ticket_file.exists():
            return None
        return checksummed_file.read(self.ticket_file, "pending join", "remove it and run `zenmesh join` again")

    def write_pending_join(self, fields: Mapping[str, str]) -> None:
        """Save the fields of a pending join, such as the ticket and the peer, one per line. Raises StoreError."""
        checksummed_file.write(self.ticket_file, "pending join", fields)

    def clear_pending_join(self) -> None:
        """Remove the pending join. Raises StoreError."""
        self._remove(self.ticket_file)

    @property
    def restored(self) -> bool:
        """True if this home was restored from an archive, and has not begun a new term since."""
        return self.restored_file.exists()

    def mark_restored(self) -> None:
        """Mark the home as restored, so that it must begin a new term. Raises StoreError."""
        note = "this home was restored from an archive and must start a new term: run `zenmesh recover --new-term`"
        checksummed_file.write(self.restored_file, "restored home", {"note": note})

    def clear_restored(self) -> None:
        """Remove the `restored` marker, once a new term has begun. Raises StoreError."""
        self._remove(self.restored_file)

    @contextlib.contextmanager
    def lock(self) -> Iterator[None]:
        """Lock the home for this process. The lock is released even if the process crashes.

        Locking succeeds even on a full or read-only disk, so that the user can still export the home.

        Raises:
            HomeInUse: another process holds the lock.
            ConfigError: the file system does not support locks.
        """
        with disk_errors(self.lock_file):
            handle = self._open_lock()
        try:
            try:
                fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                holder = ""
                with contextlib.suppress(OSError):
                    holder = os.pread(handle, 20, 0).decode(errors="replace").strip()
                raise HomeInUse(
                    f"{self.path} is in use by process {holder or 'unknown'}: stop that process first"
                ) from None
            except OSError as error:
                raise ConfigError(
                    "home", str(self.path), f"the file system does not support locks: {error.strerror}"
                ) from None
            with contextlib.suppress(OSError):
                os.pwrite(handle, b"%-10d\n" % os.getpid(), 0)  # overwrite in place, which also works on a full disk
                for directory in filter(Path.is_dir, (self.path, self.keys)):
                    remove_temporaries(directory)
            try:
                yield
            finally:
                chown_to_node_user(self.path)
        finally:
            os.close(handle)

    def _open_lock(self) -> int:
        try:
            return os.open(self.lock_file, os.O_RDWR | os.O_CREAT, 0o600)
        except OSError as error:
            if error.errno != errno.EROFS:
                raise
        return os.open(self.lock_file if self.lock_file.exists() else self.path, os.O_RDONLY)

    def _remove(self, path: Path) -> None:
        with disk_errors(path):
            path.unlink(missing_ok=True)
            POSIX.sync_directory(self.path)

    def copies(self) -> list[Path]:
        """Return the backup copies of the home that format migrations created next to it.

        They contain the node's keys.
        """
        return list(filter(Path.exists, map(self._beside, range(1, FORMAT))))

    def _beside(self, version: int) -> Path:
        return self.path.with_name(f"{self.path.name}.format-{version}")

    def _copy_of(self, version: int) -> Path:
        """Return the path at which to back up the home before migrating it to a newer format.

        The backup normally goes next to the home. It goes inside the home in two cases:

        - The parent directory is not writable.
        - The home is a mount point, in which case the keys must not be copied off that volume.
        """
        if os.path.ismount(self.path) or not os.access(self.path.parent, os.W_OK):
            return self.path / f".format-{version}"
        return self._beside(version)

    def _migrate(self) -> None:
        """Migrate the home to the current format, one version at a time.

        For each version, back up the home, run the migration, and record the new version.
        """
        with self.lock():
            for version in range(self.format, FORMAT):
                if version not in MIGRATIONS:
                    rule = (
                        f"this version cannot migrate format {version}: migrate the home with an older version first"
                    )
                    raise ConfigError(str(self.format_file), version, rule)
                copy = self._copy_of(version)
                copy_home(self.path, copy)
                MIGRATIONS[version](self.path)
                self.mark_format(version + 1)
                sys.stderr.write(_COPIED.format(path=self.path, copy=copy))


def read_genesis(path: Path) -> bytes:
    """Read the genesis from the file `path`, which may come from another member. Raises ConfigError."""
    remedy = "copy it from another member's home"
    fields = checksummed_file.read(path, "genesis", remedy)
    raw = _data(path, fields, remedy)
    if sha256(raw).hex() != fields.get("federation"):
        raise ConfigError(str(path), "damaged", f"its contents do not match its federation ID; {remedy}")
    return raw


def copy_home(path: Path, copy: Path) -> None:
    """Copy the directory `path` to `copy` atomically, without the root key. An existing copy is kept."""
    if copy.exists():
        return
    with disk_errors(copy):
        partial = private_directory(copy)
        try:
            shutil.copytree(path, partial, True, _not_copied, _copy_file, dirs_exist_ok=True)
            partial.chmod(DIRECTORY_MODE)  # copytree gave it the mode of `path`
            chown_to_node_user(partial)
            POSIX.rename(partial, copy)
        except OSError:
            shutil.rmtree(partial, ignore_errors=True)
            raise
        POSIX.sync_directory(copy.parent)


def _not_copied(directory: str, names: list[str]) -> list[str]:
    """Return the names to skip when copying: runtime files, earlier copies, and the volume's own directories."""
    own = shutil.ignore_patterns("lock", "control.*", ".format-*", "..format-*")(directory, names)
    return [*own, *filter(OF_THE_VOLUME.fullmatch, names)]


def private_directory(path: Path) -> Path:
    """Create a directory (0700) with a random name beside `path`. Raises OSError."""
    made = Path(tempfile.mkdtemp(prefix=f".{path.name}.", dir=path.parent))
    chown_to_parent_owner(made)
    return made


def _copy_file(source: str, target: str) -> None:
    """Copy a file, unless it contains the root key.

    The copy is created with owner-only permissions. The original file's permissions are applied afterwards.
    """
    with open(source, "rb") as old:
        if holds_root_key(old.read(MAX_KEY_FILE)):
            return
        old.seek(0)
        with open(os.open(target, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as new:
            shutil.copyfileobj(old, new)
    shutil.copystat(source, target)


def _data(path: Path, fields: Mapping[str, str], remedy: str) -> bytes:
    try:
        return checksummed_file.to_bytes(fields.get("data", ""))
    except ValueError as error:
        raise ConfigError(str(path), "damaged", f"{error}; {remedy}") from None
