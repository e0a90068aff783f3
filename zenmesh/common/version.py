"""The version of this release, and the oldest release that it works with."""

import re

from zenmesh.codes import Code, Coded
from zenmesh.errors import UsageError

VERSION = "0.12.0.dev0"  # as in pyproject.toml; a constant, because reading the package metadata is slow
OLDEST_SUPPORTED = "0.11"  # the previous release. Older nodes, clients and relays are refused


def release_number(version: str) -> tuple[int, ...]:
    """Return a version's first two numbers, for comparison. An unparsable version sorts before every release."""
    found = re.match(r"(\d{1,9})\.(\d{1,9})", version)
    return tuple(map(int, found.groups())) if found else ()


def is_supported(version: str) -> bool:
    """Whether this release works with a node or a client that runs zenmesh `version`."""
    return release_number(version) >= release_number(OLDEST_SUPPORTED)


def node_too_old(what: str = "this") -> UsageError:
    """Return the error for a feature that this client supports but its node does not."""
    return UsageError(Coded(Code.NODE_TOO_OLD, f"your node is too old for {what}: restart it with zenmesh {VERSION}"))
