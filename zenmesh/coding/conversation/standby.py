"""Ask a lender to start the agent for a conversation's next turn while the user is typing."""

from __future__ import annotations

import threading
from contextlib import suppress
from typing import TYPE_CHECKING

from zenmesh.client.restrictions import restricted
from zenmesh.client.session import Session, without_none
from zenmesh.client.submission import TaskOptions, as_list
from zenmesh.errors import ZenmeshError

if TYPE_CHECKING:
    from zenmesh.client.client import Client
    from zenmesh.results import TaskInfo


def request_standby(client: Client, type_: str, options: TaskOptions, last_turn: TaskInfo | None) -> None:
    """Request a pre-started agent in the background. Errors are ignored, because the turn itself will report them."""
    session = client._session
    quiet = Session(session.transport, 0, lambda _: None, None, session.restrictions)
    threading.Thread(target=_request, args=(quiet, type_, options, last_turn), daemon=True).start()


def _request(session: Session, type_: str, options: TaskOptions, last_turn: TaskInfo | None) -> None:
    with suppress(ZenmeshError, OSError):
        options = restricted(session, [type_], options, last_turn, keep_limits=True)
        fields = without_none(
            type=type_,
            swarms=as_list(options.get("to")),
            despite_block=as_list(options.get("despite_block")),
            budget=options.get("budget"),
            model=options.get("model"),
            effort=options.get("effort"),
            continues=last_turn and last_turn["id"],
        )
        session.call("task/standby", fields)
