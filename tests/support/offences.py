"""Asserts that input from a peer is refused, and with which offence the peer is charged."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from wire.errors import Offence, RemoteError


@contextmanager
def charged(offence: Offence, kind: type[RemoteError], match: str | None = None) -> Iterator[None]:
    """Like `pytest.raises`, and the error must name this offence."""
    with pytest.raises(kind, match=match) as caught:
        yield
    assert caught.value.offence is offence
