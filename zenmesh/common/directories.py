"""The user's directories, as defined by the XDG Base Directory Specification."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

_NO_HOME = "/nonexistent"  # by convention, the home directory of a user who has none


def user_home() -> Path:
    """Return the user's home directory. Unlike `Path.home`, this works without $HOME and a passwd entry."""
    found = os.path.expanduser("~")
    return Path(_NO_HOME if found == "~" else found)


def absolute_path(path: str) -> str:
    """Make a path absolute. Within the working directory, keep the symlinks through which the shell has entered it.

    A saved path then follows a symlink such as `current` when a deployment moves it.
    """
    found, entered = Path(os.path.abspath(path)), os.environ.get("PWD", "")
    with suppress(OSError, ValueError):
        if os.path.isabs(entered) and os.path.samefile(entered := os.path.normpath(entered), os.curdir):
            return str(entered / found.relative_to(os.getcwd()))
    return str(found)


def state_directory() -> Path:
    """Return zenmesh's state directory for the current user."""
    return _base("XDG_STATE_HOME", ".local/state") / "zenmesh"


def data_directory() -> Path:
    """Return the directory for programs that zenmesh downloads. `install.sh` uses the same one."""
    return _base("XDG_DATA_HOME", ".local/share") / "zenmesh"


def config_directory() -> Path:
    return _base("XDG_CONFIG_HOME", ".config")


def settings_file() -> Path:
    """Return the path of the user's settings file, which applies to all of that user's nodes."""
    return config_directory() / "zenmesh" / "settings.toml"


def _base(variable: str, default: str) -> Path:
    given = os.environ.get(variable, "")
    return Path(given) if os.path.isabs(given) else user_home() / default
