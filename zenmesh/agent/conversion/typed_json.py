"""Convert typed values, such as pydantic models and dataclasses, to and from JSON data.

pydantic does the work. It is imported only when a type or a value needs it, so a worker that uses plain JSON data
requires only the standard library.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import lru_cache
from typing import Any

from zenmesh.agent.conversion.parts import Path, describe_at, use_validation_names
from zenmesh.agent.conversion.timestamps import find_timestamp, has_digit_string, needs_strict_mode
from zenmesh.agent.values import InvalidValue

NOT_FINITE = "JSON has no infinity or NaN: use None instead, and annotate it as `float | None`"
_MAX_PROBLEMS = 5  # the number of invalid fields that an error message lists
_OBJECTS = ("model", "model-fields", "dataclass", "dataclass-args", "typed-dict", "definition-ref")  # core schemas
_QUOTED_VALUE = re.compile(r"(input_value=|with value `).*")  # how pydantic's serializer quotes a value


class PLAIN:
    """Stands for an annotation such as `dict` or `str`. It is not validated, but unlike `Any`, declares a type."""


def to_json(value: object, annotation: Any = Any) -> Any:
    """Return a value's JSON form, without checking that it can be read back. To store it, use `round_trip.encode`.

    Raises:
        InvalidValue: The value does not match `annotation`.
        TypeError: The value has no JSON form, or `annotation` is not supported.
        ValueError: The value contains NaN, an infinity or a reference to itself.
    """
    return json.loads(serialize(value, annotation, allow_nan=False)[1])


def serialize(value: object, annotation: Any, *, allow_nan: bool = True) -> tuple[Any, str]:
    """Return a value as validated against `annotation`, and its JSON text."""
    if is_any(annotation):
        try:
            return value, json.dumps(value, allow_nan=allow_nan)
        except TypeError:
            if isinstance(value, Iterator):  # pydantic would consume a generator or a file
                raise
            if not has_pydantic():
                return value, json.dumps(value, allow_nan=allow_nan, default=_dump_dataclass)
    value, data = _converter(Any if is_any(annotation) else annotation).dump(value)
    return value, json.dumps(data, allow_nan=allow_nan)


def sort_as_json(items: Iterable[object]) -> list[Any]:
    """Return the items of a set in the order of its JSON form."""
    return sorted(items, key=_sort_key)


def _sort_key(item: object) -> str:
    with suppress(TypeError, ValueError):  # otherwise, only its field's serializer can convert it
        return serialize(item, Any)[1]
    return ""


def _dump_dataclass(value: Any) -> object:
    import dataclasses

    if not dataclasses.is_dataclass(value) or isinstance(value, type):
        raise TypeError(f"Object of type {type(value).__name__} is not JSON serializable")
    return dataclasses.asdict(value)


def from_json(data: object, annotation: Any = Any) -> Any:
    """Validate JSON data, and return it as an instance of `annotation`.

    Raises:
        InvalidValue: The data does not match `annotation`.
        TypeError: `annotation` is not supported.
    """
    return data if is_any(annotation) else _converter(annotation).load(json.dumps(data))


def read_answer(data: object, annotation: Any) -> Any:
    """Like `from_json`, for the answer to a question. A string of digits is never read as seconds since 1970.

    `bool`, `int`, `float` and `str` do not require pydantic.
    """
    if annotation not in (bool, int, float, str):
        return data if is_any(annotation) else _converter(annotation).load_without_timestamps(data)
    if type(data) is annotation:
        return data
    if annotation is int and type(data) is float and data.is_integer() and abs(data) <= 2**53:
        return int(data)
    if annotation is float and type(data) is int:
        with suppress(OverflowError):
            return float(data)
    raise InvalidValue(f"expected a value of the type {annotation.__name__}")


def json_schema(annotation: Any, *, mark_decimals: bool = False) -> dict[str, Any]:
    """Return the JSON Schema of the data that `from_json` accepts for `annotation`.

    `mark_decimals` adds what a borrower needs to read a typed answer: the format "decimal" for each `Decimal`, which
    may otherwise appear to accept any string, `x-timezone` for a `datetime` that must or must not have a time zone,
    and `x-enum-varnames` for an enum whose values are not strings.

    Raises:
        TypeError: `annotation` is not supported.
    """
    return {} if is_any(annotation) else _converter(annotation).schema(mark_decimals)


def reads_undeclared(annotation: Any) -> bool:
    """Return True if `from_json` may read a field that `json_schema` does not show, such as a second alias.

    A lender needs this to check an input for removed fields.
    """
    converter = None if is_any(annotation) else _converter(annotation)
    return isinstance(converter, _Pydantic) and _reads_undeclared(converter.core_schema)


def _reads_undeclared(part: object) -> bool:
    if not isinstance(part, dict):
        return isinstance(part, (list, tuple)) and any(map(_reads_undeclared, part))
    by_name = part.get("populate_by_name") is True or part.get("validate_by_name") is True
    inner = part.get("schema") if part.get("type") in ("function-before", "function-wrap") else None
    has_validator = isinstance(inner, dict) and inner.get("type") in _OBJECTS
    has_choices = isinstance(part.get("validation_alias"), list)
    return by_name or has_validator or has_choices or any(map(_reads_undeclared, part.values()))


def list_aliases(annotation: Any) -> set[tuple[str, str]]:
    """Return the name and each alias of the fields of the dataclasses and `TypedDict`s in an annotation."""
    converter = _converter(annotation)
    return set(_list_aliases(converter.core_schema)) if isinstance(converter, _Pydantic) else set()


def _list_aliases(part: object, name: str = "") -> Iterator[tuple[str, str]]:
    if isinstance(part, (list, tuple)):
        for item in part:
            yield from _list_aliases(item)
    elif isinstance(part, dict):
        if part.get("type") in ("dataclass-field", "typed-dict-field") and (alias := part.get("validation_alias")):
            paths = alias if isinstance(alias[0], list) else [[alias] if isinstance(alias, str) else alias]
            yield from ((part.get("name", name), path[0]) for path in paths)
        for key, item in part.items():
            yield from _list_aliases(item, key)


def check_annotation(annotation: Any) -> None:
    """Raise TypeError if `annotation` is not supported."""
    if not is_any(annotation):
        _converter(annotation)


def is_any(annotation: Any) -> bool:
    return annotation is Any or annotation is object or annotation is PLAIN


def _sort_sets(data: object, original: object) -> None:
    """Sort each list in `data` that is a set in `original`.

    The order of a set differs between processes, but a task or step with the same input must have the same hash.
    """
    if isinstance(data, dict) and isinstance(original, dict):
        data, original = list(data.values()), list(original.values())
    if isinstance(data, list) and isinstance(original, (set, frozenset)):
        data.sort(key=json.dumps)
    elif isinstance(data, list) and isinstance(original, (list, tuple)) and len(data) == len(original):
        for index, item in enumerate(data):
            _sort_sets(item, original[index])


def _find_infinity(data: object, path: Path) -> Path | None:
    if isinstance(data, float):
        return None if math.isfinite(data) else path
    parts = data.items() if isinstance(data, dict) else enumerate(data) if isinstance(data, (list, tuple)) else ()
    return next((found for key, item in parts if (found := _find_infinity(item, (*path, key))) is not None), None)


def has_pydantic() -> bool:
    try:
        from pydantic import TypeAdapter  # noqa: F401  pydantic 1 does not have it
    except ImportError:
        return False
    return True


def _converter(annotation: Any) -> _Pydantic | _Msgspec:
    try:
        hash(annotation)
    except TypeError:  # for example, `Annotated` with a list
        return _build_converter.__wrapped__(annotation, "")
    # `int | float` equals `float | int`, but the order of a union's members affects validation.
    return _build_converter(annotation, repr(annotation))


@lru_cache(maxsize=256)
def _build_converter(annotation: Any, spelling: str) -> _Pydantic | _Msgspec:
    if not has_pydantic():
        raise TypeError(f"the type {annotation!r} requires pydantic 2: install it in this Python environment")
    from pydantic import PydanticUserError

    try:
        return _Pydantic(annotation)
    except (PydanticUserError, NameError) as error:
        try:
            return _Msgspec(annotation)
        except (ImportError, TypeError, NameError):
            reason = str(error).partition("\n")[0].partition(" Set `arbitrary_types_allowed")[0]
            raise TypeError(f"the type {annotation!r} cannot be converted to JSON: {reason}") from None


class _Pydantic:
    def __init__(self, annotation: Any) -> None:
        from pydantic import TypeAdapter

        self._is_any = is_any(annotation)
        # By default, pydantic silently turns NaN into null in an untyped value.
        self._adapter = TypeAdapter(annotation, config={"ser_json_inf_nan": "constants"} if self._is_any else None)
        self._adapter.json_schema()  # fails now if the type refers to an undefined name or has no JSON form
        self.core_schema = self._adapter.core_schema

    def load(self, text: str, strict: bool | None = None) -> Any:
        with self._naming_fields():
            return self._adapter.validate_json(text, strict=strict)

    def load_without_timestamps(self, data: object) -> Any:
        schema = self.schema(mark_decimals=True)
        value = self.load(json.dumps(data), strict=needs_strict_mode(data, schema) or None)
        if (path := find_timestamp(data, schema, value)) is not None:
            problem = "expected a date, such as 2027-01-31 or 2027-01-31 15:30, instead of a number"
            raise InvalidValue(f"{path}: {problem}" if path else problem)
        return value

    def dump(self, value: object) -> tuple[Any, Any]:
        with self._naming_fields():
            value = self._adapter.validate_python(value)
        try:
            data = self._adapter.dump_python(value, mode="json", by_alias=True, round_trip=True, warnings="error")
        except ValueError as error:
            reason = _QUOTED_VALUE.sub("...", " ".join(str(error).split()))
            raise (TypeError if self._is_any else InvalidValue)(f"not JSON serializable: {reason}") from None
        use_validation_names(data, value)
        with suppress(TypeError, ValueError):  # a set of models has no form as Python data
            _sort_sets(data, self._adapter.dump_python(value, by_alias=True, round_trip=True, warnings=False))
        return value, data

    def schema(self, mark_decimals: bool) -> dict[str, Any]:
        from pydantic.json_schema import GenerateJsonSchema

        class Marking(GenerateJsonSchema):
            def decimal_schema(self, schema: Any) -> dict[str, Any]:
                return {**super().decimal_schema(schema), "format": "decimal"}

            def datetime_schema(self, schema: Any) -> dict[str, Any]:
                zone = schema.get("tz_constraint")
                return {**super().datetime_schema(schema), **({"x-timezone": zone} if isinstance(zone, str) else {})}

            def enum_schema(self, schema: Any) -> dict[str, Any]:
                if all(isinstance(one.value, str) for one in schema["members"]):
                    return super().enum_schema(schema)
                return {**super().enum_schema(schema), "x-enum-varnames": [one.name for one in schema["members"]]}

        return self._adapter.json_schema(schema_generator=Marking if mark_decimals else GenerateJsonSchema)

    @contextmanager
    def _naming_fields(self) -> Iterator[None]:
        from pydantic import ValidationError

        try:
            yield
        except ValidationError as error:
            problems = [describe_at(problem["loc"], problem["msg"]) for problem in error.errors()[:_MAX_PROBLEMS]]
            if (more := error.error_count() - _MAX_PROBLEMS) > 0:
                problems.append(f"and {more} more")
            raise InvalidValue("; ".join(problems)) from None


class _Msgspec:
    """Converts the types that pydantic rejects: `typing.TypedDict` before Python 3.12, and `msgspec.Struct`."""

    def __init__(self, annotation: Any) -> None:
        import msgspec

        self._msgspec = msgspec
        self._annotation = annotation
        self.schema()  # fails for an unsupported type

    def load(self, text: str, strict: bool = False) -> Any:
        try:
            return self._msgspec.json.decode(text, type=self._annotation, strict=strict)
        except self._msgspec.DecodeError as error:
            raise InvalidValue(str(error)) from None

    def load_without_timestamps(self, data: object) -> Any:
        return self.load(json.dumps(data), strict=has_digit_string(data))  # its schemas do not identify datetimes

    def dump(self, value: object) -> tuple[Any, Any]:
        if (path := _find_infinity(data := self._msgspec.to_builtins(value), ())) is not None:
            raise InvalidValue(describe_at(path, NOT_FINITE))
        loaded = self.load(json.dumps(data))
        with suppress(self._msgspec.ValidationError):  # it refuses an instance of another class, even a subclass
            value = self._msgspec.convert(value, self._annotation, strict=False)
        return value, self._msgspec.to_builtins(loaded)

    def schema(self, mark_decimals: bool = True) -> dict[str, Any]:  # msgspec always marks them
        schema = self._msgspec.json.schema(self._annotation)
        # Model APIs require an object at the top of a tool's schema, not a reference to one.
        if name := schema.pop("$ref", "").rpartition("/")[2]:
            schema.update(schema["$defs"][name])
        return schema
