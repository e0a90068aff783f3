"""What a test may need of its machine. A test names a need by its marker, and a helper calls `require`.

The test is skipped where the need is not met. The reason says what is missing, and how to get it.
"""

from __future__ import annotations

import os
import shutil
import socket
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache, partial
from importlib.util import find_spec

import pytest

from chaos.live import netns
from lending.sandbox.sandbox import find_sandbox
from tests.support import earlier
from tests.support.npm import CACHE

SOAK = os.environ.get("ZENMESH_SOAK") == "1"
_OF_CONDA = "etcd", "kube-apiserver", "kubectl", "docker-compose"

found_sandbox = cache(find_sandbox)


@dataclass(frozen=True, slots=True)
class Need:
    """A requirement of a test. `missing` says what the machine lacks, if it does."""

    what: str
    how: str
    missing: Callable[[], str | None]


def _no_tools(*tools: str) -> str | None:
    absent = [tool for tool in tools if shutil.which(tool) is None]
    return f"not installed: {', '.join(absent)}" if absent else None


def _no_ipv6() -> str | None:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return "nothing can listen on ::1"
    return None


NEEDS: dict[str, Need] = {
    "soak": Need("full counts", "make soak", lambda: None if SOAK else "ZENMESH_SOAK is not 1"),
    "history": Need("git's history", "use a full clone, or git fetch --unshallow", earlier.missing),
    "root": Need("root", "make test-root, as root", lambda: "this user is not root" if os.geteuid() else None),
    "netns": Need("network namespaces", "apt install iproute2 nftables, and make test-root as root", netns.missing),
    "sandbox": Need(
        "a sandbox", "apt install bubblewrap, where user namespaces are allowed", lambda: found_sandbox().problem
    ),
    "ipv6": Need("IPv6", "sysctl net.ipv6.conf.lo.disable_ipv6=0", _no_ipv6),
    "node": Need("Node.js", "apt install nodejs npm", partial(_no_tools, "node", "npm")),
    "chromium": Need("a browser", "apt install chromium", partial(_no_tools, "chromium")),
    "java": Need("Java", "apt install default-jre-headless", partial(_no_tools, "java")),
    "systemd": Need("systemd's tools", "apt install systemd", partial(_no_tools, "systemd-analyze")),
    "containers": Need(
        "tools for containers",
        ".ci/run installs them",
        partial(
            _no_tools, "buildah", "debootstrap", "bwrap", *(str(CACHE / "kubernetes/bin" / one) for one in _OF_CONDA)
        ),
    ),
    "transformers": Need(
        "a language model",
        ".venv/bin/pip install torch transformers",
        lambda: None if find_spec("transformers") else "not installed: transformers",
    ),
}


@cache
def unmet(name: str) -> str:
    """Return the reason to skip a test with this need, or "" if the machine meets it."""
    need = NEEDS[name]
    lack = need.missing()
    return f"{need.what} ({' '.join(lack.split())}). To run: {need.how}" if lack else ""


def require(name: str) -> None:
    """Skip the running test unless the machine meets this need."""
    if reason := unmet(name):
        pytest.skip(reason)
