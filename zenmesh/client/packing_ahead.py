"""Pack a repository's files into the local node in advance, so that the next turn is sent faster.

When the turn is sent, only the files that have changed in the meantime need to be read.

Packing in advance never affects which files a lender receives. The node does not send the packed data until a task
refers to it, and the turn selects its files by scanning the repository with the current ignore rules.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from zenmesh.client.session import Session, bytes_of
from zenmesh.client.submission import TaskOptions, as_list, check_excludes
from zenmesh.client.transport import SocketTransport
from zenmesh.common.waiting import Abandoned, abandoned, pause
from zenmesh.errors import ZenmeshError

if TYPE_CHECKING:
    from zenmesh.results import TaskInfo


class PackingAhead:
    """A client's background packing thread. It is a daemon thread, so it does not delay exit."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._stopped = threading.Event()
        self._thread: threading.Thread | None = None

    def start(self, options: TaskOptions, last_turn: Callable[[], TaskInfo | None]) -> None:
        """Start packing, unless it is already in progress or the node is remote."""
        if isinstance(self._session.transport, SocketTransport) and not (self._thread and self._thread.is_alive()):
            self._stopped = threading.Event()
            thread = threading.Thread(target=self._run, args=(options, last_turn, self._stopped), daemon=True)
            thread.start()
            self._thread = thread

    def stop(self) -> None:
        """Stop packing and wait for the thread. The next turn reuses whatever was packed."""
        if self._thread and self._thread.is_alive():
            self._stopped.set()
            self._thread.join()

    def _run(self, options: TaskOptions, last_turn: Callable[[], TaskInfo | None], stopped: threading.Event) -> None:
        abandoned.set(stopped)
        with suppress(Abandoned, ZenmeshError, OSError):  # the turn itself will report the error
            self._pack(options, last_turn())

    def _pack(self, options: TaskOptions, last_turn: TaskInfo | None) -> None:
        from zenmesh.files.borrower.borrowing import pack_allowed
        from zenmesh.files.borrower.conversation import Conversation
        from zenmesh.files.borrower.survey import DirectoryScan
        from zenmesh.files.git.rules import Rules
        from zenmesh.files.trees.errors import as_directory_error
        from zenmesh.files.trees.memo import remembering
        from zenmesh.files.trees.node import AHEAD, NodeChunks

        def call(operation: str, body: bytes) -> bytes:
            """Send one request to the node, without retrying.

            A failure is expected if the node has stopped. Retrying would only show the user a needless reconnection
            warning.
            """
            pause()
            return bytes_of(*self._session.transport.request("POST", f"/v1/{AHEAD.get(operation, operation)}", body))

        path = Path(repo).expanduser() if (repo := options.get("repo")) else None
        exclude, include = as_list(options.get("exclude")), as_list(options.get("include"))
        check_excludes(exclude, path, last_turn)
        store = NodeChunks(call)
        with as_directory_error(), remembering():
            if last_turn is None and path is not None:
                survey = DirectoryScan(Path(os.path.realpath(path)), repo=True, note=False)
                rules = survey.rules
            elif last_turn and last_turn["ended_ms"] and last_turn["repo"] and (sent := last_turn.get("sent_files")):
                known = Conversation(bytes.fromhex(sent), store, path, note=False)
                if not (known.survey and known.origin and known.origin.directory == str(known.place)):
                    return  # for a different directory, only the turn can determine what may be sent
                survey, rules = known.survey, known.rules
            else:
                return
            pack_allowed(survey, rules.joined(Rules(tuple(exclude), tuple(include))), store, lambda _: None)
