"""Lists the layout and the bounds of each message that a version sends to nodes of commit df3967e.

`PYTHONPATH=ROOT python -P message_layouts.py` prints those of the version in ROOT as JSON.
"""

from __future__ import annotations

import json
import sys

import msgspec
from msgspec import inspect

from tests.support import governed
from wire.types import REGISTRY


def layouts() -> dict[str, object]:
    """The size limit and the body's layout for each message code. Only struct bodies are described."""
    sim_of = getattr(governed, "sim_of", None) or governed.town_of  # its name in df3967e
    bodies = {kind: row.body for kind, row in sim_of(1).node("alpha").services.messages.items()}
    return {
        f"{kind.value} {kind.name}": [spec.limit, _layout(inspect.type_info(bodies.get(kind, bytes)))]
        for kind, spec in REGISTRY.items()
    }


def _layout(kind: object) -> object:
    match kind:
        case inspect.StructType(cls=cls, fields=fields):
            return {field.name: _layout(field.type) for field in fields[: getattr(cls, "EARLIER_FIELDS", None)]}
        case inspect.EnumType(cls=cls):
            return [member.value for member in cls]
        case inspect.Type():
            return [type(kind).__name__, *map(_layout, msgspec.structs.astuple(kind))]
        case tuple():
            return list(map(_layout, kind))
    return kind


if __name__ == "__main__":
    json.dump(layouts(), sys.stdout)
