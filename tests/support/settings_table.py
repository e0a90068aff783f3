"""Writes the manual's tables of a task's settings from `zenmesh.common.settings`."""

from __future__ import annotations

from collections import defaultdict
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
    alike: dict[tuple[str, ...], list[str]] = defaultdict(list)
    for setting in SETTINGS.values():
        cells = (setting.inherited[kind] for kind in Derived)
        shown = (one.value if isinstance(one, Gets) else f"no ({reasons.index(one) + 1})" for one in cells)
        alike[tuple(shown)].append(f"`{_flag(setting) or setting.name}`")
    yield from (_row(", ".join(names), *cells) for cells, names in alike.items())
    yield ""
    yield from (f"{number}. {why}" for number, why in enumerate(reasons, 1))
    yield "\n## Where you can set them\n"
    yield from _head("Python", "`task submit`", *FRONT_ENDS.values())
    submit_only, python_only = [], []
    for setting in SETTINGS.values():
        offered = setting.offered.split()
        if any(one in offered for one in FRONT_ENDS):
            names = {one: _flag(setting) if one == "chat" else setting.spelling(one) for one in FRONT_ENDS}
            spellings = {"submit": _flag(setting), **names}.items()
            yield _row(f"`{setting.name}`", *(f"`{name}`" * (one in offered) for one, name in spellings))
        elif "submit" in offered:
            submit_only.append(f"`{setting.name}` (`{_flag(setting)}`)")
        else:
            python_only.append(f"`{setting.name}`")
    yield f"\nOnly in Python and `task submit`: {', '.join(submit_only)}."
    yield f"\nOnly in Python: {', '.join(python_only)}."


def _flag(setting: Setting) -> str:
    return setting.flag.partition(" ")[0]


def _head(*titles: str) -> list[str]:
    return [_row(*titles), "|" + "---|" * len(titles)]


def _row(*cells: str) -> str:
    return f"| {' | '.join(cells)} |"
