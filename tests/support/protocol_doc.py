"""Generates parts of the protocol's documents from the code: tables, layouts of messages, a worked example.

The generators in `TABLES` write everything between two comments like these:

    <!-- table registry -->
    <!-- end -->

The layouts of structs stand in fences of the language `layout`, one struct after another. Names, types and order come
from the code, and the descriptions from the author:

    SyncTree  a note about the whole struct
      swarm   bytes16
      term    uint
      seq     uint         as in the request       a description, unless the name is clear (`COMMON`)
      nodes?  [TreeNode]   …                       a field that may be missing
      …                                            later versions may add fields

`rewritten` returns a document with up-to-date blocks. `EXAMPLE` holds the named bytes of `protocol_examples`. To
update all documents and the example after a change:

    python -m tests.support.protocol_doc
"""

from __future__ import annotations

import json
import re
import textwrap
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import msgspec
from msgspec import inspect

from consensus import accusations, admission, blocks, certificates, genesis, snapshot, tickets
from consensus.bft import messages as bft
from consensus.fields import Sealed
from consensus.governance import proposals
from crdt import batch, ops
from crdt.sync import messages as sync
from lending.protocol import schemas
from lending.protocol.backups import messages as backup_messages
from lending.protocol.borrower.sessions.superseded import SupersededTurn
from lending.protocol.common import streams
from lending.protocol.costs import spending
from lending.protocol.directory import catalog
from lending.protocol.effects import agent_io
from lending.protocol.hosted import messages as hosted_messages
from lending.protocol.messages import permits, request_messages, step_messages, stream_batches
from lending.protocol.messages import task_messages as work_messages
from lending.protocol.migration import messages as migration_messages
from lending.protocol.shared import messages as fleet_borrower_messages
from lending.protocol.shared.calls import messages as call_messages
from mesh.protocol import messages
from mesh.protocol.members.fleet import messages as fleet_messages
from mesh.protocol.members.pairing import exchange
from mesh.protocol.peers import relay_credentials
from mesh.protocol.shared_log import messages as log_messages
from tests.support.consensus_doc import CONSENSUS_TABLES
from tests.support.details_doc import details
from tests.support.protocol_examples import ABOUT, EXAMPLES
from tests.support.protocol_tables import PROTOCOL_TABLES
from wire import delta
from wire.types import MIB
from zenmesh.common import manifest

ROOT = Path(__file__).parents[2]
CHAPTERS = ROOT / "spec"
EXAMPLE = CHAPTERS / "example.json"
TABLES = PROTOCOL_TABLES | CONSENSUS_TABLES | {"details": details}

_SPOKEN = (
    relay_credentials,
    exchange,
    request_messages,
    fleet_borrower_messages,
    call_messages,
    schemas,
    step_messages,
    stream_batches,
    hosted_messages,
    fleet_messages,
    log_messages,
    delta,
    *(messages, work_messages, migration_messages, manifest, sync, admission, blocks, certificates, genesis),
    *(snapshot, tickets, batch, ops, bft, proposals, accusations, permits, catalog, backup_messages),
)
_CALLED: dict[type, str] = {  # structs that have another name in the documents
    genesis._Body: "Genesis",
    tickets._Body: "Ticket",
    ops._Entry: "StateEntry",
    batch.Header: "BatchHeader",
    sync.Hello: "SyncHello",
    agent_io.SteeringMessage: "Words",
}


def name_of(struct: type) -> str:
    """Return a struct's name in the documents."""
    return _CALLED.get(struct, struct.__name__)


STRUCTS: dict[str, type[msgspec.Struct]] = {
    name_of(struct): struct
    for module in _SPOKEN
    for struct in vars(module).values()
    if isinstance(struct, type) and issubclass(struct, msgspec.Struct) and struct.__module__ == module.__name__
} | {"Usage": spending.Usage, "Allowance": spending.Allowance}
STRUCTS |= {
    name: getattr(agent_io, name)
    for name in ("Project", "Service", "Check", "CheckedTree", "Reply", "After", "Earlier", "Chat", "StepResult")
} | {"SubtaskRequest": agent_io.SubtaskRequest}
STRUCTS["SupersededTurn"] = SupersededTurn
STRUCTS["EligibleBackups"] = snapshot.EligibleBackups
STRUCTS["Written"] = streams.Written
STRUCTS |= {"Awaited": agent_io.Awaited, "StepQuestion": agent_io.StepQuestion, "RunTrace": agent_io.RunTrace}
STRUCTS["Words"] = agent_io.SteeringMessage
del STRUCTS["LogPosition"]  # a base class, whose fields are in the layouts of its subclasses

_BLOCK = re.compile(r"^<!-- (table) (\S+) -->\n(.*?)^<!-- end -->$", re.MULTILINE | re.DOTALL)
_FENCE = re.compile(r"^```layout\n(.*?)^```$", re.MULTILINE | re.DOTALL)
_UINT_MAX = (1 << 63) - 1
_SEALED = inspect.type_info(Sealed)
_WIDTH = 118
_WIDEST_TYPE = 80


def documents() -> list[Path]:
    """Return the pages that contain a generated table or a layout."""
    pages = {path: path.read_text() for path in sorted([*(ROOT / "docs").rglob("*.md"), *CHAPTERS.glob("*.md")])}
    return [path for path, text in pages.items() if _BLOCK.search(text) or _FENCE.search(text)]


@dataclass(frozen=True, slots=True)
class Block:
    """A generated table or a struct's layout in a document."""

    kind: str
    name: str
    text: str

    @property
    def expected(self) -> str:
        """The text that the block must have, generated from the code."""
        if self.kind == "table":
            return TABLES[self.name]()
        return layout(self.name, *words(self.text))


def blocks_of(text: str) -> Iterator[Block]:
    """The blocks of a document: tables in order, then layouts."""
    for match in _BLOCK.finditer(text):
        yield Block(*match.groups())
    for match in _FENCE.finditer(text):
        yield from _layouts(match[1])


def _layouts(fence: str) -> Iterator[Block]:
    for text in re.split(r"\n*^(?=\S)", fence, flags=re.MULTILINE):
        if text:
            yield Block("layout", text.split()[0], text.rstrip("\n") + "\n")


def rewritten(text: str) -> str:
    """Return `text` with every table and layout regenerated."""

    def anew(match: re.Match[str]) -> str:
        block = Block(*match.groups())
        return f"<!-- {block.kind} {block.name} -->\n{block.expected}<!-- end -->"

    def fenced(match: re.Match[str]) -> str:
        return "```layout\n" + "\n".join(block.expected for block in _layouts(match[1])) + "```"

    return _FENCE.sub(fenced, _BLOCK.sub(anew, text))


# layouts


def words(text: str) -> tuple[str, dict[str, str]]:
    """Return the descriptions of a struct and of each field, from the text of its layout."""
    head, _, rest = text.partition("\n")
    note = head.partition("  ")[2].strip()
    told: dict[str, str] = {}
    for line in rest.splitlines():
        if line.startswith("   "):  # continues the previous line
            last = next(reversed(told))
            told[last] = f"{told[last]} {line.strip()}".strip()
        elif line.strip() not in ("", "…"):
            name, *columns = re.split(r"\s{2,}", line.strip())
            told[name.rstrip("?")] = "  ".join(columns[1:])
    return note, told


def layout(name: str, note: str, written: Mapping[str, str]) -> str:
    """Format the struct `name` in aligned columns, with its `note` and the field descriptions in `written`."""
    info = inspect.type_info(STRUCTS[name])
    assert isinstance(info, inspect.StructType)
    assert info.array_like, "on the wire everything is a positional array"
    rows = []
    for one in info.fields:
        kind, meaning = type_text(one.type), written.get(one.name, "")
        if len(kind) > _WIDEST_TYPE:  # a long list of choices, which would leave no room for the descriptions
            kind, meaning = "text", f"{kind}; {meaning.removeprefix(f'{kind}; ')}"
        rows.append((one.name + "?" * (not one.required), kind, meaning))
    names, types = (max(len(row[column]) for row in rows) + 2 for column in (0, 1))
    lines = [f"{name}  {note}".strip()]
    for field, kind, meaning in rows:
        start = f"  {field:{names}}{kind:{types}}"
        lines += textwrap.wrap(
            f"{start}{meaning}",
            _WIDTH,
            subsequent_indent=" " * len(start),
            break_on_hyphens=False,
            break_long_words=False,
            drop_whitespace=True,
        )
    return "\n".join([*lines, *["  …"] * (not info.forbid_unknown_fields), ""])


def type_text(kind: Any) -> str:
    """A field's type in the notation of the documents."""
    match kind:
        case inspect.IntType(ge=0, le=top) if top == _UINT_MAX:
            return "uint"
        case inspect.IntType(ge=low, le=high):
            return f"int {_number(low)}…{_number(high)}"
        case _ if kind == _SEALED:
            return "envelope"
        case inspect.BytesType(min_length=low, max_length=high):
            return f"bytes{high}" if low == high and high else "bytes" + _size(low, high)
        case inspect.StrType(min_length=low, max_length=high):
            return "text" + _size(low, high)
        case inspect.BoolType():
            return "bool"
        case inspect.EnumType(cls=cls):
            return _one_of(member.value for member in cls)
        case inspect.LiteralType(values=values):
            return _one_of(values)
        case inspect.StructType(cls=cls):
            return name_of(cls)
        case inspect.TupleType(item_types=types):
            return f"[{', '.join(map(type_text, types))}]"
        case inspect.VarTupleType(item_type=item, min_length=low, max_length=high):
            return f"[{type_text(item)}]" + _size(low, high)
        case inspect.UnionType(types=types):
            return " or ".join("null" if isinstance(t, inspect.NoneType) else type_text(t) for t in types)
    raise AssertionError(f"no notation for {kind}")


def _one_of(values: Iterable[object]) -> str:
    """Format the allowed values of a field. Strings are quoted."""
    return "one of " + ", ".join(f'"{value}"' if isinstance(value, str) else f"{value}" for value in values)


def _size(low: int | None, high: int | None) -> str:
    if low == high:
        return "" if low is None else f" × {low}"
    return f" ≤ {high}" if not low else f" {low}…{high}"


def _number(value: int | None) -> str:
    assert value is not None, "integers on the wire have bounds"
    power = value.bit_length()
    if value > MIB and value == (1 << power) - 1:
        return f"2^{power}-1"
    return f"2^{power - 1}" if value > MIB and value == 1 << (power - 1) else f"{value}"


# the worked example


def example() -> str:
    """Return the worked example as JSON: each step with its values, and bytes as hex."""
    steps = {
        step: {"about": ABOUT[step]}
        | {name: value.hex() if isinstance(value, bytes) else value for name, value in values().items()}
        for step, values in EXAMPLES.items()
    }
    return json.dumps(steps, indent=2, ensure_ascii=False) + "\n"


if __name__ == "__main__":
    for document in documents():
        document.write_text(rewritten(document.read_text()))
    EXAMPLE.write_text(example())
