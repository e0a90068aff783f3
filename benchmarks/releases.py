"""Runs an earlier commit's own version of a benchmark, to get ratios that do not depend on the machine's speed.

`ZENMESH_BENCH_RELEASE` specifies the commit. An empty value disables the comparison.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from tests.support import earlier
from tests.support.releases import COMMITS, PREVIOUS

# The name and the value, as `Target` and `Figure` print them.
_LINES = re.compile(r"\| (.+?) \| .*? \| (.*)"), re.compile(r"  (\S.*?)  +(.*)")


def chosen_release(default: str = "") -> str:
    """Return the commit to compare with, or "" if there is none."""
    release = os.environ.get("ZENMESH_BENCH_RELEASE", default)
    if release and (lack := earlier.missing()):
        print(f"\nThere are no ratios to {release}, because {lack}.")
        return ""
    return release


@contextmanager
def last_release() -> Iterator[Path | None]:
    """Yield the source tree of the commit to compare with, or None if there is none."""
    if not (commit := chosen_release(COMMITS[PREVIOUS])):
        yield None
        return
    with tempfile.TemporaryDirectory() as directory:
        yield _compiled(Path(directory), commit)


def _compiled(directory: Path, commit: str) -> Path:
    """Unpack and compile a commit. A node that compiles its own modules takes more memory."""
    source = earlier.unpack(directory, commit)
    subprocess.run([sys.executable, "-m", "compileall", "-q", "."], cwd=source, stdout=subprocess.DEVNULL)
    return source


def figures_of(commit: str, benchmark: str, **variables: str) -> dict[str, float]:
    """Run a commit's own benchmark and return its figures by name. If it fails, the later figures are missing."""
    with tempfile.TemporaryDirectory() as directory:
        source = _compiled(Path(directory), commit)
        env = os.environ | variables | {"PYTHONPATH": str(source), "ZENMESH_BENCH_RELEASE": ""}
        python = partial(subprocess.run, cwd=source, env=env, stdout=subprocess.PIPE, text=True)
        lines = python([sys.executable, "-m", "benchmarks", benchmark]).stdout.splitlines()
    return {found[1]: number_in(found[2]) for line in lines for form in _LINES if (found := form.match(line))}


def number_in(value: str) -> float:
    """Return the number that a measured value begins with, or 0."""
    found = re.match(r"[\d,]+(\.\d+)?", value.strip())
    return float(found[0].replace(",", "")) if found else 0
