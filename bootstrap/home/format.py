"""Finds a home and checks its format.

Commands that only call the node's API need just this module, so they do not import the rest of `bootstrap.home`.
"""

from __future__ import annotations

import os
import pwd
import re
import shlex
from collections.abc import Iterable
from pathlib import Path

from bootstrap.home import checksummed_file
from wire.errors import ConfigError, UsageError

FORMAT = 2
UNFINISHED = 0  # a home that is still being created
FILE = "format"
LOCK = "lock"
CONFIG = "config.toml"
DEFAULT_HOME = "~/.zenmesh"
RESTORE = "restore a backup with `zenmesh home restore`"

# File systems and Kubernetes create these in a volume. They are not part of a home, and zenmesh never touches them.
OF_THE_VOLUME = re.compile(r"lost\+found|\.snapshots?|\.zfs|\.\.data|\.\.\d[\d_.]*")
_BEGUN = re.compile(rf"{LOCK}|\.{FILE}\..*\.tmp")  # the files of a new home before it has a format


def home_option(home: Path) -> str:
    """Return " --home PATH" to append to a suggested command, or "" if the command would use this home by default."""
    if home.resolve() == Path(os.path.expanduser(DEFAULT_HOME)).resolve() and not os.environ.get("ZENMESH_HOME"):
        return ""
    return f" --home {shlex.quote(str(home.absolute()))}"


def locate(option: str | None) -> Path:
    """Return the home's path: `option`, or else $ZENMESH_HOME, or else ~/.zenmesh.

    Raises:
        ConfigError: `~` cannot be expanded because the user has no home directory, as in a container or cron job.
        UsageError: `option` is the URL of a remote node.
    """
    if option and option.startswith(("https://", "http://")):
        raise UsageError(f"this command cannot be used with a remote node ({option}): run it on the node's host")
    given = option or os.environ.get("ZENMESH_HOME") or DEFAULT_HOME
    try:
        return Path(given).expanduser()
    except RuntimeError:
        rule = "cannot determine the user's home directory: specify a different path with --home or $ZENMESH_HOME"
        raise ConfigError("home", given, rule) from None


def format_of(home: Path) -> int:
    """Return the version of the home's layout. Raises ConfigError if the `format` file is damaged."""
    text = checksummed_file.read(home / FILE, "home format", RESTORE).get("version", "")
    if not (text.isascii() and text.isdigit()):
        raise ConfigError(str(home / FILE), "damaged", f"it does not contain a version; {RESTORE}")
    return int(text)


def mark_unfinished(home: Path, unpacked: Iterable[str] = ()) -> None:
    """Mark the home as unfinished while it is being created or restored.

    When restoring an archive, `unpacked` lists the entries that will be added to the home, so that they can be
    removed if the restore is interrupted.
    """
    checksummed_file.write(home / FILE, "home format", {"version": str(UNFINISHED), "unpacked": "/".join(unpacked)})


def unpacked_in(home: Path) -> list[str]:
    """Return the names of the files and directories that an unfinished restore was adding to `home`.

    `mark_unfinished` records these names. Raises ConfigError.
    """
    names = checksummed_file.read(home / FILE, "home format", RESTORE).get("unpacked")
    return names.split("/") if names else []


def occupants(directory: Path) -> list[str]:
    """Return the sorted entries in `directory` that prevent it from being used as a new home. Raises OSError."""
    names = sorted(os.listdir(directory))
    return [name for name in names if not (name == CONFIG or OF_THE_VOLUME.fullmatch(name) or _BEGUN.fullmatch(name))]


def occupied(path: Path) -> ConfigError:
    """Return a ConfigError that explains why `path` cannot be used as a new home."""
    rule = "a home requires a new or empty directory: specify a different one with --home"
    if not path.is_dir():
        return ConfigError(str(path), "not a directory", rule)
    found = "it already contains a home" if (path / "keys").exists() else f"it contains {occupants(path)[0]!r}"
    return ConfigError(str(path), "not empty", f"{found}, and {rule}")


def check_format(home: Path) -> int:
    """Return the home's format version. Raises ConfigError if the version is missing or unsupported."""
    if not (home / FILE).exists():
        rule = f"not a zenmesh home yet; create one with `zenmesh up --home {home}`"
        rule += ", and add `--join -` if a teammate has invited you"
        callers = _sudo_user_home()
        if (home / "keys").exists():
            rule = f"its `{FILE}` file is missing; {RESTORE}"
        elif callers is not None:
            rule = f"the default home is different when running under sudo: add --home {callers}"
        elif home.is_file() or (home.is_dir() and os.access(home, os.R_OK) and occupants(home)):
            rule = f"not a zenmesh home; {occupied(home).rule}"
        raise ConfigError("home", str(home), rule)
    version = format_of(home)
    if version == UNFINISHED:
        command = "`zenmesh home restore`" if unpacked_in(home) else "`zenmesh init`"
        rule = f"{command} was interrupted, possibly by a full disk: run it again with --home {home}"
        raise ConfigError("home", str(home), rule)
    if version > FORMAT:
        rule = (
            f"this home was created by a newer zenmesh (this version supports formats up to {FORMAT}); upgrade"
            " zenmesh"
        )
        raise ConfigError(str(home / FILE), version, rule)
    return version


def holder_of(home: Path) -> int | None:
    """Return the ID of the process that holds the home's lock, if /proc/locks shows it.

    This function does not try to acquire the lock, because that could make a node fail if it is starting at the same
    moment.
    """
    try:
        lock = home / LOCK
        holder, inode = lock.read_text().strip(), lock.stat().st_ino
        held = [line.split() for line in Path("/proc/locks").read_text().splitlines()]
    except (OSError, ValueError):
        return None
    mine = any("FLOCK" in row and holder in row and any(word.endswith(f":{inode}") for word in row) for row in held)
    return int(holder) if holder.isdecimal() and mine else None


def _sudo_user_home() -> Path | None:
    """Return the zenmesh home of the user who ran sudo, if it exists. Under sudo, `~` is root's directory."""
    user = os.environ.get("SUDO_USER", "")
    try:
        home = Path(pwd.getpwnam(user).pw_dir, Path(DEFAULT_HOME).name)
    except KeyError:
        return None
    return home if (home / FILE).exists() else None
