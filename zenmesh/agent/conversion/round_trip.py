"""Guards against pydantic's JSON output being read back as a different value.

pydantic configures serialization and validation separately, and does not promise that one reverses the other.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from decimal import Decimal
from enum import Enum
from typing import Any

_SCALARS = (str, int, float, bytes, Decimal, Enum)
_SEQUENCES = (list, tuple, deque)
_MAX_DEPTH = 5  # of the nested models that are checked in advance; a model may contain itself
_MASK = "*" * 10  # how pydantic serializes a secret
_SECRET = "a secret would be stored as asterisks: obtain it outside the step, or return it as a plain string"


def use_validation_names(data: object, value: object) -> None:
    """Rename the keys in `data`, the JSON form of `value`, to those that its models accept.

    Validation ignores a key that is only a serialization alias, and silently uses the field's default.
    """
    if not isinstance(data, (dict, list)):
        return
    if getattr(value, "__pydantic_root_model__", False):
        use_validation_names(data, getattr(value, "root", None))
    elif isinstance(data, dict) and (fields := _fields(value)) is not None:
        keys: dict[str, str] = {}
        for name, field in fields.items():
            if (key := getattr(field, "serialization_alias", None) or name) in data:
                use_validation_names(data[key], getattr(value, name, None))
                if (accepted := _accepted_names(value, name, field)) and key not in accepted:
                    keys[key] = accepted[0]
        items = [(keys.get(key, key), item) for key, item in data.items()]  # in the same order
        data.clear()
        data.update(items)
    elif isinstance(data, dict) and isinstance(value, Mapping) and len(data) == len(value):
        use_validation_names(list(data.values()), list(value.values()))
    elif isinstance(data, list) and isinstance(value, (*_SEQUENCES, set, frozenset)) and len(data) == len(value):
        for index, item in enumerate(value):
            use_validation_names(data[index], item)


def find_change(before: Any, after: Any, *, exact: bool, path: tuple[object, ...] = ()) -> str:
    """Describe how a value has changed in its conversion to JSON and back, without quoting it, or return "".

    These changes are expected, and are ignored: an untyped value becomes JSON data, an instance of a subclass becomes
    one of the declared class, and excluded fields are reset. Unless `exact` is true, only classes are compared.
    """
    problem = ""
    if _fields(before) is not None and _fields(after) is not None and not _are_related(before, after):
        problem = (
            f"{type(before).__name__} would be read back as {type(after).__name__}: give each member of the union a"
            " Literal field that identifies it"
        )
    elif exact and _is_secret(before) and not (_is_secret(after) and before == after):
        problem = _SECRET
    elif exact and _differs(before, after):
        problem = "the value would change in its conversion to JSON and back: check its aliases and validators"
    if problem:
        return f"{'.'.join(map(str, path))}: {problem}" if path else problem
    changes = (find_change(old, new, exact=exact, path=(*path, key)) for key, old, new in _pairs(before, after))
    return next(filter(None, changes), "")


def find_masked_secret(data: object, original: object, path: tuple[object, ...] = ()) -> str:
    """Describe a secret that is only asterisks in JSON `data`, or return "". `original` is its Python form."""
    if _is_secret(original) and data == _MASK:
        problem = "a secret would be sent as asterisks: send it as a plain string, or exclude the field"
        return f"{'.'.join(map(str, path))}: {problem}" if path else problem
    parts: Iterable[tuple[object, object, object]] = ()
    if isinstance(data, dict) and isinstance(original, dict) and len(data) == len(original):
        items = list(original.values())
        parts = ((key, item, items[index]) for index, (key, item) in enumerate(data.items()))
    elif (
        isinstance(data, list) and isinstance(original, (*_SEQUENCES, set, frozenset)) and len(data) == len(original)
    ):
        parts = ((index, data[index], item) for index, item in enumerate(original))
    return next(filter(None, (find_masked_secret(new, old, (*path, key)) for key, new, old in parts)), "")


def find_certain_change(annotation: Any, path: tuple[str, ...] = ()) -> str:
    """Describe why no value of a type can be converted to JSON and back, or return "" if one might be."""
    if isinstance(annotation, type) and hasattr(annotation, "get_secret_value"):
        return f"{'.'.join(path)}: {_SECRET}" if path else _SECRET
    hooks = getattr(annotation, "__pydantic_decorators__", None)
    if hooks is None or hooks.field_serializers or hooks.model_serializers or hooks.model_validators:
        return ""
    if (
        len(path) > _MAX_DEPTH
        or hooks.root_validators
        or getattr(annotation, "model_config", {}).get("json_encoders")
    ):
        return ""
    for name, field in getattr(annotation, "__pydantic_fields__", {}).items():
        if field.exclude and field.is_required():
            return f"{'.'.join((*path, name))}: a required field is excluded from JSON: give it a default"
        if not (field.exclude or field.metadata) and (change := find_certain_change(field.annotation, (*path, name))):
            return change
    return ""


def _fields(value: object) -> Mapping[str, Any] | None:
    """Return the fields of a model or a dataclass, or None for any other value."""
    fields = getattr(type(value), "__pydantic_fields__", None)
    return getattr(type(value), "__dataclass_fields__", None) if fields is None else fields


def _accepted_names(model: object, name: str, field: object) -> list[str]:
    """Return the keys from which validation reads a field, starting with the one in the model's JSON Schema."""
    config = getattr(model, "model_config", None) or getattr(model, "__pydantic_config__", {})
    if (alias := getattr(field, "validation_alias", None)) is None or config.get("validate_by_alias") is False:
        return [name]
    paths = [getattr(choice, "path", [choice]) for choice in getattr(alias, "choices", [alias])]
    return [path[0] for path in paths if len(path) == 1]


def _are_related(before: object, after: object) -> bool:
    generic = getattr(after, "__pydantic_generic_metadata__", {}).get("origin")
    return isinstance(before, generic or type(after))


def _is_secret(value: object) -> bool:
    return hasattr(type(value), "get_secret_value")


def _differs(before: object, after: object) -> bool:
    if before is None or after is None:
        return before is not after
    if type(before) is not type(after):
        return False
    if isinstance(before, (list, tuple, dict)) and isinstance(after, (list, tuple, dict)):
        return len(before) != len(after)
    return isinstance(before, _SCALARS) and before != after


def _pairs(before: object, after: object) -> Iterator[tuple[object, object, object]]:
    """Yield the name or index of each part of a value, and that part before and after the conversion."""
    if _fields(before) is not None and (fields := _fields(after)) is not None:
        for name, field in fields.items():
            if not getattr(field, "exclude", False):
                yield name, getattr(before, name, None), getattr(after, name, None)
    elif isinstance(before, Mapping) and isinstance(after, Mapping):
        yield from ((key, item, after[key]) for key, item in before.items() if key in after)
    elif isinstance(before, _SEQUENCES) and isinstance(after, _SEQUENCES) and len(before) == len(after):
        yield from ((index, item, after[index]) for index, item in enumerate(before))
