"""A selection menu, operated with arrow keys or by number. Used for questions, plans, models and conversations."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from rich.console import RenderableType
from rich.text import Text

from frontends.coding.chat.drawing import BLANK, Marked, plain

_ANSWERS = {"y": ("yes",), "yes": ("yes",), "n": ("no", "cancel"), "no": ("no", "cancel")}


class Option(NamedTuple):
    """One entry in a selection menu."""

    label: str
    description: str = ""


class Choice:
    """A selection menu.

    `answer` is a future that resolves to the selected indexes or to the typed text. If `other` is set, the menu also
    accepts free text, and shows `other` as the hint for the text input.

    If `of_agent` is true, the user can run slash commands while the menu is open. For example, the user can look at
    the diff before answering an agent's question or approving its plan.
    """

    def __init__(
        self,
        title: str,
        options: Sequence[Option],
        *,
        multiple: bool = False,
        other: str = "",
        of_agent: bool = False,
    ) -> None:
        self.of_agent = of_agent
        self.title, self.options, self.multiple, self.other = title, options, multiple, other
        self.answer: asyncio.Future[list[int] | str] = asyncio.get_running_loop().create_future()
        self._at = 0
        self._marked: set[int] = set()

    def move(self, step: int) -> None:
        self._at = (self._at + step) % max(1, len(self.options))

    def toggle(self) -> None:
        """Check or uncheck the highlighted option in a multiple-choice menu."""
        self._marked ^= {self._at}

    def close(self) -> None:
        """Close the menu with an empty answer."""
        if not self.answer.done():
            self.answer.set_result([])

    def enter(self, text: str) -> bool:
        """Handle a typed line. Return False if it is not a valid answer."""
        if self.answer.done():
            return False
        numbers = [int(one) - 1 for one in re.findall(r"\d+", text)] if re.fullmatch(r"[0-9, ]{1,60}", text) else []
        chosen = (numbers or self._meant_by(text)) if text else sorted(self._marked) or [self._at]
        if chosen and all(0 <= one < len(self.options) for one in chosen) and (self.multiple or len(chosen) == 1):
            self.answer.set_result(list(dict.fromkeys(chosen)))
        elif text and self.other:
            self.answer.set_result(text)
        return self.answer.done()

    def _meant_by(self, text: str) -> list[int]:
        """Map a typed "yes" or "no" to the index of the matching option.

        Return [] unless exactly one option matches.
        """
        words = _ANSWERS.get(text.lower(), ())
        found = [
            at for at, option in enumerate(self.options) if re.split(r"\W", option.label.lower())[0] in words[:1]
        ]
        found = found or [at for at, option in enumerate(self.options) if option.label.lower() in words]
        return found if len(found) == 1 else []

    def hint(self) -> str:
        keys = ["↑↓ select", "space to toggle" * self.multiple, "enter to confirm"] if self.options else []
        return " · ".join(filter(None, [*keys, self.other and f"{'or ' * bool(keys)}type {self.other}"]))

    def parts(self, most: int) -> Iterator[RenderableType]:
        """Yield the menu's title and up to `most` options, scrolled so that the highlighted option is visible.

        The highlighted option is shown in full. The other options are truncated to one line.
        """
        yield BLANK
        if self.title:
            yield Marked("  ", plain(self.title, "bold"))
        first = max(0, min(self._at - most // 2, len(self.options) - most))
        for index, option in list(enumerate(self.options))[first : first + most]:
            selected = index == self._at
            box = ("[x] " if index in self._marked else "[ ] ") * self.multiple
            label = plain(option.label, "cyan" if selected else "", one_line=True)
            row = Text.assemble(label, "  ", plain(option.description, "dim", one_line=True))
            row.no_wrap, row.overflow = not selected, "fold" if selected else "ellipsis"
            yield Marked(f"{'❯' if selected else ' '} {index + 1}. {box}", row, "cyan" if selected else "dim")
