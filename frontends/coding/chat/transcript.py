"""Renders the events of one turn.

Finished output is added to the scrollback, and is kept separate from output that is still changing.

`EventView` renders tool calls, to-do lists and waits, as it does for `task wait`. This module adds Markdown
rendering, and the questions, plans and messages exchanged with the user.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from rich.console import RenderableType

from frontends.coding.chat.drawing import BLANK, Marked, note, of_row, plain, prompt
from frontends.coding.chat.markdown import Blocks, Markdown
from frontends.text.task_events import EventView, is_note, styled_row

if TYPE_CHECKING:
    from zenmesh.results import TaskEvent, TaskInfo

_VERDICTS = {True: ("Approved", "green"), False: ("Rejected", "red")}
_OF_THE_MODEL = ("partial", "text", "thought", "tool", "question", "plan")
_OF_A_STARTED_AGENT = (*_OF_THE_MODEL, "tool_start", "tool_end", "todos", "cost")


class Transcript:
    """Converts the events of one task, in order, into renderables."""

    def __init__(self) -> None:
        self._view = EventView(styled=True, live=True)
        self._blocks = Blocks()
        self._partial = self._thought = ""
        self._speaks = False  # the last part of the scrollback was the agent's text
        self.has_words = False
        self.has_check = False
        self.has_begun = False  # the current attempt's agent has called its model or produced output
        self.open_plan: TaskEvent | None = None  # neither approved nor rejected yet
        # By ID: messages that the agent has received but its model has not read yet.
        self._unread: dict[str, str] = {}
        self._call_ended = False  # a tool call has ended since they arrived, so the model's next action has seen them
        self._interrupt_view()

    def take(self, event: TaskEvent) -> list[RenderableType]:
        """Process an event, and return the renderables that are now final and can be added to the scrollback."""
        self.has_begun = event["kind"] != "restart" and (self.has_begun or self._is_of_agent(event))
        self.has_check |= event.get("what") == "check"
        if event["kind"] == "said":
            if event["text"]:
                self._unread[event["id"]], self._call_ended = event["text"], False
            return []
        self._call_ended |= event["kind"] == "tool_end"
        has_continued = event["kind"] in _OF_THE_MODEL or (event["kind"] == "tool_start" and self._call_ended)
        return [*(self.mark_messages_read() if has_continued else ()), *self._take(event)]

    def _is_of_agent(self, event: TaskEvent) -> bool:
        if event["kind"] in ("stdout", "stderr"):
            return not (is_note(event) or self.waits_for())  # otherwise it is setup output
        return event["kind"] in _OF_A_STARTED_AGENT or event.get("what") == "model"

    def unread(self, turn: TaskInfo) -> list[str]:
        """Return the user's messages that the model has not reacted to yet."""
        return [one["text"] for one in turn.get("words", ()) if not one["said"] or one["id"] in self._unread]

    def mark_messages_read(self) -> list[RenderableType]:
        """Mark the user's pending messages as read by the model, and return the renderables that display them."""
        if not self._unread:
            return []
        self._interrupt_view()
        words, self._unread = self._unread.values(), {}
        return [*self._end_words(), *(part for text in words for part in (BLANK, prompt(text)))]

    def _take(self, event: TaskEvent) -> list[RenderableType]:
        text = event["text"]
        if event["kind"] in ("partial", "text", "thought", "restart"):
            self._partial = self._thought = ""
        match event["kind"]:
            case "partial":
                self._partial, self._thought = ("", text) if event.get("thought") else (text, "")
                return []
            case "text":
                self.has_words = True
                self._interrupt_view()
                return self._words(self._blocks.add(text))
            case "question" | "plan" | "answered":
                self._interrupt_view()
                if event["kind"] == "plan" or event.get("approved") is not None:
                    self.open_plan = event if event["kind"] == "plan" else None
                parts = list(_of_dialogue(event))
            case _:
                parts = list(map(of_row, self._view.take(event)))
        return [*self._end_words(), *parts] if parts or event["kind"] == "tool_start" else []

    def close(self) -> list[RenderableType]:
        """End the turn, and return the renderables that have not been printed yet."""
        complete = self._words(self._blocks.add(self._partial))
        return [*complete, *self._end_words(), *map(of_row, self._view.close())]

    def changing(self) -> list[RenderableType]:
        """Return the renderables that may still change: partial text, running calls and the latest thought."""
        text = self._blocks.open(self._partial)
        words: list[RenderableType] = [BLANK, Marked("  " if self._speaks else "● ", Markdown(text))] if text else []
        rows = self._view.running() + [((f"  {self._thought}", "dim italic"),)] * bool(self._thought)
        return [*words, *[BLANK] * bool(rows and rows[0]), *(styled_row(row, one_line=True) for row in rows)]

    def waits_for(self) -> str:
        """Return what the turn is currently waiting for on the lender, if anything."""
        return self._view.waits_for()

    def _words(self, text: str) -> list[RenderableType]:
        if not text.strip():
            return []
        mark, self._speaks = "  " if self._speaks else "● ", True
        return [BLANK, Marked(mark, Markdown(text))]

    def _end_words(self) -> list[RenderableType]:
        parts, self._speaks = self._words(self._blocks.close()), False
        return parts

    def _interrupt_view(self) -> None:
        """Tell the `EventView` that other output has been printed since its last row.

        The view then starts its next output with a blank row and a title.
        """
        self._view.take({"seq": 0, "kind": "text", "text": "…"})


def _of_dialogue(event: TaskEvent) -> Iterator[RenderableType]:
    text = event["text"]
    match event["kind"]:
        case "question":
            parts = [field["text"] for field in event["fields"]]  # several are shown one after the other
            asked = dict.fromkeys([text, *parts * (len(parts) == 1)])
            yield from (BLANK, Marked("? ", plain("\n".join(filter(None, asked)), "bold"), "bold yellow"))
        case "plan":
            yield from (BLANK, Marked("● ", plain("Plan", "bold"), "yellow"), BLANK, Marked("  ", Markdown(text)))
        case "answered" if event["approved"] is None:
            yield Marked("  ⎿ ", plain(text or "no answer"), "dim")
        case "answered":
            verdict, style = _VERDICTS[bool(event["approved"])]
            yield from (BLANK, note(f"{verdict}: {text}" if text else verdict, style))
