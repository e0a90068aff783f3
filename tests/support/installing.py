"""Helpers that install zenmesh with the manual's pip command or with `install.sh`."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from pathlib import Path

from tests.support import pypi

ROOT = Path(__file__).parents[2]
PLACEHOLDERS = {"coincurve", "fastecdsa", "miniupnpc"}  # see packaging/README.md
# install.sh makes uv compile every library, which is most of an install's time. The nodes compile what they import.
LAZY_UV = """#!/bin/sh
for word; do shift; [ "$word" = --compile-bytecode ] || set -- "$@" "$word"; done
exec "$0-real" "$@"
"""


def manual_sources(command: str = "pip install") -> list[str]:
    """Return the arguments of a command in the manual. They name this repository, and so its last commit."""
    page = (ROOT / "docs/reference/installing.md").read_text()
    (told,) = re.findall(rf"^\$ {command} (.*)$", page, re.MULTILINE)
    return run("bash", "-c", "printf '%s\\n' " + told.replace("<this repository>", ROOT.as_uri())).splitlines()


def copy_source(target: Path) -> Path:
    """Copy the files of this checkout as they are now, without the tests."""
    listing = ["git", "-C", str(ROOT), "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    for name in subprocess.check_output(listing, text=True).split("\0"):
        if (ROOT / name).is_file() and not name.startswith("tests/"):
            (target / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, target / name)
    return target


def give_uv(home: Path) -> None:
    """Put a uv that does not compile bytecode where `install.sh` would download it."""
    (programs := home / ".local/share/zenmesh/uv/bin").mkdir(parents=True)
    shutil.copy(pypi.uv(), programs / "uv-real")
    (programs / "uv").write_text(LAZY_UV)
    (programs / "uv").chmod(0o755)


def run(*command: str | Path, **changes: str) -> str:
    """Run a command that must succeed, with `changes` to the environment. Return all that it printed."""
    done = subprocess.run(command, capture_output=True, text=True, env={**os.environ, **changes})
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr
