"""The chat decides by a warning's code and task whether it has shown the warning already."""

from __future__ import annotations

import asyncio

from frontends.coding.chat.view import View
from zenmesh.codes import Code, Coded, Serious

COMMAND = None


def shown(*steps: Coded | None) -> list[tuple[str, str]]:
    told: list[tuple[str, str]] = []

    class Recorded(View):
        def tell(self, text: str, style: str = "dim") -> None:
            told.append((text, style))

    async def run() -> None:
        view = Recorded(screen=None)  # type: ignore[arg-type]
        for step in steps:
            if step is COMMAND:
                view.warn_of_files_again()
            else:
                view.warn(step)

    asyncio.run(run())
    return told


def test_a_warning_of_a_turn_is_shown_once_for_that_turn() -> None:
    first, second = (Coded(Code.LENDER_WARNING, "a server ended", task) for task in ("1", "2"))
    assert shown(first, first, COMMAND, first, second) == [("a server ended", "yellow")] * 2


def test_only_a_command_repeats_a_warning_about_the_files() -> None:
    ignored, secret = Coded(Code.IGNORED_FILES, "dist"), Serious(Code.POSSIBLE_SECRET, "key")
    once = [("dist", "dim"), ("warning: key", "yellow")]
    assert shown(ignored, secret, ignored, secret, COMMAND, ignored, secret) == once * 2


def test_restored_messages_need_no_warning() -> None:
    assert shown(Coded(Code.WORDS_LOST, "any words", "1")) == []
