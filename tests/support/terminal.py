"""A command in a pseudo-terminal: type keys, and read the screen and the scrollback as a terminal shows them."""

from __future__ import annotations

import os
import select
import subprocess
import termios
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import pyte

from tests.support.processes import ZENMESH, Home

ENTER, ESC, UP, DOWN, CTRL_C, CTRL_D = "\r", "\x1b", "\x1b[A", "\x1b[B", "\x03", "\x04"
PATIENCE_S = 120.0
_END_OF_FRAME = b"\x1b[?25h"  # the chat shows its cursor again


class _Screen(pyte.Screen):
    """Keeps the lines that scroll away, as text. pyte's `HistoryScreen` keeps their cells, and is much slower."""

    def reset(self) -> None:
        super().reset()
        self.scrollback: list[str] = []

    def index(self) -> None:
        top, bottom = self.margins or (0, self.lines - 1)
        if self.cursor.y == bottom:
            self.scrollback.append(self.line(top))
        super().index()

    def erase_in_display(self, how: int = 0, *more: Any, **options: Any) -> None:
        super().erase_in_display(how, *more, **options)
        if how == 3:
            self.scrollback.clear()

    def line(self, y: int) -> str:
        cells = self.buffer[y]
        width = min(max(cells, default=-1) + 1, self.columns)
        return "".join(cells[x].data for x in range(width)).rstrip()


class Terminal:
    """Runs `zenmesh` as the owner of a home, with the same XDG_STATE_HOME as `tests.support.coding.typed`."""

    def __init__(
        self,
        home: Home | None,
        directory: Path,
        *arguments: str,
        columns: int = 100,
        lines: int = 40,
        within: Sequence[str] = (),
        program: Sequence[str] = ZENMESH,
    ) -> None:
        self.screen = _Screen(columns, lines)
        self.raw = b""  # all that the command has written
        self._stream = pyte.ByteStream(self.screen)
        self._master, slave = os.openpty()
        termios.tcsetwinsize(slave, (lines, columns))
        environment = {
            "PATH": os.environ["PATH"],
            "TERM": "xterm-256color",
            "LANG": "C.UTF-8",
            "ZENMESH_DEBUG": "1",
        }
        if home is not None:
            environment |= {
                "ZENMESH_HOME": str(home.directory),
                "XDG_STATE_HOME": f"{home.directory}.state",
                "HOME": f"{home.directory}.user",  # the first chat would offer the developer's personal files
            }
        command = ["setsid", "--ctty", *within, *program, *arguments]
        self.process = subprocess.Popen(
            command, cwd=directory, env=environment, stdin=slave, stdout=slave, stderr=slave
        )
        os.close(slave)

    def __enter__(self) -> Terminal:
        return self

    def __exit__(self, *error: object) -> None:
        self.process.kill()
        self.process.wait()
        self.hang_up()

    @property
    def text(self) -> str:
        """The scrollback and the screen."""
        return "\n".join([*self.screen.scrollback, *map(self.screen.line, range(self.screen.lines))]).rstrip()

    @property
    def footer(self) -> str:
        """The last line of the chat, once its frame is whole."""
        self.wait_until(self._is_drawn, "the end of the frame")
        return self.text.rpartition("\n")[2].strip()

    def press(self, keys: str) -> None:
        os.write(self._master, keys.encode())

    def enter(self, line: str) -> None:
        """Paste a text, and press Enter, once the command reads keys: a terminal that reads lines changes Enter."""
        self.wait_until(lambda: not termios.tcgetattr(self._master)[3] & termios.ICANON, "the command to read keys")
        self.press(f"\x1b[200~{line}\x1b[201~{ENTER}")

    def resize(self, columns: int, lines: int) -> None:
        self.screen.resize(lines, columns)
        termios.tcsetwinsize(self._master, (lines, columns))

    def hang_up(self) -> None:
        """Close the window."""
        if self._master >= 0:
            os.close(self._master)
            self._master = -1

    def shows(self, words: str, times: int = 1) -> None:
        """Wait until `words` appears at least `times` times in the terminal."""
        self.wait_until(lambda: self.text.count(words) >= times, repr(words))

    def is_idle(self) -> None:
        """Wait until the terminal shows no spinner."""
        self.wait_until(
            lambda: self._is_drawn() and not any(0x2800 <= ord(one) <= 0x28FF for one in self.text),
            "the end of the work",
        )

    def _is_drawn(self) -> bool:
        """Return False in the middle of a frame. A long one takes several reads, and begins by erasing the last."""
        return self.raw.endswith(_END_OF_FRAME)

    def wait_until(self, holds: Callable[[], object], what: str) -> None:
        deadline = time.monotonic() + PATIENCE_S
        while not holds():
            assert time.monotonic() < deadline, f"waited in vain for {what}:\n{self.text}"
            assert self._read() or holds(), f"it ended before {what}:\n{self.text}"

    def exit_status(self) -> int:
        """Wait for the end of the command."""
        if self._master >= 0:
            self.wait_until(lambda: not self._read(), "its end")
        return self.process.wait(PATIENCE_S)

    def _read(self) -> bool:
        """Feed pending output to the screen. Return False once the command has closed the terminal."""
        try:
            if select.select([self._master], [], [], 0.1)[0]:
                self.raw += (more := os.read(self._master, 1 << 20))
                self._stream.feed(more)
        except OSError:
            return False
        return True
