"""One agent's log: a file of bounded size, whose tail is also included in the task's result.

Agent output is untrusted, so control characters are escaped to keep it from controlling a terminal. The file is
divided into sections, each with a heading that names the owner of its output. `delete_lines` uses the headings to
delete one owner's output.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable
from pathlib import Path

from lending.protocol.common.task_events import escaped
from zenmesh.common.log_notes import NOTE_TAG

FILE_BYTES = 1024 * 1024  # at this size the log is rotated to `NAME.log.1`
LINE_BYTES = 4096  # longer lines may be split
TAIL_CHARS = 8 * 1024
LAST_CHARS = 200

_HEADING = "[zenmesh] work of "
_HEADINGS = re.compile(rf"^{re.escape(_HEADING)}(.*)\n", re.MULTILINE)
_STYLE = re.compile(rb"\x1b\[[0-?]*[ -/]*[@-~]")  # colours and cursor movements


def plain(line: bytes) -> str:
    """Return the text that a terminal would display for a line, after styles and carriage returns are applied."""
    line = _STYLE.sub(b"", line).rstrip().rpartition(b"\r")[2]
    return escaped(line.decode(errors="replace"))


def _seen(line: bytes) -> str:
    """Return the printable text of an output line. If it is too long, the middle is replaced with an ellipsis.

    The end of the line is kept because the cause of an error often follows a long path.
    """
    text, half = plain(line).strip(), LAST_CHARS // 2
    return text if len(text) <= LAST_CHARS else f"{text[: half - 1]}…{text[-half:]}"


def delete_lines(path: Path, covers: Callable[[str], bool]) -> None:
    """Delete from a log file the output of each owner for whom `covers` returns True. Raises OSError.

    Lines before the first heading have no known owner, and are deleted too.
    """
    before, *parts = _HEADINGS.split(path.read_text("utf-8", "replace"))
    kept = [f"{_HEADING}{who}\n{text}" for who, text in zip(parts[::2], parts[1::2], strict=True) if not covers(who)]
    if before or 2 * len(kept) < len(parts):
        path.write_text("".join(kept), "utf-8")


class AgentLog:
    """Writes an agent's output, which arrives in pieces of any size, to its log file."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._begun = b""  # an incomplete line
        self._tail = ""
        self.owner = ""  # the owner of the current or last task (`RunTask.owner`)
        self.headed = ""  # the owner in the last heading of the file
        self.last = ""  # the last line written by the agent
        self._size = path.stat().st_size if path.exists() else 0

    def write(self, data: bytes) -> None:
        """Append the agent's output. If the disk is full, lines are dropped and the agent keeps running."""
        whole, end, self._begun = (self._begun + data).rpartition(b"\n")
        if len(self._begun) > LINE_BYTES:
            whole, end, self._begun = whole + end + self._begun, b"\n", b""
        if end:
            text = escaped(whole.decode(errors="replace").replace("\r\n", "\n").removesuffix("\r"))
            self._keep(text + "\n")
            self.last = _seen(whole.rpartition(b"\n")[2]) or self.last

    def note(self, line: str) -> None:
        """Append a line written by the node itself."""
        self.flush()
        self._keep(f"{NOTE_TAG}{escaped(line)}\n")

    def flush(self) -> None:
        """Write the unfinished line to the log, if there is one."""
        if self._begun:
            self.write(b"\n")

    def begin(self) -> None:
        """Reset `tail` at the start of a task, so that it contains only that task's output."""
        self.flush()
        self._tail = self.last = ""

    @property
    def current_line(self) -> str:
        """The line that the agent is currently writing, or else its last line."""
        return _seen(self._begun) or self.last

    def without_quotes(self, failure: str) -> str:
        """Return a version of the error message `failure` that is safe to write to the node's log.

        The node's log must not contain borrower data, because deleting a borrower's data does not edit that log. If
        the agent is working for a borrower, `failure` may quote the task. In that case, `failure` is written to the
        agent's own log, and the returned message just names that file.
        """
        if not self.owner:
            return failure
        self.flush()
        self._append(f"{NOTE_TAG}{escaped(failure)}\n")
        return f"the agent failed (see {self._path.name})"

    def tail(self) -> str:
        """Return the last part of the output that was logged since the most recent call to `begin`."""
        return self._tail + escaped(self._begun.decode(errors="replace"))

    def _keep(self, text: str) -> None:
        self._tail = (self._tail + text)[-TAIL_CHARS:]
        self._append(text)

    def _append(self, text: str) -> None:
        data = text.encode(errors="replace")
        try:
            if self._size + len(data) > FILE_BYTES:
                os.replace(self._path, f"{self._path}.1")
                self._size, self.headed = 0, ""
            data = data[-FILE_BYTES:]
            if self.owner != self.headed:
                data, self.headed = f"{_HEADING}{escaped(self.owner)}\n".encode() + data, self.owner
            with self._path.open("ab") as file:
                file.write(data)
            self._size += len(data)
        except OSError:
            self._size = self._path.stat().st_size if self._path.exists() else 0
