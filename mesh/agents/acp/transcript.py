"""Turn the updates of an ACP session into lines of live output, and into the answer of the turn."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from acp import schema

MAX_LINE = 1000  # characters; a longer paragraph is shown in parts
MAX_TITLE = 200
MAX_ANSWER = 150_000  # characters; as JSON they stay below the limit of a result


class Transcript:
    """The client's side of ACP. `show` gets the kind and the text of each line."""

    def __init__(self, show: Callable[[str, str], None]) -> None:
        self.live = False  # an agent replays its history when it loads a session
        self.failed = False  # the answer is an error message
        self._show = show
        self._kind = self._begun = self._answer = ""
        self._new_message = False
        self._titles: dict[str, str] = {}  # of the tool calls
        self._shown: set[str] = set()

    @property
    def answer(self) -> str:
        """The agent's last message. What it said between its tool calls is only in the live output."""
        text = self._answer.strip()
        return text if len(text) <= MAX_ANSWER else text[:MAX_ANSWER] + "\n[zenmesh: the rest of the answer is cut]"

    async def session_update(self, update: object, **_: Any) -> None:
        """Take one update of the agent."""
        if not self.live:
            return
        match update:
            case schema.AgentMessageChunk(content=schema.TextContentBlock(text=text)):
                if self._new_message and text.strip():
                    self._answer, self._new_message = "", False
                self._answer = (self._answer + text)[: 2 * MAX_ANSWER]
                self._write("text", text)
            case schema.AgentThoughtChunk(content=schema.TextContentBlock(text=text)):
                self._write("thought", text)
            case schema.SessionUpdateNotice(severity=severity, title=title):
                self._show("stderr", f"{severity}: {title[:MAX_LINE]}")
            case schema.SessionInfoUpdate(field_meta={"codex": {"threadStatus": {"type": "systemError"}}}):
                self.failed = True  # Codex ends such a turn like any other
            case schema.ToolCallStart() | schema.ToolCallProgress():
                self._on_tool(update.tool_call_id, update.title, update.status or "pending")

    async def request_permission(
        self, tool_call: schema.ToolCallUpdate, options: list[schema.PermissionOption], **_: Any
    ) -> schema.RequestPermissionResponse:
        """Grant everything. The sandbox protects the lender; a repository's hooks run without asking anyway."""
        self._on_tool(tool_call.tool_call_id, tool_call.title, "in_progress")
        offered = {option.kind: option.option_id for option in reversed(options)}
        if (granted := offered.get("allow_once", offered.get("allow_always"))) is None:
            return schema.RequestPermissionResponse(outcome=schema.DeniedOutcome(outcome="cancelled"))
        return schema.RequestPermissionResponse(outcome=schema.AllowedOutcome(outcome="selected", option_id=granted))

    def flush(self) -> None:
        """Show the line that has not ended yet."""
        if self._begun.strip():
            self._show(self._kind, self._begun)
        self._begun = ""

    def _write(self, kind: str, text: str) -> None:
        if kind != self._kind:
            self.flush()
        *lines, self._begun = (self._begun + text).split("\n")
        self._kind = kind
        for line in lines:
            for start in range(0, len(line) or 1, MAX_LINE):
                self._show(kind, line[start : start + MAX_LINE])
        while len(self._begun) > MAX_LINE:
            self._show(kind, self._begun[:MAX_LINE])
            self._begun = self._begun[MAX_LINE:]

    def _on_tool(self, call: str, title: str | None, status: str) -> None:
        """Show a call once, when it starts. While it is pending, its title may lack the arguments."""
        if call not in self._titles:
            self.flush()
            self._new_message = True
        title = self._titles[call] = " ".join((title or self._titles.get(call, "tool")).split())[:MAX_TITLE]
        if status != "pending" and call not in self._shown:
            self._shown.add(call)
            self._show("tool", title)
        if status == "failed":
            self._show("tool", f"failed: {title}")
