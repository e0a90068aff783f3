"""`git.json` in the home: the environment variables that git uses to locate the user's global ignore rules.

Codex does not pass these variables to an MCP server. Without them, git would not apply the global ignore rules, and
files that the user has excluded would be sent to the lender.
"""

from __future__ import annotations

import json
import os
from contextlib import suppress
from pathlib import Path

FILE = "git.json"
_NAMES = ("XDG_CONFIG_HOME", "GIT_CONFIG_GLOBAL", "GIT_CONFIG_SYSTEM")


def save(home: Path, *, from_shell: bool) -> None:
    """Save this process's values of the git environment variables to `git.json` in `home`.

    If `from_shell` is true, the saved values are replaced, so variables that are now unset are dropped. Otherwise,
    unset variables keep their saved values, because a service does not inherit all of the user's environment.
    """
    old = _saved(home)
    new = {name: os.path.abspath(value) for name in _NAMES if (value := os.environ.get(name))}
    if (values := new if from_shell else old | new) != old:
        with suppress(OSError):  # node startup reports any problem with the home
            (temporary := home / f"{FILE}.new").write_text(json.dumps(values))
            temporary.replace(home / FILE)


def restore(home: Path) -> None:
    """Set the saved variables that are missing from this process's environment."""
    for name, value in _saved(home).items():
        if os.path.exists(value):
            os.environ.setdefault(name, value)


def _saved(home: Path) -> dict[str, str]:
    with suppress(OSError, ValueError, AttributeError), (home / FILE).open() as file:
        if os.fstat(file.fileno()).st_uid == os.geteuid():  # another user's git config could run commands
            return {name: str(value) for name, value in json.load(file).items() if name in _NAMES}
    return {}
