"""Cancels pending questions to other projects when the MCP client exits, to avoid paying for unread answers."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from contextlib import suppress

from lending.coding.acp.project_tools import Json
from zenmesh import Busy, NotRunning, ZenmeshError

BEAT_S = 3.0
CANCEL_AFTER_S = 15  # the node cancels a question this long after its last heartbeat


class QuestionHeartbeat:
    """Wraps API calls, so that questions to other projects are cancelled if this MCP server dies.

    MCP clients often kill their servers, so cleanup at exit is not reliable. While a question is unanswered, a thread
    therefore sends heartbeats. Each heartbeat tells the node to cancel the question after a delay, and restarts that
    delay. If the heartbeats stop, the delay expires and the node cancels the question.
    """

    def __init__(self, call: Callable[[str, Json], Json]) -> None:
        self._call = call
        self._running: set[str] = set()

    def __call__(self, operation: str, fields: Json) -> Json:
        result = self._call(operation, fields)
        question = result["task"] if operation == "project/ask" and result["state"] == "waiting" else None
        if question is not None and question not in self._running:
            self._running.add(question)
            threading.Thread(target=self._beat, args=(question,), daemon=True).start()
        return result

    def close(self) -> None:
        """Cancel the questions that are still running."""
        for question in list(self._running):
            with suppress(ZenmeshError):
                self._call("project/cancel", {"question": question})

    def _beat(self, question: str) -> None:
        fields = {"question": question, "after_s": CANCEL_AFTER_S}
        with suppress(ZenmeshError):  # the question was removed
            while True:
                with suppress(NotRunning, Busy):  # the node may be restarting
                    if self._call("project/cancel", fields)["state"] != "waiting":
                        break
                time.sleep(BEAT_S)
        self._running.discard(question)
