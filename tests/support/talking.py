"""Plays a borrower who talks with one coding agent of an `AgentDriver`: reads its events, steers it and replies."""

from __future__ import annotations

from typing import Any, TypeVar

import msgspec

from lending.protocol.common.task_events import Event, decode
from lending.protocol.effects.agent_io import Reply, RunEnded, RunOutput, SteeringMessage, TellRun
from tests.support.agents import AgentDriver, eventually
from zenmesh import files

Kind = TypeVar("Kind", bound=Event)


class Turn:
    """One run on the agent `test-1`."""

    def __init__(self, driver: AgentDriver, run: str) -> None:
        self._desk, self.run = driver, run

    @classmethod
    async def begin(cls, driver: AgentDriver, prompt: str, **fields: Any) -> Turn:
        """Give the agent a turn of the conversation `one`."""
        usual = {"borrower": "bob", "conversation": "one", "saves": True, "want_files": True}
        return cls(driver, await driver.start("test-1", prompt, **usual | fields))

    @property
    def pairs(self) -> list[tuple[str, str]]:
        """All events so far, as kind and text."""
        reports = (one for one in self._desk.history if isinstance(one, RunOutput) and one.run == self.run)
        return [pair for report in reports for pair in report.lines]

    @property
    def outcome(self) -> RunEnded | None:
        return next((one for one in self._desk.history if isinstance(one, RunEnded) and one.run == self.run), None)

    def all(self, kind: type[Kind]) -> list[Kind]:
        return [event for pair in self.pairs if isinstance(event := decode(*pair), kind)]

    async def event(self, kind: type[Kind], number: int = 1) -> Kind:
        """Wait for the event of this kind with this `number`, counted from 1, and return it."""
        await eventually(lambda: len(self.all(kind)) >= number or self.outcome)
        assert len(self.all(kind)) >= number, (self.outcome, self.pairs)
        return self.all(kind)[number - 1]

    def tell(self, **fields: Any) -> None:
        """Send one `TellRun`."""
        self._desk.order(TellRun(run=self.run, **fields))

    def reply(self, id_: str, **fields: Any) -> None:
        """Reply to a question as a node does: also send a plain message, in case the question is already closed."""
        self.tell(reply=Reply(id_, **fields))
        self.tell(words=SteeringMessage(id_, "a reply that came too late"))

    async def ended(self) -> RunEnded:
        await eventually(lambda: self.outcome)
        assert self.outcome is not None
        return self.outcome

    async def answer(self) -> str:
        """Wait for the run to end, assert that it succeeded, and return the agent's answer."""
        ended = await self.ended()
        assert ended.value is not None, (ended, self.pairs)
        return str(msgspec.json.decode(ended.value))

    async def changed(self) -> list[str]:
        """Wait for the run to end, and return the paths of the returned files that do not start with a dot."""
        root = (await self.ended()).files
        entries = files.entries_of(root, self._desk.chunks) if root else ()
        return [name for entry in entries if not (name := entry.path.decode()).startswith(".")]
