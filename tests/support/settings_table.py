"""Writes the manual's tables of a task's settings from `zenmesh.common.settings`."""

from __future__ import annotations

from collections.abc import Iterator

from zenmesh.common.settings import SETTINGS, Derived, Gets, Setting

FRONT_ENDS = {
    "chat": "chat",
    "editor": "editor",
    "page": "web UI",
    "mcp": "MCP",
    "hive": "hive",
    "plan": "plan step",
    "user": "your file (`settings.toml`)",
}


def tables() -> Iterator[str]:
    """Yield the lines of the generated part of the page."""
    decisions = (setting.inherited[kind] for setting in SETTINGS.values() for kind in Derived)
    reasons = list(dict.fromkeys(one for one in decisions if isinstance(one, str)))
    yield "\n## What is inherited\n"
    yield from _head("setting", *(kind.value for kind in Derived))
    for setting in SETTINGS.values():
        cells = (setting.inherited[kind] for kind in Derived)
        shown = (one.value if isinstance(one, Gets) else f"no ({reasons.index(one) + 1})" for one in cells)
        yield _row(f"`{_flag(setting) or setting.name}`", *shown)
    yield ""
    yield from (f"{number}. {why}" for number, why in enumerate(reasons, 1))
    yield "\n## Where you can set them\n"
    yield from _head("Python", "`task submit`", *FRONT_ENDS.values())
    for setting in SETTINGS.values():
        names = {one: _flag(setting) if one in ("submit", "chat") else setting.spelling(one) for one in FRONT_ENDS}
        cells = {"submit": _flag(setting), **names}.items()
        yield _row(f"`{setting.name}`", *(f"`{name}`" * (one in setting.offered.split()) for one, name in cells))


def _flag(setting: Setting) -> str:
    return setting.flag.partition(" ")[0]


def _head(*titles: str) -> list[str]:
    return [_row(*titles), "|" + "---|" * len(titles)]


def _row(*cells: str) -> str:
    return f"| {' | '.join(cells)} |"
