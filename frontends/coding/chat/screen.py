"""The terminal layout: normal scrollback, followed by the live area, the input and a footer.

While the chat is idle, no line above the cursor is as wide as the terminal. This avoids artifacts in terminals that
rewrap lines when they are resized.
"""

from __future__ import annotations

import asyncio
import signal
import sys
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress

from prompt_toolkit.application import Application, in_terminal
from prompt_toolkit.buffer import Buffer
from prompt_toolkit.completion import Completer
from prompt_toolkit.filters import has_completions
from prompt_toolkit.formatted_text import ANSI
from prompt_toolkit.history import History
from prompt_toolkit.key_binding import KeyBindings
from prompt_toolkit.layout import (
    BufferControl,
    CompletionsMenu,
    ConditionalContainer,
    Dimension,
    FormattedTextControl,
    HSplit,
    Layout,
    Window,
)
from prompt_toolkit.output.vt100 import Vt100_Output
from prompt_toolkit.styles import Style
from prompt_toolkit.widgets import SearchToolbar
from rich.console import RenderableType

from frontends.coding.chat.drawing import BLANK, Canvas

INPUT_LINES = 10
FRAME_S = 0.02
ESCAPE_S = 0.05  # how long to wait after Esc for the rest of an escape sequence

_STYLE = Style.from_dict(
    {
        "mark": "bold ansicyan",
        "completion-menu": "bg:default fg:default",
        "completion-menu.completion.current": "noreverse bold bg:default fg:ansicyan",
        "completion-menu.meta.completion": "bg:default fg:ansibrightblack",
        "completion-menu.meta.completion.current": "bg:default fg:ansicyan",
        "scrollbar.background": "bg:default",
    }
)

Parts = Callable[[], Sequence[RenderableType]]


class _Output(Vt100_Output):
    """Terminal output that buffers each frame and flushes it once, to avoid flicker.

    It also ignores requests to disable bracketed paste mode while a frame is being drawn.
    """

    in_frame = False

    def flush(self) -> None:
        if not self.in_frame:
            super().flush()

    def disable_bracketed_paste(self) -> None:
        if not self.in_frame:
            super().disable_bracketed_paste()


class Screen:
    """Draws the chat in the terminal. This class is not thread-safe.

    For each frame, the `above` and `footer` callbacks provide the content above and below the input field.
    """

    def __init__(self, above: Parts, footer: Parts, history: History, completer: Completer) -> None:
        self._above, self._footer = above, footer
        self._canvas = Canvas()
        self._output = _Output.from_pty(sys.stdout, enable_bell=False)
        self._output.enable_cpr = False  # the layout does not need the cursor position
        self._unprinted: list[RenderableType] = []
        self._top = self._bottom = ANSI("")
        self.keys = KeyBindings()
        self.input = Buffer(history=history, completer=completer, complete_while_typing=True, tempfile_suffix=".md")
        search = SearchToolbar(ignore_case=True)
        typing = Window(
            BufferControl(self.input, search_buffer_control=search.control, preview_search=True),
            height=Dimension(1, INPUT_LINES),
            dont_extend_height=True,
            wrap_lines=True,
            get_line_prefix=lambda line, wrapped: [("class:mark", "  " if line or wrapped else "› ")],
        )
        top = Window(FormattedTextControl(lambda: self._top), dont_extend_height=True)
        bottom = Window(FormattedTextControl(lambda: self._bottom), dont_extend_height=True)
        below = CompletionsMenu(max_height=8), ConditionalContainer(bottom, ~has_completions)
        self.application = Application[None](
            Layout(HSplit([top, typing, search, *below]), typing),
            _STYLE,
            key_bindings=self.keys,
            erase_when_done=True,
            min_redraw_interval=FRAME_S,
            before_render=self._begin_frame,
            after_render=self._end_frame,
            output=self._output,
        )
        self.application.ttimeoutlen = self.application.timeoutlen = ESCAPE_S

    @property
    def height(self) -> int:
        return self._output.get_size().rows

    def print(self, parts: Iterable[RenderableType]) -> None:
        """Append `parts` to the scrollback when the next frame is drawn."""
        self._unprinted += parts
        self.refresh()

    def refresh(self) -> None:
        self.application.invalidate()

    @asynccontextmanager
    async def handed_over(self) -> AsyncIterator[None]:
        """Give another program control of the terminal for the duration of the block.

        Anything that the chat prints in the meantime appears afterwards.
        """
        async with in_terminal():
            self.finish()
            try:
                with self._ignore_interrupts():
                    yield
            finally:  # print a row of spaces, which wraps only if the program's last line has no newline
                self._output.write_raw(f"{' ' * self._output.get_size().columns}\r\x1b[K")

    async def edit_input(self) -> None:
        """Open the input field in the user's editor."""
        with self._ignore_interrupts():
            await self.input.open_in_editor()

    @contextmanager
    def _ignore_interrupts(self) -> Iterator[None]:
        """Leave the keyboard's signals to the program that has the terminal, so that Ctrl-C does not stop the turn.

        Unlike SIG_IGN, a handler is not inherited, so it can be installed before the program starts.
        """
        loop = asyncio.get_running_loop()
        for number in (signal.SIGINT, signal.SIGQUIT):
            loop.add_signal_handler(number, lambda: None)
        try:
            yield
        finally:
            loop.remove_signal_handler(signal.SIGQUIT)
            if self.application.is_running:
                loop.add_signal_handler(signal.SIGINT, self.application.key_processor.send_sigint)
            else:
                loop.remove_signal_handler(signal.SIGINT)

    def finish(self) -> None:
        """Write any pending output. Call this only while the application is not drawing."""
        with suppress(OSError):  # the terminal is gone
            self._write_unprinted()
            self._output.flush()

    def _begin_frame(self, application: Application[None]) -> None:
        assert isinstance(self._output, _Output)
        self._output.in_frame = True
        if self._unprinted:
            application.renderer.erase()
            self._write_unprinted()
        size = self._output.get_size()
        footer = self._canvas.draw([BLANK, *self._footer()], size.columns - 1)
        room = max(1, size.rows - len(footer) - min(INPUT_LINES, self.input.document.line_count) - 1)
        self._top = ANSI("\n".join(self._canvas.draw([*self._above(), BLANK], size.columns - 1)[-room:]) + " ")
        self._bottom = ANSI("\n".join(footer))

    def _end_frame(self, application: Application[None]) -> None:
        assert isinstance(self._output, _Output)
        self._output.in_frame = False
        self._output.flush()

    def _write_unprinted(self) -> None:
        parts, self._unprinted = self._unprinted, []
        lines = self._canvas.draw(parts, self._output.get_size().columns - 1)
        self._output.write_raw("".join(f"{line}\r\n" for line in lines))
