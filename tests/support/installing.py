"""The pip command of the manual."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
from pathlib import Path

ROOT = Path(__file__).parents[2]
PLACEHOLDERS = {"coincurve", "fastecdsa", "miniupnpc"}  # see packaging/README.md


def manual_sources() -> list[str]:
    """Return the arguments of the manual's `pip install`. They name this repository, and so its last commit."""
    page = (ROOT / "docs/reference/installing.md").read_text().replace("\\\n", "")
    (told,) = re.findall(r"^\$ pip install (.*)$", page, re.MULTILINE)
    return shlex.split(told.replace("<this repository>", ROOT.as_uri()))


def copy_source(target: Path) -> Path:
    """Copy the files of this checkout as they are now, without the tests."""
    listing = ["git", "-C", str(ROOT), "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    for name in subprocess.check_output(listing, text=True).split("\0"):
        if (ROOT / name).is_file() and not name.startswith("tests/"):
            (target / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, target / name)
    return target


def run(*command: str | Path, **changes: str) -> str:
    """Run a command that must succeed, with `changes` to the environment. Return all that it printed."""
    done = subprocess.run(command, capture_output=True, text=True, env={**os.environ, **changes})
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr
