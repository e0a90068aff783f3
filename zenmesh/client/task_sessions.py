"""Reads and lists the sessions of tasks. `session.py` is unrelated: it holds a client's connection."""

from __future__ import annotations

import heapq
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, NamedTuple, cast

from zenmesh.client.paging import read_rows
from zenmesh.client.session import Session, without_none

if TYPE_CHECKING:
    from zenmesh.results import SessionInfo

_PAGE = 500


class SessionSnapshot(NamedTuple):
    """A session, as it was when `Client.session` read it."""

    state: Any
    """The state that the last successful task left, as JSON data. None if there is none."""
    info: SessionInfo
    """The session's other fields, such as the IDs of its unfinished `tasks`."""


def read_session(connection: Session, **fields: object) -> SessionSnapshot:
    rows = (connection.retry("session/show", scope) for scope in connection.scopes(without_none(**fields)))
    row = max(rows, key=lambda row: (bool(row["tasks"]), row["updated_ms"] or 0))
    return SessionSnapshot(row.pop("state"), cast("SessionInfo", row))


def list_sessions(connection: Session, **fields: object) -> Iterator[SessionInfo]:
    scopes = connection.scopes(without_none(**fields, limit=_PAGE))
    lists = (read_rows(connection, "session/list", scope, "sessions") for scope in scopes)
    return heapq.merge(*lists, key=lambda row: (row["type"], row["name"]))
