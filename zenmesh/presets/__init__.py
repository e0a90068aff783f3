"""The coding agents that zenmesh knows by name. Each module or package here, beside `preset`, is one of them.

Its name is that of `--preset`, and its `PRESET` says all that is special about the agent. Client, node and adapter
read it, and know no agent themselves. So a preset does no I/O, and imports little.

CONTRIBUTING.md says how to add a preset.

This package is internal. docs/reference/stability.md says which names keep working.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from importlib import import_module
from pkgutil import iter_modules

from zenmesh.presets.preset import Ability, Dialect, Preset, any_of

_NAMES = sorted(module.name for module in iter_modules(__path__) if module.name != "preset")

PRESETS: Mapping[str, Preset] = {name: import_module(f"{__name__}.{name}").PRESET for name in _NAMES}
MOVABLE = tuple(name for name, preset in PRESETS.items() if preset.transcripts)  # for `chat --from` and exports
_WITHOUT_PRESET = any_of([preset.dialect for preset in PRESETS.values()])


def dialect_of(preset: str) -> Dialect:
    """Return the dialect of a preset. An agent without one may still be a known agent, lent by its command."""
    return PRESETS[preset].dialect if preset else _WITHOUT_PRESET


def declared_by(preset: str) -> tuple[Ability, ...]:
    """Return a preset's abilities. An agent without a preset offers all, and a task fails if it lacks one."""
    if not preset:
        return tuple(Ability)
    declared = PRESETS[preset].abilities if preset in PRESETS else ()
    return tuple(one for one in Ability if one in declared)


def listed(names: Iterable[str], last: str = "or") -> str:
    """Join names for a sentence, as in "one, two or three"."""
    *first, final = names
    return f"{', '.join(first)} {last} {final}" if first else final
