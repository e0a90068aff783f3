"""Finds a home and checks its format. Commands that only call the node need no other module of the home."""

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
UNFINISHED = 0  # a home that is being made
FILE = "format"
LOCK = "lock"
CONFIG = "config.toml"
DEFAULT_HOME = "~/.zenmesh"
RESTORE = "restore a backup with `zenmesh home restore`"

# File systems and Kubernetes put these into a volume. They are no part of a home, and zenmesh never touches them.
OF_THE_VOLUME = re.compile(r"lost\+found|\.snapshots?|\.zfs|\.\.data|\.\.\d[\d_.]*")
_BEGUN = re.compile(rf"{LOCK}|\.{FILE}\..*\.tmp")  # the files of a new home before it has a format


def home_option(home: Path) -> str:
    """Return the end of an advised command for this home: " --home PATH", or nothing where a command finds it."""
    if home.resolve() == Path(os.path.expanduser(DEFAULT_HOME)).resolve() and not os.environ.get("ZENMESH_HOME"):
        return ""
    return f" --home {shlex.quote(str(home.absolute()))}"


def locate(option: str | None) -> Path:
    """Return the home's path: the option, else $ZENMESH_HOME, else ~/.zenmesh.

    Raises:
        ConfigError: it lies in a home directory of a user who has none, as in a container or a cron job.
        UsageError: the command line names a node on another host.
    """
    if option and option.startswith(("https://", "http://")):
        raise UsageError(f"this command works only on the host of the node, not through {option}: run it there")
    given = option or os.environ.get("ZENMESH_HOME") or DEFAULT_HOME
    try:
        return Path(given).expanduser()
    except RuntimeError:
        rule = "there is no such user with a home directory here: name another place with --home or $ZENMESH_HOME"
        raise ConfigError("home", given, rule) from None


def format_of(home: Path) -> int:
    """Return the version of the home's layout. Raises ConfigError if the `format` file is damaged."""
    text = checksummed_file.read(home / FILE, "home format", RESTORE).get("version", "")
    if not (text.isascii() and text.isdigit()):
        raise ConfigError(str(home / FILE), "damaged", f"it holds no version; {RESTORE}")
    return int(text)


def mark_unfinished(home: Path, unpacked: Iterable[str] = ()) -> None:
    """Mark the home as being made. A restore names the entries that it adds, so that they can be removed again."""
    checksummed_file.write(home / FILE, "home format", {"version": str(UNFINISHED), "unpacked": "/".join(unpacked)})


def unpacked_in(home: Path) -> list[str]:
    """Return the names that `mark_unfinished` has noted. Raises ConfigError."""
    names = checksummed_file.read(home / FILE, "home format", RESTORE).get("unpacked")
    return names.split("/") if names else []


def occupants(directory: Path) -> list[str]:
    """Return the sorted names in `directory` that keep it from becoming a home. Raises OSError."""
    names = sorted(os.listdir(directory))
    return [name for name in names if not (name == CONFIG or OF_THE_VOLUME.fullmatch(name) or _BEGUN.fullmatch(name))]


def occupied(path: Path) -> ConfigError:
    """Return the error for a path that cannot become a home."""
    rule = "a home needs a new or an empty directory: name another with --home"
    if not path.is_dir():
        return ConfigError(str(path), "no directory", rule)
    found = "a home is there already" if (path / "keys").exists() else f"it has {occupants(path)[0]!r}"
    return ConfigError(str(path), "not empty", f"{found}, and {rule}")


def check_format(home: Path) -> int:
    """Return the layout's version, if it is supported. Raises ConfigError."""
    if not (home / FILE).exists():
        rule = f"not a zenmesh home yet; make one with `zenmesh up --home {home}`"
        rule += ", and add `--join -` if a teammate has invited you"
        callers = _home_below_sudo()
        if (home / "keys").exists():
            rule = f"its `{FILE}` file is missing; {RESTORE}"
        elif callers is not None:
            rule = f"sudo looks for another home than you do: add --home {callers}"
        elif home.is_file() or (home.is_dir() and os.access(home, os.R_OK) and occupants(home)):
            rule = f"not a zenmesh home; {occupied(home).rule}"
        raise ConfigError("home", str(home), rule)
    version = format_of(home)
    if version == UNFINISHED:
        command = "`zenmesh home restore`" if unpacked_in(home) else "`zenmesh init`"
        rule = f"{command} was interrupted here, by a full disk perhaps: run it again, with --home {home}"
        raise ConfigError("home", str(home), rule)
    if version > FORMAT:
        rule = f"made by a newer zenmesh (this one knows formats up to {FORMAT}); install that version"
        raise ConfigError(str(home / FILE), version, rule)
    return version


def holder_of(home: Path) -> int | None:
    """Return the process that holds the lock of `home`, if the kernel shows it. Trying the lock instead could fail a
    node that starts at that moment."""
    try:
        lock = home / LOCK
        holder, inode = lock.read_text().strip(), lock.stat().st_ino
        held = [line.split() for line in Path("/proc/locks").read_text().splitlines()]
    except (OSError, ValueError):
        return None
    mine = any("FLOCK" in row and holder in row and any(word.endswith(f":{inode}") for word in row) for row in held)
    return int(holder) if holder.isdecimal() and mine else None


def _home_below_sudo() -> Path | None:
    """Return the zenmesh home of the user who ran sudo, if it exists. Under sudo, `~` is root's directory."""
    user = os.environ.get("SUDO_USER", "")
    try:
        home = Path(pwd.getpwnam(user).pw_dir, Path(DEFAULT_HOME).name)
    except KeyError:
        return None
    return home if (home / FILE).exists() else None
