"""Has the lender of a conversation's next turn start its agent, while the user types."""

from __future__ import annotations

import threading
from contextlib import suppress
from typing import TYPE_CHECKING

from zenmesh.client.session import Session, given
from zenmesh.client.submission import TaskOptions, several
from zenmesh.conversation.settings import restricted
from zenmesh.errors import ZenmeshError

if TYPE_CHECKING:
    from zenmesh.client.client import Client
    from zenmesh.results import TaskInfo


def request_standby(client: Client, type_: str, options: TaskOptions, last_turn: TaskInfo | None) -> None:
    """Return at once. A failure is silent: the turn then starts its agent, and reports what is wrong."""
    session = client._session
    quiet = Session(session.transport, 0, lambda _: None, None, session.restrictions)
    threading.Thread(target=_request, args=(quiet, type_, options, last_turn), daemon=True).start()


def _request(session: Session, type_: str, options: TaskOptions, last_turn: TaskInfo | None) -> None:
    with suppress(ZenmeshError, OSError):
        options = restricted(session, [type_], options, last_turn, keep_limits=True)
        fields = given(
            type=type_,
            swarms=several(options.get("to")),
            despite_block=several(options.get("despite_block")),
            budget=options.get("budget"),
            model=options.get("model"),
            effort=options.get("effort"),
            continues=last_turn and last_turn["id"],
        )
        session.call("task/standby", fields)
