"""Shows a conversation's past and running turns in the editor, sending each event exactly once."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from frontends.coding.acp import questions
from frontends.coding.acp.editor import Editor
from frontends.coding.acp.events import TurnView
from lending.protocol.costs.spending import dollars, micro_usd
from zenmesh import Task, ZenmeshError
from zenmesh.client.async_client import in_thread
from zenmesh.client.session import session_of
from zenmesh.client.task import ENDED

if TYPE_CHECKING:
    from zenmesh.results import TaskEvent, TaskInfo


class Turns:
    """Shows turns in the editor. `shown` contains the IDs of the turns that have been shown completely.

    `on_mode` is called with True when a plan is awaiting approval, and with False once it is approved.
    """

    def __init__(self, editor: Editor, directory: Path, on_mode: Callable[[bool], None]) -> None:
        self.shown: set[str] = set()
        self._editor, self._directory, self._on_mode = editor, directory, on_mode
        self._views: dict[str, TurnView] = {}  # of the turns that are partly shown
        self._usd: dict[str, float] = {}  # by turn

    async def replay(self, turn: Task) -> None:
        """Show the events that a turn has produced so far, without waiting for more."""
        view = self._view(turn)
        # Attaching marks a finished turn as read.
        read = partial(turn.typed_events, follow=False, attached=turn.info["state"] in ENDED)
        while events := await in_thread(lambda: list(read(after=view.after))):
            for event in events:
                view.take(event, replay=True)
            await self._editor.flush()
        if turn.info["state"] in ENDED:
            self._end(turn.info)
        if turn.info["state"] in ("FAILED", "CANCELLED"):
            error = turn.info["error"]
            self._editor.note(f"The turn failed: {error}" if turn.info["state"] == "FAILED" else "Stopped.")

    async def follow(self, turn: Task) -> None:
        """Show the rest of a turn, and present its questions to the user."""
        view = self._view(turn)
        on_change = partial(self._editor.from_thread, view.show_reason)
        events = turn.typed_events(after=view.after, on_change=on_change, attached=True)
        asking: dict[str, asyncio.Task[None]] = {}
        try:
            while True:
                for id_ in [id_ for id_ in asking if view.question is None or id_ != view.question["id"]]:
                    asking.pop(id_).cancel()
                if view.question is not None and view.question["id"] not in asking:
                    asking[view.question["id"]] = asyncio.create_task(self._ask(turn, view.question))
                await self._editor.flush()
                if (event := await in_thread(lambda: next(events, None))) is None:
                    break
                view.take(event)
                if event["kind"] == "plan" or event.get("approved"):
                    self._on_mode(event["kind"] == "plan")
        finally:
            for one in asking.values():
                one.cancel()
        await self._recount(turn)
        self._end(turn.info)

    def give_up(self, turn: TaskInfo) -> None:
        """Stop showing a cancelled turn."""
        if view := self._views.pop(turn["id"], None):
            view.close()
        self._count(turn)

    async def _ask(self, turn: Task, question: TaskEvent) -> None:
        try:
            waiting = (await in_thread(turn.refresh)).get("question")
            # Old events may contain questions that were already answered.
            if waiting and waiting["id"] == question["id"]:
                answer = await questions.ask(self._editor, question)
                await in_thread(lambda: turn.answer(question["id"], **answer))
        except (ZenmeshError, ConnectionError) as error:
            self._editor.note(f"Your answer did not reach the agent: {error}")
        await self._editor.flush()

    async def _recount(self, turn: Task) -> None:
        """Refresh the cost of earlier turns.

        A finished turn's cost can still grow, because generating a commit message or pull request description is
        billed to that turn.
        """
        if any(self._usd.values()):
            with suppress(ZenmeshError):
                found = await in_thread(
                    lambda: session_of(turn).retry("conversation/show", {"conversation": turn.id, "results": False})
                )
                for earlier in found["turns"]:
                    if earlier["id"] in self._usd:
                        self._count(earlier)

    def _count(self, turn: TaskInfo) -> None:
        self.shown.add(turn["id"])
        cost = turn.get("cost")
        self._usd[turn["id"]] = (cost["usd"] or 0) if cost else 0

    def _view(self, turn: Task) -> TurnView:
        return self._views.setdefault(turn.id, TurnView(self._editor, self._directory))

    def _end(self, turn: TaskInfo) -> None:
        """Finish displaying a turn, and show its lender and its cost."""
        self._views.pop(turn["id"]).end(turn)
        self._count(turn)
        usage, cost = turn.get("usage"), turn.get("cost")
        parts = [f"{turn['type']} from {turn['swarm']}"]
        parts += [f"{usage['input_tokens'] + usage['output_tokens']:,} tokens"] if usage else []
        if cost and (usd := cost["usd"]) is not None:
            parts.append(f"about {dollars(micro_usd(usd))}")
            total = sum(self._usd.values())
            parts += [f"{dollars(micro_usd(total))} total"] * (total > usd)
        if turn["swarm"]:
            self._editor.note(f"*{' · '.join(parts)}*")
