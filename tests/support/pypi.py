"""Pinned Python packages that are not in the locks, installed once below $ZENMESH_INTEROP_CACHE."""

from __future__ import annotations

import fcntl
import subprocess
import sys
import sysconfig
import venv
from pathlib import Path

from tests.support.npm import CACHE, INSTALL_S


def installed(name: str, *packages: str) -> Path:
    """Return the Python of a virtual environment that has `packages` (NAME==VERSION), and behind them the libraries
    of the running environment. It finds this repository by the working directory, or by PYTHONPATH."""
    place, wanted = CACHE / f"{name}-{sys.implementation.cache_tag}", " ".join(packages)
    python = place / "bin" / "python"
    place.mkdir(parents=True, exist_ok=True)
    with (place / "installed").open("a+") as record:
        fcntl.flock(record, fcntl.LOCK_EX)
        record.seek(0)
        if not python.exists():
            venv.create(place, symlinks=True)
        link = libraries(python) / "running.new"
        link.write_text(sysconfig.get_path("purelib"))
        link.replace(link.with_suffix(".pth"))
        if record.read() != wanted:
            command = [python, "-m", "pip", "install", "--disable-pip-version-check", "--no-compile", *packages]
            ran = subprocess.run(command, capture_output=True, text=True, timeout=INSTALL_S)
            assert ran.returncode == 0, f"pip install {wanted}\n{ran.stdout}\n{ran.stderr}"
            record.truncate(0)
            record.write(wanted)
    return python


def libraries(python: Path) -> Path:
    """The directory of what `installed` added. In PYTHONPATH, it gives those packages to the running Python."""
    return Path(sysconfig.get_path("purelib", "venv", {"base": python.parents[1]}))


def ray() -> Path:
    """A Python with Ray. Ray looks for its own address through a public one: run it with `loopback_only`."""
    return installed("ray", "ray==2.61.0")
