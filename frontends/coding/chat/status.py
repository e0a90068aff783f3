"""The status lines of the chat.

The current activity is shown above the input field. The lender and the cost are shown below the field.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence

from rich.console import RenderableType
from rich.text import Text

from frontends.coding.chat.drawing import BLANK, Marked, plain, prompt
from frontends.coding.chat.talk import ChatController
from frontends.coding.chat.waits import Wait, wait_of
from frontends.text.costs import usd_text
from wire.text import counted, shortened

FRAMES = "⠋⠙⠹⠸⠼⠴⠦⠧⠇⠏"
FRAME_S = 0.1
_OPTIONS = 12  # visible options of a choice
_BAR = 24  # columns
_REASON = 1000  # characters: more than the node's longest reason, and less than a screen


def above(talk: ChatController, unsent: list[str], commands: Sequence[str] = ()) -> Iterator[RenderableType]:
    """Yield the renderables that are shown between the scrollback and the input field.

    `unsent` contains the messages that have not reached the node yet. `commands` contains the queued commands that
    have not started yet.
    """
    view, follower, turn = talk.view, talk.follower, talk.follower.turn
    words = [text for _, text in follower.sent] + unsent
    if follower.transcript is not None and turn is not None:
        if not view.choices:
            yield from follower.transcript.changing()
        words = follower.transcript.unread(turn) + words
    elif words:
        yield from (BLANK, prompt(words.pop(0)))
    if view.choices:
        yield from view.choices[-1].parts(max(1, min(_OPTIONS, view.screen.height - 9)))
    elif wait := wait_of(talk):
        yield from wait_parts(wait, time.time())
    yield from (Marked("  ↳ ", plain(text, "dim", one_line=True), "dim") for text in words)
    yield from (Marked("  next: ", plain(line, "dim", one_line=True), "dim") for line in commands)


def footer(talk: ChatController, hint: str) -> Iterator[RenderableType]:
    """Yield the lines below the input field.

    The most important status items come first, so that they stay visible if a narrow terminal truncates the line.
    """
    follower, choices = talk.follower, talk.view.choices
    if hint or choices:
        yield Marked("  ", plain(hint or choices[-1].hint(), "yellow" if hint else "dim", one_line=True))
    if talk.conversation.type is None:
        return
    lender, (tokens, usd) = follower.turn and follower.turn["swarm"], follower.spent()
    facts = {
        "your node is not running" * follower.offline: "red",
        "plan mode" * talk.plans: "magenta",
        "check off" * (talk.conversation.options.get("checks") == "never"): "yellow",
        f"{talk.conversation.type} at {lender}" if lender else talk.conversation.type: "dim",
        usd_text(usd) or f"{tokens:,} tokens" * bool(tokens): "dim",
        " ".join(filter(None, map(talk.chosen, ("model", "effort")))): "dim",
        f"{counted(len(follower.changes), 'file')} to apply" * bool(follower.changes): "yellow",
        f"{counted(len(talk.options.attach), 'file')} attached" * bool(talk.options.attach): "cyan",
        "/help" * (follower.turn is None): "dim",
    }
    line = plain(" · ", "dim").join(plain(text, f"not dim {style}") for text, style in facts.items() if text)
    line.no_wrap, line.overflow = True, "ellipsis"
    yield Marked("  ", line)


def moves(talk: ChatController) -> bool:
    """Return True if the screen is showing a spinner and a timer, and so needs to be redrawn regularly."""
    return not talk.view.choices and wait_of(talk) is not None


def wait_parts(wait: Wait, now: float) -> Iterator[RenderableType]:
    """Yield the spinner line, a progress bar if the progress is known, and the reason for the wait.

    Long lines are wrapped, not truncated.
    """
    line = plain(wait.text, "bold")
    line.append(f" ({_elapsed(now - wait.since)}{' · esc to interrupt' * wait.is_turn})", "not bold dim")
    yield from (BLANK, Marked(f"{FRAMES[int(now / FRAME_S) % len(FRAMES)]} ", line, "cyan"))
    if wait.share is not None:
        done = round(_BAR * wait.share)
        yield Marked("  ", Text.assemble(("━" * done, "cyan"), ("─" * (_BAR - done), "dim"), f" {wait.share:.0%}"))
    if wait.why:
        yield Marked("  ⎿ ", plain(shortened(" ".join(wait.why.split()), _REASON), "yellow"), "dim")


def _elapsed(seconds: float) -> str:
    minutes, rest = divmod(max(0, int(seconds)), 60)
    return f"{minutes}m {rest:02}s" if minutes else f"{rest}s"
