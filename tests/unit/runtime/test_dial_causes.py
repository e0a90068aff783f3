"""A failed dial is reported with one short cause, however the library wrapped it."""

from __future__ import annotations

import errno
import socket

import pytest
import trio
from libp2p.transport.exceptions import SecurityUpgradeFailure

from mesh.runtime.dialling import dial_cause


def wrapped(cause: BaseException) -> BaseException:
    """Wrap an error as the library does."""
    error = RuntimeError("failed to dial")
    error.__cause__ = cause
    return error


@pytest.mark.parametrize(
    ("error", "told"),
    [
        (trio.TooSlowError(), "timed out after 3 s"),
        (
            wrapped(OSError(errno.ECONNREFUSED, "error connecting to ('127.0.0.1', 4703): Connection refused")),
            "connection refused",
        ),
        (wrapped(OSError(errno.EHOSTUNREACH, "No route to host")), "no route to host"),
        (wrapped(OSError("all attempts to connect failed: [Errno 111]")), "connection refused"),
        (ExceptionGroup("", [OSError(errno.ENETUNREACH, "")]), "network is unreachable"),
        (
            socket.gaierror(-2, "Name or service not known"),
            "failed to resolve the host name (Name or service not known)",
        ),
        (wrapped(ValueError("peer id mismatch")), "another peer answers there"),
        (
            wrapped(SecurityUpgradeFailure("failed to negotiate the secure protocol")),
            "handshake failed: no node responded at that address",
        ),
        (
            wrapped(SecurityUpgradeFailure("multiselect protocol ID mismatch")),
            "handshake failed: no node responded at that address",
        ),
        (ValueError("no such transport"), "no such transport"),
        (ValueError(), "ValueError"),
    ],
)
def test_a_dial_failure_has_a_readable_cause(error: BaseException, told: str) -> None:
    assert dial_cause(error, 3.0) == told
