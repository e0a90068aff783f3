"""The current and earlier schemas of a lender's pools, and which tasks each pool may therefore run.

A pool *honors* its current schema, and each earlier one that the current one is compatible with. A task that was
submitted for a schema runs only in a pool that honors it. A task that began under a schema may also continue in
another pool, provided that its input fits there. If the agent will not refuse an input's unknown fields itself, the
input is checked for fields that the pool has removed.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import islice

from msgspec import Struct

from lending.protocol.common.task_events import escaped
from lending.protocol.effects.agent_io import Pool
from lending.protocol.messages.task_messages import TaskOrder
from lending.protocol.schemas import MAX_EARLIER, hash_schema, parse_schema
from lending.protocol.schemas.compatibility import is_compatible
from lending.protocol.schemas.inputs import MAX_PROBLEM, input_problems
from lending.protocol.schemas.removed_fields import RemovedFields
from mesh.protocol.effects import RecordKind
from mesh.protocol.outbox import Outbox
from wire import cbor

NAMED_FIELDS = 3  # in one message


class SchemaRecord(Struct, frozen=True, array_like=True):
    """The body of a SCHEMA record: a schema that a pool has published."""

    type: str
    text: bytes


class PublishedSchemas:
    """The schemas of this node's pools, by agent type."""

    def __init__(self) -> None:
        self._current: dict[str, bytes] = {}  # empty if the agent is untyped; missing while it is unknown
        self._honored: dict[str, tuple[bytes, ...]] = {}  # hashes, the current one first
        self._history: dict[str, list[bytes]] = {}  # the newest first
        self._removed: dict[str, RemovedFields] = {}  # if the current schema does not honor all earlier ones

    def restore(self, body: bytes) -> None:
        record = cbor.decode_as(body, SchemaRecord)
        self._remember(record.type, record.text)

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        for type_, texts in self._history.items():
            for text in reversed(texts):
                yield RecordKind.SCHEMA, cbor.encode_struct(SchemaRecord(type_, text))

    def _remember(self, type_: str, text: bytes) -> None:
        earlier = [one for one in self._history.get(type_, ()) if one != text]
        self._history[type_] = [text, *earlier[:MAX_EARLIER]]

    def reconfigure(self, before: Mapping[str, Pool], after: Mapping[str, Pool]) -> None:
        """Withdraw the schema of each pool that was removed or has new code."""
        for type_, old in before.items():
            new = after.get(type_)
            if new is None or (new.code_version, new.command) != (old.code_version, old.command):
                self._current.pop(type_, None)
                self._honored.pop(type_, None)

    def publish(self, type_: str, text: bytes, out: Outbox) -> bool:
        """Make `text` a pool's schema. Return True if that is a change."""
        if self._current.get(type_) == text:
            return False
        if text and self.history(type_)[:1] != [text]:
            self._remember(type_, text)
            out.persist(RecordKind.SCHEMA, cbor.encode_struct(SchemaRecord(type_, text)))
        self._current[type_] = text
        self._honored[type_] = honored = honored_by(text, self.history(type_))
        self._removed.pop(type_, None)
        if text and (replaced := [one for one in self.history(type_) if hash_schema(one) not in honored]):
            current, *earlier = (parse_schema(one).input or {} for one in (text, *replaced))
            self._removed[type_] = RemovedFields(current, earlier)
        return True

    def current(self, type_: str) -> bytes | None:
        """Return a pool's schema as JSON text. It is empty for an untyped agent, and None while it is unknown."""
        return self._current.get(type_)

    def history(self, type_: str) -> list[bytes]:
        return self._history.get(type_, [])

    def honored(self, type_: str) -> tuple[bytes, ...]:
        """Return the hashes of the schemas that a pool honors, starting with its current one."""
        return self._honored.get(type_, ())

    def why_unfit(self, type_: str, order: TaskOrder, began: bytes | None) -> str:
        """Return why a pool's current code must not run an order, or "".

        `began` is the hash of the schema that the task ran under before. It is empty if that is unknown, and None if
        the input need not be checked.
        """
        honored = self.honored(type_)
        if order.schema and order.schema not in honored:
            return f"its agents of type {type_} do not have the schema {order.schema.hex()}, or a compatible one"
        if order.schema or began is None or (began and began in honored):
            return ""
        if (text := self.current(type_)) is None:
            return f"its agents of type {type_} have not reported their schema yet" if began else ""
        problems = input_problems(text, None if order.input_files else order.input, raw=order.raw)
        return f"its agents of type {type_} have a different schema: {problems[0]}" if problems else ""

    def why_outdated(self, type_: str, order: TaskOrder, began: bytes | None) -> str:
        """Return which fields of an order's input an earlier release declared and the current one lacks, or ""."""
        if order.raw or type_ not in self._removed or not self.current(type_) or began in self.honored(type_):
            return ""
        found = islice(self._removed[type_].find(order.input), NAMED_FIELDS + 1)
        paths = [escaped(path[:MAX_PROBLEM]) for path in found]
        fields = ", ".join(paths[:NAMED_FIELDS]) + (", …" if paths[NAMED_FIELDS:] else "")
        return fields and f"the input has fields that the agent no longer declares: {fields}"

    def ignores_undeclared(self, type_: str) -> bool:
        """Return True if a pool's agent is certain not to read the input fields that its schema lacks."""
        text = self.current(type_)
        return not parse_schema(text).reads_undeclared if text else False


def honored_by(text: bytes, history: Iterable[bytes]) -> tuple[bytes, ...]:
    """Return the hash of a schema, followed by those of the earlier schemas that it is compatible with."""
    earlier = (one for one in history if one != text and is_compatible(one, text))
    return tuple(map(hash_schema, (text, *earlier)))
