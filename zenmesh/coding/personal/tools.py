"""Normalize a sub-agent's tool restrictions. Each coding agent has its own syntax and tool names for them.

A restriction is sent as a list of `SUBAGENT_TOOLS`. A restricted sub-agent has no other tools.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from zenmesh.coding.presets import PRESETS
from zenmesh.coding.presets.preset import SUBAGENT_TOOLS

LIMITS = ("tools", "disallowedTools", "permission")  # keys whose only purpose is to restrict tools

_TOOLS = {  # each tool's names across all agents
    tool: {tool, tool.lower(), *(name for one in PRESETS.values() for name in one.own.tool_names.get(tool, ()))}
    for tool in SUBAGENT_TOOLS
}
_WRITERS = {"Edit", "Write", "Bash"}
_SWITCH = re.compile(r"""([\w*]+)["']?\s*:\s*["']?(\w*)""")  # an entry of a table of tools or permissions
_ON = ("true", "allow")


def allowed_by(fields: Mapping[str, str]) -> list[str] | None:
    """Return the tools that a sub-agent's front matter allows, or None if it has no restriction."""
    tools = re.sub(r"\([^)]*\)", "", fields.get("tools", ""))  # as in Bash(git diff:*)
    is_list = bool(tools) and not _SWITCH.search(tools) and tools.strip("[]-\"' ") != "*"
    allowed = _named(tools) if is_list else set(_TOOLS)
    allowed -= _named(fields.get("disallowedTools", ""))
    for table in (tools, fields.get("permission", "")):
        allowed -= _switched_off(table)
    if fields.get("sandbox_mode") == "read-only" or fields.get("permissionMode") == "plan":
        allowed -= _WRITERS
    if not is_list and len(allowed) == len(_TOOLS):
        return None
    return [name for name in _TOOLS if name in allowed] or ["Read"]  # an agent may read an empty list as "all"


def _named(text: str) -> set[str]:
    """Return the tools that `text` mentions. The tool names of all supported coding agents are recognized."""
    words = set(re.findall(r"\w+", text))
    return {tool for tool, names in _TOOLS.items() if words & names}


def _switched_off(table: str) -> set[str]:
    """Return the tools that a sub-agent's permissions table disables.

    A tool whose permission is "ask" counts as disabled, because no user is available to approve its use.
    """
    switches = _SWITCH.findall(table)
    off = _named(" ".join(name for name, value in switches if value not in _ON))
    if table.strip("\"'") in ("deny", "ask") or (switches and switches[0][0] == "*" and switches[0][1] not in _ON):
        off |= _TOOLS.keys() - _named(" ".join(name for name, value in switches if value in _ON))
    return off
