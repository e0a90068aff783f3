"""The ways in which a request can fail, on its own connection or on a multiplexed one."""

from __future__ import annotations

import socket

from zenmesh.common import sockets
from zenmesh.errors import Busy

MAX_ANSWER = 256 * 1024 * 1024  # bytes


class NoMultiplexing(Exception):
    """Raised when the node does not accept a multiplexed connection. The request was not sent."""


def unresponsive(timeout_s: float) -> Busy:
    return Busy(f"the node is running, but did not respond within {timeout_s:.0f} s", 5.0)


def check_not_suspended(sock: socket.socket) -> None:
    """Raise Busy if the node at the other end of `sock` is a suspended process."""
    if (suspended := sockets.suspended_peer(sock)) is not None:
        raise Busy(f"the node is suspended, possibly by Ctrl-Z: run `kill -CONT {suspended}` to resume it", 5.0)
