"""The round-trip check: a value that is stored or sent as JSON comes back unchanged, or is refused.

`encode` converts a value, reads the JSON back, and compares the two. It records a difference that it can undo as a
hint, and raises `InvalidValue` for any other, with the part's path but never its value. `decode` applies the hints.
"""

from __future__ import annotations

import json
import marshal
import math
from collections import defaultdict
from collections.abc import Iterator, Mapping
from contextlib import suppress
from datetime import datetime, time
from enum import Enum, auto
from functools import partial
from typing import Any, NamedTuple

from zenmesh.agent.common.program import is_own_module
from zenmesh.agent.conversion import hints, typed_json
from zenmesh.agent.conversion.hints import Hint
from zenmesh.agent.conversion.parts import (
    ABSENT,
    SEQUENCES,
    SETS,
    Path,
    config_of,
    describe_at,
    fields_of,
    is_root_model,
    is_secret,
    item_at,
    pair_fields,
    pair_items,
    pair_keys,
)
from zenmesh.agent.conversion.restoring import read_with_hint, read_without_unset_nulls
from zenmesh.agent.conversion.typed_json import NOT_FINITE, PLAIN, is_any
from zenmesh.agent.values import InvalidValue

_MAX_DEPTH = 5  # of the nested models that are checked in advance; a model may contain itself
_MASK = "*" * 10  # how pydantic serializes a secret
_JSON_SCALARS = (str, int, bool, type(None))
_SECRET = (
    "a secret would be sent as asterisks: obtain it where it is used, or declare it as a plain `str` if the borrower"
    " may read it. If nothing needs it afterwards, give the field exclude=True, which resets it to its default"
)
_CHANGED = "the value would change in its conversion to JSON and back: check its aliases, validators and serializers"

_to_text = json.JSONEncoder(allow_nan=False, ensure_ascii=False).encode


class Use(Enum):
    """Why a value is converted. This decides which conversions are expected, and therefore not refused."""

    STEP = auto()
    """Its own agent reads it back with the same annotation. Without an annotation, it becomes JSON data."""
    SENT = auto()
    """An input, an answer or a message. The receiver's type is unknown, so a model must survive as its own class."""
    RESULT = auto()
    """An agent's result. Its annotation may filter out the fields of a subclass, and a serializer may mask values."""
    STATE = auto()
    """A session's state or saved progress. It becomes JSON data, but its keys must not change."""


class Encoded(NamedTuple):
    """A value as JSON data, and the text that describes what the data cannot express."""

    data: Any
    hints: str = ""

    @property
    def fields(self) -> dict[str, Any]:
        """The fields with which a message to the node carries the value."""
        return {"value": self.data, "hints": self.hints} if self.hints else {"value": self.data}


def encode(value: object, use: Use, annotation: Any = Any) -> Encoded:
    """Validate a value against `annotation`, and convert it to JSON data from which `decode` can restore it.

    Raises:
        InvalidValue: The value does not match `annotation`, or would not be read back unchanged.
        TypeError: The value has no JSON form, or `annotation` is not supported.
        ValueError: The value contains itself.
    """
    return encode_with_text(value, use, annotation)[0]


def encode_with_text(value: object, use: Use, annotation: Any = Any) -> tuple[Encoded, str]:
    """Like `encode`, but also return the data's JSON text, so that a large value is serialized only once."""
    if is_any(annotation) and type(value) in _JSON_SCALARS:
        return Encoded(value), _to_text(value)
    if is_any(annotation) and (plain := _convert_if_plain(value)):
        return Encoded(plain[0]), plain[1]
    validated, text = typed_json.serialize(value, annotation)
    value = _keep_containers(value, validated, ()) if use is Use.STEP else validated
    hint = _Comparison(use).compare_whole(value, data := json.loads(text), annotation)
    text = _to_text(data)  # a serializer may have produced what the comparison has not seen
    is_read_as_json = use is Use.STATE or (use is Use.STEP and is_any(annotation) and annotation is not PLAIN)
    return Encoded(data, "" if is_read_as_json else hints.pack(hint, data)), text


def _keep_containers(original: Any, validated: Any, path: Path) -> Any:
    """Return a validated value with its original containers, which validation replaces with those of the annotation.

    Raises InvalidValue if a `TypedDict` has dropped a key.
    """
    if validated is original or type(original) in _JSON_SCALARS or is_same_json(original, validated):
        return validated
    if isinstance(validated, Iterator) and type(original) in (*SEQUENCES, *SETS):
        return original
    if isinstance(original, list) and type(validated) is list and len(original) == len(validated):
        pairs = enumerate(zip(original, validated, strict=True))
        return [_keep_containers(*pair, (*path, index)) for index, pair in pairs]
    if not (isinstance(original, dict) and type(validated) is dict):
        return validated
    if validated.keys() < original.keys():
        problem = "this key would be dropped: add it to the TypedDict, or annotate the value as `dict`"
        raise InvalidValue(describe_at((*path, next(key for key in original if key not in validated)), problem))
    items = {key: _keep_containers(original.get(key), item, (*path, key)) for key, item in validated.items()}
    return hints.DICTIONARIES.get(hints.name_dictionary(original), dict)(items)


def check_state(value: object, data: object) -> None:
    """Raise InvalidValue if JSON `data`, which may have infinities, has lost something that `Use.STATE` keeps."""
    _Comparison(Use.STATE, allows_infinity=True).compare_whole(value, data, Any)


def encode_model(value: object) -> Any:
    """Return a model or a dataclass in an untyped result as JSON data, like a `default` for `json.dumps`."""
    if not any(hasattr(type(value), name) for name in ("__pydantic_serializer__", "__dataclass_fields__")):
        raise TypeError(f"Object of type {type(value).__name__} is not JSON serializable")
    return encode(value, Use.RESULT).data


def find_result_hints(value: object) -> str:
    """Return the hints of an untyped result, which only its models can have. Raises InvalidValue."""
    with suppress(ValueError):
        marshal.dumps(value)  # type: ignore[arg-type]  # raises unless it has only built-in types
        return ""
    with suppress(TypeError):  # this is reported when the result is sent
        return encode(value, Use.RESULT).hints
    return ""


def decode(data: object, annotation: Any = Any, hints_text: str = "", use: Use = Use.SENT) -> Any:
    """Validate JSON data, and return it as an instance of `annotation`. Without an annotation, return the data.

    Raises:
        InvalidValue: The data does not match `annotation`.
        TypeError: `annotation` is not supported.
    """
    if is_any(annotation) and not (annotation is PLAIN and hints_text):
        return data
    read = _copy_json if annotation is PLAIN else partial(typed_json.from_json, annotation=annotation)
    return read_with_hint(read, data, hints.unpack(hints_text, data), with_types=use is Use.STEP)


def decode_answer(data: object, annotation: Any, hints_text: str = "") -> Any:
    """Like `decode`, for an answer or a message, which a person may have typed. See `typed_json.read_answer`."""
    if is_any(annotation):
        return data
    read = partial(typed_json.read_answer, annotation=annotation)
    return read_with_hint(read, data, hints.unpack(hints_text, data), with_types=False)


def _copy_json(data: object) -> Any:
    return json.loads(json.dumps(data))


def copy_if_plain(value: object) -> Any:
    """Return a copy of a value that consists only of JSON data, or else `ABSENT`. All the work is done in C."""
    if type(value) in _JSON_SCALARS:
        return value
    return plain[0] if (plain := _convert_if_plain(value)) else ABSENT


def _convert_if_plain(value: object) -> tuple[Any, str] | None:
    with suppress(TypeError, ValueError):
        marshal.dumps(value)  # type: ignore[arg-type]  # raises for subclasses, such as a `StrEnum`
        copy = json.loads((text := _to_text(value)).encode(errors="backslashreplace"))
        if copy == value:  # no tuples, only string keys, and no surrogates that form a pair
            return copy, text
    return None


def find_certain_change(annotation: Any, path: tuple[str, ...] = ()) -> str:
    """Describe why no value of a type can be converted to JSON and back, or return "" if one might be."""
    if isinstance(annotation, type) and hasattr(annotation, "get_secret_value"):
        return describe_at(path, _SECRET)
    hooks = getattr(annotation, "__pydantic_decorators__", None)
    if hooks is None or hooks.field_serializers or hooks.model_serializers or hooks.model_validators:
        return ""
    if len(path) > _MAX_DEPTH or hooks.root_validators or config_of(annotation).get("json_encoders"):
        return ""
    for name, field in getattr(annotation, "__pydantic_fields__", {}).items():
        if field.exclude and field.is_required():
            return describe_at((*path, name), "a required field is excluded from JSON: give it a default")
        if not (field.exclude or field.metadata) and (change := find_certain_change(field.annotation, (*path, name))):
            return change
    return ""


class _Comparison:
    """Compares a value with its JSON `data`, and with what is `loaded` from that. Each method returns a hint.

    `loaded` is `ABSENT` where only the receiver knows the type, and `data` where a serializer has changed the shape.
    """

    def __init__(self, use: Use, *, allows_infinity: bool = False) -> None:
        self._allows_infinity = allows_infinity
        self._use = use
        self._models = 0  # how many models enclose the current part
        self._unreadable: set[type] = set()  # the classes that cannot be used as an annotation

    def compare_whole(self, value: object, data: object, annotation: Any) -> Hint:
        loaded = data if annotation is PLAIN else ABSENT
        if not is_any(annotation):
            try:
                loaded = self._load(value, data, annotation)
            except InvalidValue as error:
                if self._use is not Use.RESULT:
                    raise InvalidValue(f"its JSON form is invalid for its type: {error}") from None
            except Exception:  # a validator need not accept a result that a serializer has masked
                if self._use is not Use.RESULT:
                    raise
        return self._compare(value, data, loaded, ())

    def _load(self, value: object, data: object, annotation: Any) -> object:
        try:
            return typed_json.from_json(data, annotation)
        except InvalidValue:
            # This finds the cause if it is a secret or an infinity, and the fields that were never set.
            hint = _Comparison(Use.RESULT if self._use is Use.RESULT else Use.STEP).compare_whole(value, data, Any)
        return read_without_unset_nulls(partial(typed_json.from_json, annotation=annotation), data, hint)[0]

    def _compare(self, value: Any, data: Any, loaded: Any, path: Path) -> Hint:
        kind = type(value)
        if kind in _JSON_SCALARS and (loaded is ABSENT or (type(loaded) is kind and loaded == value)):
            return {}
        if kind in (list, dict) and is_same_json(value, data, loaded):
            return {}
        if kind is tuple and type(loaded) is list and self._use is Use.STEP and _is_same_row(value, loaded):
            return {"type": "tuple"}
        if is_secret(value):
            is_kept = data != _MASK if loaded is ABSENT else is_secret(loaded) and loaded == value
            if not is_kept and self._use is not Use.RESULT:
                raise InvalidValue(describe_at(path, _SECRET))
            return {}
        is_not_finite = isinstance(value, float) and not (math.isfinite(value) or self._allows_infinity)
        if is_not_finite and (isinstance(data, float) or (data is None and loaded != value)):
            raise InvalidValue(describe_at(path, NOT_FINITE))
        if fields_of(kind) is not None:
            return self._compare_model(value, data, loaded, path)
        if isinstance(value, Mapping):
            return self._compare_mapping(value, data, loaded, path)
        if isinstance(value, (*SEQUENCES, *SETS)):
            return self._compare_items(value, data, loaded, path)
        return self._compare_scalar(value, loaded, path)

    def _compare_model(self, value: Any, data: Any, loaded: Any, path: Path) -> Hint:
        if loaded is ABSENT and self._use is Use.SENT and not self._models:
            loaded = self._load_as_own_class(value, data)
        if loaded is not ABSENT and not self._is_same_class(value, loaded):
            loaded = self._refuse_class(value, loaded, path)
        if self._use is Use.STEP and loaded is not ABSENT:
            _check_private_data(value, loaded, path)
        self._models += 1
        try:
            if is_root_model(value):
                return self._compare(value.root, data, getattr(loaded, "root", ABSENT), path)
            return self._compare_fields(value, data, loaded, path)
        finally:
            self._models -= 1

    def _load_as_own_class(self, value: object, data: object) -> object:
        """Return `ABSENT` if the class cannot read its own JSON. The receiver then has another type, or fails."""
        kind = type(value)
        if kind not in self._unreadable and not getattr(kind, "__parameters__", ()):
            try:
                return self._load(value, data, kind)
            except TypeError:
                self._unreadable.add(kind)
            except Exception:  # a validator may raise anything
                pass
        return ABSENT

    def _is_same_class(self, value: object, loaded: object) -> bool:
        if self._use is Use.RESULT:
            return isinstance(value, _origin(loaded))
        return _origin(value) is _origin(loaded)

    def _refuse_class(self, value: object, loaded: object, path: Path) -> Any:
        if fields_of(type(loaded)) is None:
            self._refuse_type(value, loaded, path)
            return ABSENT
        old, new = type(value).__name__, type(loaded).__name__
        remedy = f"annotate it as `{old} | {new}`, and " if isinstance(value, type(loaded)) else ""
        problem = (
            f"{old} would be read back as {new}: {remedy}give each member of the union a Literal field that"
            " identifies it"
        )
        raise InvalidValue(describe_at(path, problem))

    def _compare_fields(self, value: Any, data: Any, loaded: Any, path: Path) -> Hint:
        assigned = getattr(value, "__pydantic_fields_set__", None)
        parts = [
            (one.name, key, getattr(value, one.name, None), getattr(loaded, one.name, ABSENT))
            for one, key in pair_fields(type(value if loaded is ABSENT else loaded), data)
        ]
        if extra := getattr(value, "__pydantic_extra__", None):
            loaded_extra = getattr(loaded, "__pydantic_extra__", None) or {}
            keys = data if isinstance(data, dict) else ()
            parts += [(key, key, item, loaded_extra.get(key, ABSENT)) for key, item in extra.items() if key in keys]
            assigned = None if assigned is None else assigned | extra.keys()  # an assignment does not record them
        hint: Hint = {"unset": [], "generated": [], "fields": {}, "unset_names": [], "set_names": [], "named": {}}
        is_masked = loaded is ABSENT or self._use is Use.RESULT  # a serializer may hide a field on purpose
        if loaded is ABSENT and data is not ABSENT and any(key is None for _, key, _, _ in parts):
            with suppress(Exception):  # its validators need not accept what its serializer has written
                loaded = typed_json.from_json(data, type(value))
        assigned_later = getattr(loaded, "__pydantic_fields_set__", None)
        for name, key, part, loaded_part in parts:
            is_unset = assigned is not None and name not in assigned
            if key is None and is_masked and not _is_equal(part, loaded_part := getattr(loaded, name, ABSENT)):
                hint["unset_names"] += [name] * (is_unset and (assigned_later is None or name in assigned_later))
                continue
            if is_unset and self._use is Use.SENT and _is_generated(type(value), name, part, item_at(data, key)):
                hint["generated"].append(key)
            if is_unset and isinstance(part, Enum) and _is_equal(part.value, loaded_part):
                part = loaded_part  # pydantic does not apply `use_enum_values` to a default
            if inner := self._compare(part, item_at(data, key), loaded_part, (*path, name)):
                hint["named" if key is None else "fields"][name if key is None else key] = inner
            if key is not None:
                hint["unset"] += [key] * is_unset
            elif assigned_later is not None and is_unset == (name in assigned_later):
                hint["unset_names" if is_unset else "set_names"].append(name)
        return _without_empty({**hint, "class": hint["set_names"] and type(value).__name__})

    def _compare_mapping(self, value: Mapping[Any, Any], data: Any, loaded: Any, path: Path) -> Hint:
        if loaded is not ABSENT and not isinstance(loaded, Mapping):
            self._refuse_type(value, loaded, path)
            loaded = ABSENT
        if isinstance(data, dict) and len(data) < len(value) and not all(isinstance(key, str) for key in value):
            raise InvalidValue(describe_at(path, "two of its keys would become the same string: use strings as keys"))
        if loaded is not ABSENT and len(loaded) != len(value) and self._use is not Use.RESULT:
            raise InvalidValue(describe_at(path, _CHANGED))
        places, counterparts = dict(pair_keys(value, data)), dict(pair_keys(value, loaded))
        inner = {
            key: self._compare(item, item_at(data, places[key]), item_at(loaded, counterparts[key]), (*path, key))
            for key, item in value.items()
            if places[key] is not ABSENT or counterparts[key] is not ABSENT
        }
        by_place = {places[key]: hint for key, hint in inner.items()}
        items = [by_place.get(place, {}) for place in data] if isinstance(data, dict) else []
        named = {str(key): hint for key, hint in inner.items() if hint and places[key] is ABSENT}
        keys, kind = self._compare_keys(value, loaded, path), self._compare_dictionary_types(value, loaded, path)
        return _without_empty({"keys": keys, "items": items * any(items), "named": named, "type": kind})

    def _compare_dictionary_types(self, value: object, loaded: object, path: Path) -> str:
        """Return the name of the subclass of `dict` to which a step's result must be restored, or ""."""
        if self._use is not Use.STEP or loaded is ABSENT:
            return ""
        if name := hints.name_dictionary(value):
            return "" if name == hints.name_dictionary(loaded) else name
        if isinstance(loaded, defaultdict) and getattr(value, "default_factory", None) is not loaded.default_factory:
            problem = (
                "a defaultdict would lose its default_factory: annotate it as `dict`, and use `get` with a default"
            )
            raise InvalidValue(describe_at(path, problem))
        return ""

    def _compare_keys(self, value: Mapping[Any, Any], loaded: Any, path: Path) -> str:
        """Return the name of the type to which the keys must be restored, or ""."""
        if any(map(is_secret, value)):
            raise InvalidValue(describe_at(path, _SECRET))
        if loaded is ABSENT and self._use is not Use.STATE:
            return ""
        if (
            loaded is not ABSENT
            and any(map(_has_zone, value))
            and any(isinstance(k, (datetime, time)) for k in loaded)
        ):
            raise InvalidValue(describe_at(path, "the time zones of its keys would be lost: use UTC in keys"))
        kept = {key for key in value if isinstance(key, str)} if loaded is ABSENT else set(loaded)
        exact = {key: key for key in kept}
        changed = [key for key in value if not _is_same_scalar(key, exact.get(key, ABSENT))]
        if not changed or (self._use is Use.RESULT and all(isinstance(key, str) for key in changed)):
            return ""
        name = type(changed[0]).__name__
        if self._use is Use.STATE:
            raise InvalidValue(describe_at(path, f"its {name} keys would become strings: use strings as keys"))
        pairs = pair_keys(value, loaded)
        is_restorable = self._use is Use.STEP and not any(map(_has_zone, value))
        if is_restorable and all(_is_same_scalar(key, hints.restore_type(name, text)) for key, text in pairs):
            return name
        if name == "str":
            raise InvalidValue(describe_at(path, _CHANGED))
        is_mixed = len(set(map(type, value))) > 1
        remedy = "use keys of one type" if is_mixed else f"annotate it as `dict[{name}, ...]`"
        raise InvalidValue(describe_at(path, f"its {name} keys would be read back as other keys: {remedy}"))

    def _compare_items(self, value: Any, data: Any, loaded: Any, path: Path) -> Hint:
        hint: Hint = {}
        if self._use is Use.STEP and isinstance(loaded, Iterator):  # how pydantic reads an `Iterable`
            hint["type"], loaded = type(value).__name__, list(loaded)
        is_same_type = type(loaded) is type(value) or (type(loaded) is list and isinstance(value, list))
        if loaded is not ABSENT and not is_same_type:
            if self._use is Use.STEP and type(loaded) is list and type(value) in (*SEQUENCES, *SETS):
                hint["type"] = type(value).__name__
            elif self._use is Use.STEP or not (isinstance(value, tuple) and type(loaded) is list):
                self._refuse_type(value, loaded, path)
        if loaded is not ABSENT and getattr(value, "maxlen", None) != getattr(loaded, "maxlen", None):
            problem = "a deque would lose its maxlen: use a `list`"
            raise InvalidValue(describe_at(path, problem))
        items = typed_json.sort_as_json(value) if isinstance(value, SETS) else list(value)
        loaded = typed_json.sort_as_json(loaded) if isinstance(loaded, SETS) else loaded
        if isinstance(loaded, SEQUENCES) and len(loaded) != len(items) and self._use is not Use.RESULT:
            raise InvalidValue(describe_at(path, _CHANGED))
        parts = zip(items, pair_items(items, data), pair_items(items, loaded), strict=True)
        inner = [self._compare(*part, (*path, index)) for index, part in enumerate(parts)]
        return {**hint, "items": inner} if any(inner) else hint

    def _compare_scalar(self, value: Any, loaded: Any, path: Path) -> Hint:
        hint: Hint = {}
        if isinstance(value, Iterator):  # the conversion has consumed it
            return hint
        is_text = self._use is Use.STEP and type(loaded) is str and not isinstance(value, (str, int))
        if is_text and type(restored := hints.restore_type(type(value).__name__, loaded)) is type(value):
            hint["type"], loaded = type(value).__name__, restored
        if loaded is not ABSENT and not _is_same_scalar(value, loaded):
            if type(loaded) is not type(value) and not (value is None or loaded is None):
                self._refuse_type(value, loaded, path)
            elif self._use is not Use.RESULT:
                raise InvalidValue(describe_at(path, _CHANGED))
            if isinstance(loaded, (datetime, time)):  # a serializer has masked it
                return hint
        if _has_zone(value):
            if isinstance(zone := getattr(value.tzinfo, "key", None), str):
                hint["zone"] = zone
            elif isinstance(loaded, (datetime, time)):
                problem = "its time zone would become a fixed offset: use a `zoneinfo.ZoneInfo`"
                raise InvalidValue(describe_at(path, problem))
        return hint

    def _refuse_type(self, value: object, loaded: object, path: Path) -> None:
        """Raise InvalidValue for a part that changes its type, unless a result may be converted in this way."""
        if self._use is Use.RESULT and (loaded is None or not self._models or type(value) in _JSON_SCALARS):
            return
        old, new = type(value).__name__, "None" if loaded is None else type(loaded).__name__
        problem = f"{old} would be read back as {new}: declare its type, with an annotation such as `{old}`"
        raise InvalidValue(describe_at(path, problem))


def _check_private_data(model: object, loaded: object, path: Path) -> None:
    """Raise InvalidValue if one of the program's models would lose the data in a private attribute."""
    if (private := getattr(model, "__pydantic_private__", None)) and is_own_module(type(model).__module__):
        defaults = getattr(loaded, "__pydantic_private__", None) or {}
        for name, part in private.items():
            if copy_if_plain(part) is not ABSENT and not _is_equal(part, defaults.get(name, ABSENT)):
                problem = "a private attribute would be reset: make it a field, with exclude=True if it may be lost"
                raise InvalidValue(describe_at((*path, name), problem))


def is_same_json(value: object, *others: object) -> bool:
    """Return True if a container is plain JSON data, and its other forms that are known are identical."""
    with suppress(ValueError):
        text = marshal.dumps(value, 2)  # type: ignore[arg-type]  # later versions also record object identity
        if all(one is ABSENT or marshal.dumps(one, 2) == text for one in others):  # type: ignore[arg-type]
            return copy_if_plain(value) is not ABSENT
    return False


def _is_same_row(value: tuple[Any, ...], loaded: list[Any]) -> bool:
    """Return True if a tuple of JSON scalars has been read back as the same list. This is only a shortcut."""
    kinds = list(map(type, value))
    is_plain = set(kinds).issubset((*_JSON_SCALARS, float)) and kinds == list(map(type, loaded))
    return is_plain and list(value) == loaded and math.inf not in loaded and -math.inf not in loaded


def _is_same_scalar(value: Any, loaded: Any) -> bool:
    """An instance of a subclass, such as numpy's float, may come back as its base class. An enum may not."""
    if type(value) is type(loaded):
        has_no_equality = getattr(type(value), "__eq__", None) is object.__eq__ and not isinstance(value, Enum)
        return has_no_equality or _is_equal(value, loaded)
    is_number = type(value) in (int, float) and type(loaded) in (int, float)
    is_subclass = isinstance(value, type(loaded)) and not isinstance(value, (Enum, bool))
    return (is_number or is_subclass) and _is_equal(value, loaded)


def _is_generated(model: Any, name: str, value: object, data: object) -> bool:
    """Return True if an unset field is a JSON scalar that comes from a default factory or a validator."""
    field = getattr(model, "__pydantic_fields__", {}).get(name)
    return isinstance(data, (str, int, float)) and not (field and _is_equal(value, field.default))


def _is_equal(value: Any, loaded: Any) -> bool:
    if isinstance(value, datetime) and isinstance(loaded, datetime):  # `==` is false for an ambiguous local time
        return (value.replace(tzinfo=None), value.utcoffset()) == (loaded.replace(tzinfo=None), loaded.utcoffset())
    try:
        return bool(value == loaded or (value != value and loaded != loaded))  # NaN
    except (TypeError, ValueError, ArithmeticError):  # it has no single answer, like an array
        return True


def _has_zone(value: object) -> bool:
    """Return True for a datetime or a time whose offset depends on the date."""
    return isinstance(value, (datetime, time)) and value.tzinfo is not None and value.tzinfo.utcoffset(None) is None


def _origin(model: object) -> type:
    """Return a model's class, without the arguments of a generic one."""
    return getattr(model, "__pydantic_generic_metadata__", {}).get("origin") or type(model)


def _without_empty(members: dict[str, Any]) -> Hint:
    return {name: member for name, member in members.items() if member}
