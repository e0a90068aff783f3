"""A pool's schema: the description of a typed agent, and the JSON Schemas of its input and result.

All of a swarm's offers share one message, so an offer carries only the schema's hash, and a borrower fetches the
schema with SCHEMA_REQUEST. The lender validates what its agent declares, and the borrower what the lender sends.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated, Any

import msgspec
from msgspec import Meta, Struct

from wire.ids import sha256
from zenmesh.common.nesting import check_value_depth

MAX_SCHEMA = 64 * 1024  # bytes of JSON
HASH_BYTES = 16
MAX_EARLIER = 32  # schemas that a lender remembers for each agent type, besides the newest

SchemaHash = Annotated[bytes, Meta(max_length=HASH_BYTES)]
_TypeName = Annotated[str, Meta(min_length=1, max_length=64)]
_REFERENCES = ("$ref", "$dynamicRef", "$recursiveRef")


class SchemaRequest(Struct, frozen=True, array_like=True):
    """Asks a lender for the schema of one of the pools that it offers."""

    type: _TypeName


class SchemaAnswer(Struct, frozen=True, array_like=True):
    """A pool's current schema as JSON text. It is empty if the pool has none, or is not lent to the receiver."""

    type: _TypeName
    schema: Annotated[bytes, Meta(max_length=MAX_SCHEMA)]


@dataclass(frozen=True, slots=True)
class Schema:
    """The contents of a schema. `input` and `output` are None if the agent does not declare them."""

    description: str = ""
    input: dict[str, Any] | None = None
    output: dict[str, Any] | None = None
    reads_undeclared: bool = False  # an alias or a validator may read fields that `input` does not show


def hash_schema(text: bytes) -> bytes:
    """Return the hash by which an offer names a schema. It is empty if there is no schema."""
    return sha256(text)[:HASH_BYTES] if text else b""


def parse_schema(text: bytes) -> Schema:
    """Decode and validate a schema's JSON text. Raises ValueError."""
    if len(text) > MAX_SCHEMA:
        raise ValueError(f"it is {len(text):,} bytes, which exceeds the limit of {MAX_SCHEMA:,}")
    try:
        schema = msgspec.json.decode(text, type=Schema)
    except (msgspec.MsgspecError, RecursionError) as error:
        raise ValueError(str(error)[:200]) from None

    for part in (schema.input, schema.output):
        check_value_depth(part)
        _check_references(part)
    return schema


def _check_references(value: object) -> None:
    """Reject a reference to another document, which the borrower's validator might download or open."""
    if isinstance(value, dict):
        if any(isinstance(target := value.get(name), str) and target[:1] != "#" for name in _REFERENCES):
            raise ValueError('it refers to another document: a "$ref" must start with "#"')
        value = list(value.values())
    for inner in value if isinstance(value, list) else ():
        _check_references(inner)
