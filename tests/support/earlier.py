"""Installs an earlier commit from its wheel into a separate folder. It uses the current dependencies.

    earlier = build(directory, COMMITS["0.11"])
    earlier.zenmesh("init", "--swarm", "alpha", …)
    home = Home(directory, "alpha", earlier.launch)      # its node is of that version

It is built from git's history. Tests that use it have the marker `history`, and are visibly skipped in a clone
without history.
"""

from __future__ import annotations

import fcntl
import os
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.support import forking
from tests.support.archives import extract
from tests.support.releases import COMMITS, PREVIOUS

ROOT = Path(__file__).resolve().parents[2]
_PIP = [
    "-m",
    "pip",
    "install",
    "--quiet",
    "--disable-pip-version-check",
    "--no-index",
    "--no-deps",
    "--no-compile",
    "--no-build-isolation",
]


def missing() -> str | None:
    """Name a commit that the tests build and git lacks, as in a shallow clone. Return None if it has them all."""
    for commit in list(COMMITS.values())[: list(COMMITS).index(PREVIOUS) + 1]:
        if subprocess.run(["git", "cat-file", "-e", commit], cwd=ROOT, capture_output=True).returncode:
            return f"git knows no {commit}"
    return None


@dataclass(frozen=True, slots=True)
class Earlier:
    """An installed version: its `packages`, and a working directory without other versions."""

    packages: Path
    place: Path

    @property
    def _surroundings(self) -> dict[str, Any]:
        return {"cwd": self.place, "env": {**os.environ, "PYTHONPATH": str(self.packages)}}

    def launch(self, command: list[str], **options: Any) -> subprocess.Popen[Any]:
        """Start the earlier version like `Popen`, from a command written for the current one."""
        if not (self.packages / "frontends").is_dir():
            command = ["bootstrap.cli" if word == "frontends.cli" else word for word in command]
        env = {**(options.pop("env", None) or os.environ), "PYTHONPATH": str(self.packages)}
        if "PYTEST_VERSION" in os.environ:  # benchmarks start new processes
            return forking.forked(command, **options, packages=str(self.packages), cwd=self.place, env=env)
        return subprocess.Popen(command, **options, cwd=self.place, env=env)

    def zenmesh(self, *arguments: str) -> None:
        """Run a command of the earlier version, and assert that it succeeds."""
        command = [sys.executable, "-m", "frontends.cli", *arguments]
        with self.launch(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
            output, _ = process.communicate()
        assert process.returncode == 0, f"zenmesh {' '.join(arguments)}: {output}"

    def origin(self) -> str:
        """Return the path from which the earlier version loads its code."""
        told = "import bootstrap; print(bootstrap.__path__[0])"
        return subprocess.run(
            [sys.executable, "-c", told], capture_output=True, text=True, check=True, **self._surroundings
        ).stdout.strip()


def unpack(directory: Path, commit: str, *paths: str) -> Path:
    """Write the files of a commit, or only `paths`, below `directory`. Return their root."""
    archive, source = directory / "source.tar", directory / "source"
    subprocess.run(["git", "archive", "--output", str(archive), commit, *paths], cwd=ROOT, check=True)
    extract(archive, source)
    return source


def build(directory: Path, commit: str) -> Earlier:
    """Build the wheel and install it, without a network. Callers that name the same directory share one install."""
    earlier = Earlier(directory / "packages", directory / "place")
    earlier.place.mkdir(parents=True, exist_ok=True)
    with (directory / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not earlier.packages.exists():
            command = [sys.executable, *_PIP, "--target", str(earlier.packages), str(unpack(directory, commit))]
            done = subprocess.run(command, capture_output=True, text=True)
            assert done.returncode == 0, f"no wheel of {commit}:\n{done.stdout}\n{done.stderr}"
    assert earlier.origin().startswith(str(earlier.packages)), earlier.origin()
    return earlier
