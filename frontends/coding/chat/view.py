"""The display state that the chat's components share: the scrollback, open menus, and the current activity."""

from __future__ import annotations

import asyncio
import io
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import NamedTuple

from prompt_toolkit.document import Document
from rich.console import RenderableType

from frontends.coding.chat.choice import Choice
from frontends.coding.chat.drawing import BLANK, note
from frontends.coding.chat.screen import Screen
from frontends.text.complaints import failure_report
from wire.text import clean
from zenmesh.codes import OF_FILES, Code, Coded, Serious


class Activity(NamedTuple):
    """An operation in progress, and its start time."""

    text: str
    since: float


@dataclass
class Transfer:
    """Progress of a file transfer between the chat and its node, in bytes. The client's threads call `update`."""

    done: int = 0
    total: int = 0

    def update(self, done: int, total: int) -> None:
        self.done, self.total = done, total


class View:
    """Prints to the screen, and tracks the open menus. Only the `soon()` method may be called from other threads."""

    def __init__(self, screen: Screen) -> None:
        self.screen = screen
        self.transfer = Transfer()  # of the current activity
        self.choices: list[Choice] = []  # the last one receives key presses
        self.activity: Activity | None = None
        self._of_turns: set[tuple[str, str]] = set()  # (task, warning) pairs that were already shown
        self._of_files: set[str] = set()  # warnings already shown that every send and comparison would repeat
        self._loop = asyncio.get_running_loop()
        self.is_closed = False

    def close(self) -> None:
        """Close all open menus and stop accepting answers."""
        self.is_closed = True
        for choice in self.choices:
            choice.close()

    def print(self, *parts: RenderableType) -> None:
        self.screen.print(parts)

    def tell(self, text: str, style: str = "dim") -> None:
        """Print a note that comes from zenmesh, not from the agent."""
        self.print(BLANK, note(text, style))

    def warn(self, warning: Coded) -> None:
        """Show a warning from the client, unless the same warning has already been shown."""
        if warning.code == Code.WORDS_LOST:  # the message is back in the input field
            return
        if warning in self._of_files or (warning.task, warning) in self._of_turns:
            return
        if isinstance(warning, Serious) or warning.code in (*OF_FILES, Code.UNCHECKED):
            self._of_files.add(warning)
        elif warning.task:
            self._of_turns.add((warning.task, warning))
        self.tell(clean(warning), "dim" if warning.code == Code.IGNORED_FILES else "yellow")

    def warn_of_files_again(self) -> None:
        """Forget which warnings about files have been shown, so that they are shown again if they recur.

        A repeated warning is normally suppressed. However, if `/diff` or `/apply` leaves out files, the user must be
        warned every time, or they might assume that the result is complete.
        """
        self._of_files.clear()

    def give_back(self, text: str) -> None:
        """Put an undelivered message back into the input field, in front of any text that is already there."""
        typed = self.screen.input.text
        self.screen.input.document = Document(f"{text}\n{typed}" if typed else text)

    def soon(self, call: Callable[..., object], *arguments: object) -> None:
        """Schedule a call on the event loop's thread, unless the chat has exited."""
        if not self._loop.is_closed():
            self._loop.call_soon_threadsafe(call, *arguments)

    async def choose(self, choice: Choice) -> list[int] | str:
        """Show a menu and wait for the user's answer. The answer is empty if the user dismissed the menu."""
        if self.is_closed:
            return []
        self.choices.append(choice)
        self.screen.refresh()
        try:
            return await choice.answer
        finally:
            self.choices.remove(choice)
            self.screen.refresh()

    @contextmanager
    def busy(self, text: str) -> Iterator[None]:
        """Show `text` as the current activity while the block runs."""
        self.activity = Activity(text, time.time())
        self.transfer.update(0, 0)
        self.screen.refresh()
        try:
            yield
        finally:
            self.activity = None
            self.screen.refresh()

    def fail(self, error: Exception) -> None:
        """Show an error without exiting the chat."""
        self.tell(failure_report(error).message, "red")


class StrayOutput(io.StringIO):
    """Replaces standard error while the chat is running, so that output from libraries cannot corrupt the screen."""

    def __init__(self, view: View) -> None:
        super().__init__()
        self._view = view

    def write(self, text: str) -> int:
        if line := text.rstrip():
            self._view.soon(self._view.tell, line, "yellow")
        return len(text)
