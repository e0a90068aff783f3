"""Refuses the fields of an input that its type would silently ignore, such as a misspelt one."""

from __future__ import annotations

import copy
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import cached_property
from itertools import islice
from typing import Annotated, Any, get_args, get_origin, get_type_hints

from zenmesh.agent.conversion import hints
from zenmesh.agent.conversion.hints import Hint
from zenmesh.agent.conversion.item_order import locate_items
from zenmesh.agent.conversion.parts import (
    ABSENT,
    SEQUENCES,
    SETS,
    Path,
    config_of,
    fields_of,
    find_key,
    is_plain_dataclass,
    is_root_model,
    pair_keys,
)
from zenmesh.agent.conversion.round_trip import is_same_json
from zenmesh.agent.conversion.typed_json import list_aliases, sort_as_json
from zenmesh.agent.values import InvalidValue

_MAX_NAMED = 5  # fields in one error
_MAX_PATH = 200  # characters


def refuse_unknown_fields(value: object, data: object, hints_text: str, annotation: Any) -> None:
    """Raise InvalidValue if the caller has set a field in `data` that is not part of the `value` read from it.

    A class that sets `extra` decides for itself. As in pydantic, that setting also applies to the dataclasses and
    `TypedDict`s in it, but not to other models.
    """
    found = _Search(annotation).find(value, data, hints.unpack(hints_text, data), (), is_decided=False)
    if paths := [".".join(map(str, path))[:_MAX_PATH] for path in islice(found, _MAX_NAMED + 1)]:
        names = ", ".join(paths[:_MAX_NAMED]) + ", …" * (len(paths) > _MAX_NAMED)
        raise InvalidValue(
            f'{names}: the agent has no such field. Correct it, or set extra="ignore" in the agent\'s model'
        )


class _Search:
    """Compares an input with the value that was read from it as `annotation`."""

    def __init__(self, annotation: Any) -> None:
        self._annotation = annotation

    def find(self, value: Any, data: Any, hint: Hint, path: Path, *, is_decided: bool) -> Iterator[Path]:
        if not (data and isinstance(data, (dict, list))) or value is data or is_same_json(value, data):
            return
        kind = type(value)
        if is_root_model(value):
            yield from self.find(value.root, data, hint, path, is_decided=False)
            return
        parts: list[tuple[Any, object]] = []  # each with its key or index in `data`
        if isinstance(data, dict) and (fields := fields_of(kind)) is not None:
            is_decided = "extra" in config_of(kind) or (is_decided and not hasattr(kind, "model_fields"))
            data = _run_before_validators(kind, data)
            keys = {one.name: find_key(one, kind, data) for one in fields}
            if is_plain_dataclass(kind) and data.keys() - keys.values():
                keys = {name: key or self._find_alias(name, data) for name, key in keys.items()}
            parts = [(key, getattr(value, name, None)) for name, key in keys.items()]
            known = {key for key, _ in parts} | _other_known_keys(kind)
        elif isinstance(data, dict) and isinstance(value, Mapping):
            places = {key: key if key in data else self._find_alias(key, data) for key in value}
            places = dict(pair_keys(value, data)) if None in places.values() else places
            parts = [(place, value[key]) for key, place in places.items()]
            known = {key for key, _ in parts}
            if len(value) < len(data):
                matching = [one for one in self._typed_dicts if value.keys() <= one.__annotations__.keys()]
                is_decided |= all("extra" in config_of(one) for one in matching)
        elif isinstance(data, list) and isinstance(value, (*SEQUENCES, *SETS)):
            items = sort_as_json(value) if isinstance(value, SETS) else list(value)
            is_uniform = len(items) == len(data) and len(set(map(type, items))) == 1  # then order is irrelevant
            parts = list(zip(range(len(data)) if is_uniform else locate_items(items, data), items, strict=True))
        else:
            return
        if isinstance(data, dict) and not is_decided:
            unset = hints.names_in(hint, "unset")
            yield from ((*path, key) for key in data if key not in known and key not in unset)
        inner = hints.inner_hints(hint, data)
        for place, part in parts:
            if place is not None and place is not ABSENT:
                yield from self.find(part, data[place], inner.get(place, {}), (*path, place), is_decided=is_decided)

    def _find_alias(self, name: object, data: dict[str, Any]) -> str | None:
        """Return the alias by which `data` has a field of a class that does not know its own aliases."""
        return next((alias for field, alias in self._aliases if field == name and alias in data), None)

    @cached_property
    def _aliases(self) -> list[tuple[str, str]]:
        return sorted(list_aliases(self._annotation))

    @cached_property
    def _typed_dicts(self) -> list[Any]:
        """The `TypedDict`s in the annotation. Their instances are plain dictionaries, which do not name them."""
        found: list[Any] = []
        pending = [self._annotation]
        while pending:
            one = pending.pop()
            pending += get_args(one)
            if not any(one is other for other in found):
                found.append(one)
                pending += [get_origin(one), *_annotations_in(one)]
        return [one for one in found if isinstance(one, type) and hasattr(one, "__required_keys__")]


def _annotations_in(kind: Any) -> list[Any]:
    if not isinstance(kind, type):
        return [getattr(kind, "__value__", None)]  # of a `type` statement
    if (fields := getattr(kind, "__pydantic_fields__", None)) is not None:
        return [field.annotation for field in fields.values()]
    with suppress(NameError, TypeError):
        return list(get_type_hints(kind).values())
    return []


def _other_known_keys(kind: Any) -> set[str]:
    """Return the keys that a class declares without reading a field directly from them."""
    keys = {key for field in fields_of(kind) or () for key in (*field.keys, *field.nested_in)}
    for name, computed in getattr(kind, "__pydantic_computed_fields__", {}).items():  # `model_dump` includes them
        keys.add(computed.alias or name)
    keys |= getattr(kind, "__dataclass_fields__", {}).keys() - {field.name for field in fields_of(kind) or ()}
    return keys | {getattr(getattr(kind, "__struct_config__", None), "tag_field", None) or ""} - {""}


def _run_before_validators(kind: Any, data: dict[str, Any]) -> dict[str, Any]:
    """Return the data that a model's fields are read from. A validator may have renamed or removed keys."""
    declared = getattr(getattr(kind, "__pydantic_decorators__", None), "model_validators", {}).values()
    if not (functions := [one.func for one in declared if one.info.mode == "before"]):
        return data
    from pydantic import BeforeValidator, TypeAdapter

    annotation: Any = Annotated[(Any, *map(BeforeValidator, functions))]
    with suppress(Exception):  # the validators have accepted this data before, but may need pydantic's context
        if isinstance(changed := TypeAdapter(annotation).validate_python(copy.deepcopy(data)), dict):
            return changed
    return data
