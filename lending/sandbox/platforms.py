"""Detects WSL and containers, where the sandbox, networking and services differ from plain Linux."""

from __future__ import annotations

import os
import re
from enum import StrEnum
from pathlib import Path


class Platform(StrEnum):
    """A special environment that Linux can run in: WSL or a container."""

    WSL1 = "WSL 1"
    WSL2 = "WSL 2"
    CONTAINER = "a container"


_CONTAINER_FILES = (".dockerenv", "run/.containerenv", "run/systemd/container", "run/host/container-manager")
_CONTAINER_GROUPS = re.compile(r"/(docker|kubepods|lxc|libpod)[-/.]")


def platform_of(root: Path = Path("/")) -> Platform | None:
    """Detect whether this system is WSL or a container. Return None for plain Linux.

    The order of the checks matters: a container may run on WSL's kernel, and a WSL distribution may have been created
    from a container image.
    """
    kernel = _read(root / "proc/sys/kernel/osrelease")
    if kernel.endswith("-Microsoft"):
        return Platform.WSL1
    if os.path.exists(root / "run/WSL") or _read(root / "run/systemd/container") == "wsl":
        return Platform.WSL2
    marked = any(os.path.exists(root / name) for name in _CONTAINER_FILES)
    if marked or "KUBERNETES_SERVICE_HOST" in os.environ or _CONTAINER_GROUPS.search(_read(root / "proc/1/cgroup")):
        return Platform.CONTAINER
    return Platform.WSL2 if "microsoft" in kernel else None


def mount_of(path: Path, root: Path = Path("/")) -> tuple[str, str]:
    """Return the mount point and the type of the file system that holds `path`."""
    found = "/", ""
    for line in _read(root / "proc/mounts").splitlines():
        _, spelled, kind, *_ = line.split(" ")
        point = re.sub(r"\\([0-7]{3})", lambda code: chr(int(code[1], 8)), spelled)
        if path.is_relative_to(point) and len(point) >= len(found[0]):
            found = point, kind
    return found


def _read(path: Path) -> str:
    try:
        return path.read_text(errors="surrogateescape").strip()
    except OSError:
        return ""
