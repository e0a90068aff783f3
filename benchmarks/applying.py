"""Compares `zenmesh task apply` of many changed files with `git apply` of the same change in a copy.

Both are whole commands. zenmesh also fetches the files from its node, and writes the journal that `--undo` needs.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from statistics import median
from unittest import mock

from benchmarks.report import Figure
from benchmarks.repositories import make_repository
from tests.support.processes import Federation
from tests.support.trees import sh
from zenmesh import Client

COUNT = 20_000
ROUNDS = 3  # the median is reported
LIMIT = 4  # the highest allowed ratio to `git apply`

_EDIT_ALL = "for file in part*/*/*.py; do echo changed >> $file; done"


def run() -> Iterator[Figure]:
    pool = {"type": "editor", "command": ["sh", "-c", _EDIT_ALL]}
    with tempfile.TemporaryDirectory() as directory, Federation(Path(directory)) as federation:
        (home,) = federation.form("alpha", agents={"alpha": pool})
        top, copy, patch = (Path(directory, name) for name in ("repository", "copy", "patch"))
        make_repository(top, COUNT)
        sh(top, f"cp -a . {copy}")
        with mock.patch.dict(os.environ, XDG_STATE_HOME=directory):
            task = Client(home.directory).submit("editor", text="", repo=top)
            task.result()
            patch.write_bytes(task.diff())
            apply = [
                str(Path(sys.executable).with_name("zenmesh")),
                "task",
                "apply",
                task.id,
                "--home",
                str(home.directory),
            ]
            rounds = []
            for _ in range(ROUNDS):
                rounds.append((_timed(copy, "git", "apply", str(patch)), _timed(Path.cwd(), *apply)))
                assert sh(top, "git diff --name-only | wc -l").strip() == str(COUNT)
                _timed(copy, "git", "apply", "--reverse", str(patch))
                _timed(Path.cwd(), *apply, "--undo")
    base, took = map(median, zip(*rounds, strict=True))
    yield Figure(
        name=f"apply {COUNT:,} changed files",
        value=f"{took:.2f} s",
        ratio=took / base,
        aim="3 × git apply",
        limit=LIMIT,
    )


def _timed(directory: Path, *command: str) -> float:
    os.sync()
    start = time.perf_counter()
    subprocess.run(command, cwd=directory, check=True, stdout=subprocess.DEVNULL)
    return time.perf_counter() - start
