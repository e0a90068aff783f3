"""Presets for the supported coding agents. Each module or package here, except `preset`, describes one agent.

A module's name is the value for `--preset`, and its `PRESET` declares the agent's command, abilities and quirks. The
client, node and adapter never check for an agent by name. All three import the presets, so a preset must not perform
I/O and should have few imports.

CONTRIBUTING.md explains how to add a preset. This package is internal. docs/reference/stability.md lists the stable
names.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from importlib import import_module
from pkgutil import iter_modules

from zenmesh.coding.presets.preset import Ability, Dialect, Preset, any_of

_NAMES = sorted(module.name for module in iter_modules(__path__) if module.name != "preset")

PRESETS: Mapping[str, Preset] = {name: import_module(f"{__name__}.{name}").PRESET for name in _NAMES}
MOVABLE = tuple(name for name, preset in PRESETS.items() if preset.transcripts)  # for `chat --from` and exports
_WITHOUT_PRESET = any_of([preset.dialect for preset in PRESETS.values()])


def dialect_of(preset: str) -> Dialect:
    """Return the ACP dialect of a preset's agent, which describes how it deviates from the protocol.

    If `preset` is empty, the dialects of all presets are combined. A pool without a preset may still run a supported
    coding agent, which its lender configured as a plain command.
    """
    return PRESETS[preset].dialect if preset else _WITHOUT_PRESET


def declared_by(preset: str) -> tuple[Ability, ...]:
    """Return the optional features that a preset's agent supports.

    If `preset` is empty, the agent's features are unknown, so all features are returned. A task then fails if it uses
    a feature that the agent lacks.
    """
    if not preset:
        return tuple(Ability)
    declared = PRESETS[preset].abilities if preset in PRESETS else ()
    return tuple(one for one in Ability if one in declared)


def listed(names: Iterable[str], last: str = "or") -> str:
    """Join names for a sentence, as in "one, two or three"."""
    *first, final = names
    return f"{', '.join(first)} {last} {final}" if first else final
