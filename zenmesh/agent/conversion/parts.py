"""Pairs the parts of a value, such as a model's fields and a list's items, with their places in its JSON form."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from functools import lru_cache
from typing import Any, NamedTuple

ABSENT: Any = object()  # stands for a part that does not exist, or is not known
SEQUENCES = (list, tuple, deque)
SETS = (set, frozenset)

Path = tuple[object, ...]


class Field(NamedTuple):
    """A field of a pydantic model, a dataclass or a msgspec struct."""

    name: str
    written_as: str  # the key that the serializer writes
    keys: tuple[str, ...]  # the keys that validation reads, starting with the one in the JSON Schema
    nested_in: tuple[str, ...] = ()  # the keys below which validation looks for it, as with `AliasPath`
    is_excluded: bool = False


def fields_of(kind: Any) -> tuple[Field, ...] | None:
    """Return the fields of a model, a dataclass or a struct, or None for any other class."""
    return _find_fields(kind)


@lru_cache(maxsize=1024)
def _find_fields(kind: Any) -> tuple[Field, ...] | None:
    if (declared := getattr(kind, "__pydantic_fields__", None)) is not None:
        return tuple(_describe_field(name, field, config_of(kind)) for name, field in declared.items())
    if (names := getattr(kind, "__struct_fields__", None)) is not None:
        return tuple(Field(name, key, (key,)) for name, key in zip(names, kind.__struct_encode_fields__, strict=True))
    if not hasattr(kind, "__dataclass_fields__"):
        return None
    import dataclasses

    # A plain dataclass can have a pydantic `Field` as a default value.
    return tuple(_describe_field(one.name, one.default, config_of(kind)) for one in dataclasses.fields(kind))


def _describe_field(name: str, field: object, config: Mapping[str, Any]) -> Field:
    written_as = getattr(field, "serialization_alias", None) or name
    is_excluded = getattr(field, "exclude", None) is True
    if (alias := getattr(field, "validation_alias", None)) is None or config.get("validate_by_alias") is False:
        return Field(name, written_as, (name,), (), is_excluded)
    paths = [getattr(choice, "path", [choice]) for choice in getattr(alias, "choices", [alias])]
    keys = tuple(path[0] for path in paths if len(path) == 1)
    return Field(name, written_as, keys, tuple(path[0] for path in paths if len(path) > 1), is_excluded)


def config_of(kind: Any) -> Mapping[str, Any]:
    """Return the pydantic configuration of a class."""
    return getattr(kind, "model_config", None) or getattr(kind, "__pydantic_config__", None) or {}


def is_root_model(value: object) -> bool:
    return getattr(type(value), "__pydantic_root_model__", False)


def is_secret(value: object) -> bool:
    return hasattr(type(value), "get_secret_value")


def find_key(field: Field, kind: type, data: object) -> str | None:
    """Return the key in `data` from which a class reads a field, or None if there is none."""
    if not isinstance(data, dict):
        return None
    for key in field.keys:
        if key in data:
            return key
    config = config_of(kind)
    is_read_by_name = config.get("populate_by_name") or config.get("validate_by_name")
    return field.name if is_read_by_name and field.name in data else None


def pair_fields(kind: type, data: object) -> list[tuple[Field, str | None]]:
    """Return each serialized field of a class with its key in an instance's JSON form, or with None."""
    pairs = [(field, find_key(field, kind, data)) for field in fields_of(kind) or () if not field.is_excluded]
    if is_plain_dataclass(kind) and isinstance(data, dict) and len(data) == len(pairs):
        # Its aliases may come from an enclosing model, or from `Annotated`. It is serialized in order.
        return [(field, key or at_position) for (field, key), at_position in zip(pairs, data, strict=True)]
    return pairs


def is_plain_dataclass(kind: type) -> bool:
    return hasattr(kind, "__dataclass_fields__") and not hasattr(kind, "__pydantic_fields__")


def pair_keys(mapping: Mapping[Any, Any], other: object) -> Iterator[tuple[Any, Any]]:
    """Yield each key of a mapping with its counterpart in another form of it, or with `ABSENT`.

    A key that the conversion has changed, such as a date, is found by its position.
    """
    if not isinstance(other, Mapping):
        other = {}
    positions = list(other) if len(other) == len(mapping) else [ABSENT] * len(mapping)
    for key, at_position in zip(mapping, positions, strict=True):
        yield key, key if key in other else str(key) if type(key) is int and str(key) in other else at_position


def pair_items(items: list[Any], other: object) -> list[Any]:
    """Return the items of another form of a list, or as many times `ABSENT` if it has a different shape."""
    return list(other) if isinstance(other, SEQUENCES) and len(other) == len(items) else [ABSENT] * len(items)


def item_at(container: Any, key: object) -> Any:
    return ABSENT if key is ABSENT or key is None else container[key]


def use_validation_names(data: object, value: Any) -> None:
    """Rename the keys in `data`, the JSON form of `value`, to those that its models accept.

    Validation ignores a key that is only a serialization alias, and silently uses the field's default.
    """
    if not isinstance(data, (dict, list)):
        return
    if is_root_model(value):
        use_validation_names(data, value.root)
    elif isinstance(data, dict) and (fields := fields_of(type(value))) is not None:
        keys: dict[str, str] = {}
        for field in fields:
            if field.written_as in data:
                use_validation_names(data[field.written_as], getattr(value, field.name, None))
                if field.keys and field.written_as not in field.keys:
                    keys[field.written_as] = field.keys[0]
        items = [(keys.get(key, key), item) for key, item in data.items()]  # in the same order
        data.clear()
        data.update(items)
    elif isinstance(data, dict) and isinstance(value, Mapping) and len(data) == len(value):
        use_validation_names(list(data.values()), list(value.values()))
    elif isinstance(data, list) and isinstance(value, (*SEQUENCES, *SETS)) and len(data) == len(value):
        for index, item in enumerate(value):
            use_validation_names(data[index], item)


def describe_at(path: Iterable[object], problem: str) -> str:
    """Put the path of a part, such as `lines.0.amount`, before a problem."""
    name = ".".join(map(str, path))
    return f"{name}: {problem}" if name else problem
