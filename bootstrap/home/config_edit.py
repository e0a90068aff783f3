"""Edits fields or one `[[agents]]` table in config.toml, preserving the user's formatting and comments."""

from __future__ import annotations

import errno
import fcntl
import os
import tomllib
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import tomlkit
from tomlkit.items import Table

from bootstrap.home.config import Config, check_config, load_config
from bootstrap.home.defaults import read_defaults
from mesh.storage.files import disk_errors, replace_file
from wire.errors import ConfigError
from wire.text import saved_text

_REMOVED = "zenmesh removes this line"
_READ_ONLY = (errno.EROFS, errno.EACCES, errno.EPERM, errno.EBUSY)  # a file that is a mount point gives EBUSY


class ConfigFile:
    """The text of a config.toml. Changes stay in memory until `save`."""

    def __init__(self, path: Path) -> None:
        self._path = path.resolve()
        self._defaults = read_defaults(path.parent)
        try:
            self._original = path.read_bytes()
            self._text = saved_text(self._original)
            self._tables()
        except (OSError, ValueError, TypeError):
            load_config(path)  # raises a ConfigError that explains the problem
            raise

    def pool(self, type_: str) -> dict[str, Any]:
        """Return the fields of the pool `type_`, or an empty dict if there is no such pool."""
        return next((table for table in self._tables() if table.get("type") == type_), {})

    def set_pool(self, type_: str, fields: Mapping[str, object]) -> None:
        """Replace the pool's fields with `fields`. If `fields` is empty, remove the pool."""
        document = tomlkit.parse(self._text)
        tables = document.get("agents", [])
        table = next((table for table in tables if table.get("type") == type_), None)
        if table is None and (not tables or isinstance(tables[0], Table)):
            if not tables:
                document.pop("agents", None)
            self._text = f"{document.as_string().rstrip()}\n\n[[agents]]\n{tomlkit.dumps(fields)}"
            return
        if table is None:  # agents = [{…}]
            tables.append(dict(fields))
        elif not fields and not isinstance(table, Table):
            tables.remove(table)
        else:
            for name in table.keys() - fields.keys():
                del table[name]
            table.update({name: value for name, value in fields.items() if table.get(name) != value})
            if not fields:  # remove the table as text, or tomlkit would also drop the next table's comments
                table.comment(_REMOVED)
        self._text = "".join(line for line in document.as_string().splitlines(True) if _REMOVED not in line)

    def set_field(self, name: str, value: object) -> None:
        """Set a field, such as `mdns` or `voting.default`. None removes it."""
        document = tomlkit.parse(self._text)
        section, _, key = name.rpartition(".")
        if section and section not in document:
            document[section] = tomlkit.table()
        table: Any = document[section] if section else document
        if value is None:
            table.pop(key, None)
        elif isinstance(value, dict):
            if key not in table:
                table[key] = tomlkit.inline_table()  # a table header cannot follow dotted keys
            for stale in table[key].keys() - value.keys():
                del table[key][stale]
            table[key].update(value)
        else:
            table[key] = value
        self._text = document.as_string()

    def checked(self) -> Config:
        """Parse and validate the edited text, and return the resulting configuration. Raises ConfigError."""
        return check_config(self._defaults | tomllib.loads(self._text))

    def save(self) -> None:
        """Write the changes to config.toml atomically. Does nothing if no field has changed.

        Raises ConfigError if the file is read-only.
        """
        if tomllib.loads(self._text) == tomllib.loads(saved_text(self._path.read_bytes())):
            return
        rewrite(self._path, self._text.replace("\n", "\r\n" if b"\r\n" in self._original else "\n").encode())

    def restore(self) -> None:
        """Restore the file's original contents."""
        if self._path.read_bytes() != self._original:
            rewrite(self._path, self._original)

    def _tables(self) -> list[dict[str, Any]]:
        return [{**table} for table in tomllib.loads(self._text).get("agents", [])]


def rewrite(path: Path, content: bytes) -> None:
    """Replace a file atomically, keeping its mode and owner. Raises ConfigError if it is read-only."""
    before = path.stat()
    with disk_errors(path):
        try:
            replace_file(path, [content])
        except OSError as error:
            if error.errno not in _READ_ONLY:
                raise
            rule = "edit the source that this file is generated or mounted from, then restart the node"
            raise ConfigError(str(path), "read-only", rule) from None
    path.chmod(before.st_mode)
    if os.geteuid() == 0:  # the node may run as another user
        os.chown(path, before.st_uid, before.st_gid)


@contextmanager
def locked(path: Path) -> Iterator[None]:
    """Lock config.toml, so that only one command edits it at a time."""
    directory = os.open(path.parent, os.O_RDONLY)
    try:
        fcntl.flock(directory, fcntl.LOCK_EX)
        yield
    finally:
        os.close(directory)


@contextmanager
def editing(path: Path) -> Iterator[ConfigFile]:
    """Open config.toml under its lock. A symlink is followed."""
    with locked(path):
        yield ConfigFile(path)
