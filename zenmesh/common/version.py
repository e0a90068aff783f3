"""The version of this release, and the oldest release that it works with."""

import re

from zenmesh.codes import Code, Coded
from zenmesh.errors import UsageError

VERSION = "0.12.0"  # as in pyproject.toml; a constant, because reading the package metadata is slow
OLDEST_SUPPORTED = "0.11"  # the previous release. Older nodes, clients and relays are refused
VERSION_PATH = "/version"  # where the control socket reports `VERSION`, without involving the node
USER_AGENT = f"zenmesh/{VERSION}"


def release_number(version: str) -> tuple[int, ...]:
    """Return a version's first two numbers, for comparison. An unparsable version sorts before every release."""
    found = re.match(r"(\d{1,9})\.(\d{1,9})", version)
    return tuple(map(int, found.groups())) if found else ()


def is_supported(version: str) -> bool:
    """Whether this release works with a node or a client that runs zenmesh `version`."""
    return release_number(version) >= release_number(OLDEST_SUPPORTED)


def client_refusal(user_agent: str) -> str | None:
    """Return why a request with this User-Agent header is refused, or None if it is not.

    Only a client that declares its version can be refused. Any other is treated as a plain HTTP caller.
    """
    product, _, version = user_agent.partition(" ")[0].partition("/")
    if product != "zenmesh" or is_supported(version):
        return None
    return (
        f"this client is zenmesh {version[:32]}, but the node runs {VERSION}, which requires"
        f" {OLDEST_SUPPORTED} or later: upgrade zenmesh in the client's environment"
    )


def unsupported_node(version: str) -> UsageError:
    """Return the error for a node that runs a release before `OLDEST_SUPPORTED`."""
    message = (
        f"the node runs zenmesh {version}, but this client is {VERSION}, which requires {OLDEST_SUPPORTED} or later:"
        " upgrade zenmesh on the node's machine, and restart the node with `zenmesh down` and `zenmesh up`"
    )
    return UsageError(Coded(Code.NODE_TOO_OLD, message))


def node_too_old() -> UsageError:
    """Return the error for a feature that this client supports but its node does not."""
    return UsageError(Coded(Code.NODE_TOO_OLD, f"your node is too old for this: restart it with zenmesh {VERSION}"))
