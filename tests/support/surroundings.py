"""Gives the tests the same environment on every machine. A test that depends on a setting overrides it itself."""

from __future__ import annotations

import os
import re
import signal
import sys
import tempfile
import time
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]

_OF_THE_DEVELOPER = re.compile(
    r"ZENMESH_(HOME|URL|CREDENTIALS|SOCKET|DEBUG)|(ANTHROPIC|CLAUDE|CODEX|GEMINI|OPENAI|GH|GITHUB|GITLAB)_.*"
    r"|GIT_(?!SSL_|EXEC_PATH).*|EMAIL|EDITOR|VISUAL|PAGER|BROWSER|CDPATH|NOTIFY_SOCKET|SUDO_.*|SSH_.*|XDG_.*"
    r"|LC_.*|LANGUAGE|COLUMNS|LINES|TERMINAL_WIDTH|TTY_.*|.*COLOR.*"
)
_FOR_DOWNLOADS = re.compile(r".*_PROXY|(PIP|UV|NPM_CONFIG|YARN)_.*", re.IGNORECASE)
_PLAIN_PATH = re.compile(r"[\w./-]{1,20}", re.ASCII)  # tests put sockets below it, and its name into scripts


def settle() -> None:
    """Set up this process. pytest's workers and all that the tests start inherit the result."""
    for name in list(filter(_OF_THE_DEVELOPER.fullmatch, os.environ)):
        del os.environ[name]
    os.environ.update(LANG="C.UTF-8", TZ="UTC", TERM="xterm", GIT_CONFIG_NOSYSTEM="1", GIT_ATTR_NOSYSTEM="1")
    time.tzset()
    os.umask(0o022)
    if not _PLAIN_PATH.fullmatch(os.path.realpath(tempfile.gettempdir())) and os.access("/tmp", os.W_OK):
        os.environ["TMPDIR"] = tempfile.tempdir = "/tmp"
    sys.dont_write_bytecode = False  # the tests start hundreds of interpreters, and each would compile everything
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:  # under nohup, where nodes would ignore it too
        signal.signal(signal.SIGHUP, lambda number, frame: None)


def keep_settings_in(directory: Path) -> None:
    """Let git and zenmesh take the user's settings and notes from an empty directory."""
    # Root may run the tests in another user's clone, which git reads only if it is declared safe.
    safe = "".join(f'directory = "{path}"\n' for path in (ROOT, ROOT / ".git"))
    (directory / "gitconfig").write_text(f"[core]\nexcludesFile = {os.devnull}\n[safe]\n{safe}")
    os.environ.update(GIT_CONFIG_GLOBAL=str(directory / "gitconfig"), XDG_STATE_HOME=str(directory / "state"))
    os.environ.update(XDG_CONFIG_HOME=str(directory / "config"))


def go_offline(patch: pytest.MonkeyPatch, home: Path) -> None:
    """Hide what only downloads need: proxies, the settings of package clients, and the home that has their files."""
    for name in list(filter(_FOR_DOWNLOADS.fullmatch, os.environ)):
        patch.delenv(name)
    patch.setenv("HOME", str(home))
