"""Classifies an agent's permission requests in plan mode: proposals of a plan, and calls that change files."""

from __future__ import annotations

import re
from contextlib import suppress
from pathlib import Path

from acp import schema

from zenmesh.coding.presets.preset import PLAIN_ACP, Dialect

MAX_PLAN = 150_000  # characters
_CHANGING = ("edit", "delete", "move", "execute")


def proposed_plan(call: schema.ToolCallUpdate, dialect: Dialect = PLAIN_ACP) -> str | None:
    """Return the plan that a tool call proposes, which may be empty, or None if the call is not a plan proposal."""
    if call.kind == "switch_mode":
        plan = call.raw_input.get("plan") if isinstance(call.raw_input, dict) else None
        return plan.strip()[:MAX_PLAN] if isinstance(plan, str) else ""
    if call.kind == "other" and dialect.plan_title and (found := re.fullmatch(dialect.plan_title, call.title or "")):
        with suppress(OSError), Path(found[1]).open(errors="replace") as file:
            return file.read(MAX_PLAN).strip()
        return ""
    return None


def may_change(call: schema.ToolCallUpdate, home: str) -> bool:
    """Return True if a tool call may change files, and so requires an approved plan.

    Edits inside the agent's home do not count, because the agent writes its plans there. Agents request permission
    only for commands that may be harmful, so any command that reaches this check is assumed to change files.
    """
    paths = [Path(place.path).resolve() for place in call.locations or ()]
    edits_only_home = call.kind == "edit" and paths and all(path.is_relative_to(home) for path in paths)
    return call.kind in _CHANGING and not edits_only_home
