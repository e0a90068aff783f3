"""Decides whether an agent with a new schema can serve the calls that were made for an earlier one.

It can if it accepts all the earlier inputs with the same fields and defaults, and its results still match the earlier
result schema. A change that this module does not understand is incompatible.
"""

from __future__ import annotations

import operator
from typing import Any

from lending.protocol.schemas import parse_schema
from lending.protocol.schemas.validation import Schema, TooComplex, alternatives, member, resolved

MAX_COMPARISONS = 5000  # of subschemas
MAX_DEPTH = 100

_NOTES = frozenset(
    {"title", "description", "examples", "deprecated", "$comment", "$defs", "discriminator", "default"}
)
_SUBSCHEMAS = ("items", "additionalProperties", "propertyNames")
_LIMITS = {
    **dict.fromkeys(("minimum", "exclusiveMinimum", "minLength", "minItems", "minProperties"), operator.le),
    **dict.fromkeys(("maximum", "exclusiveMaximum", "maxLength", "maxItems", "maxProperties"), operator.ge),
}


def is_compatible(old: bytes, new: bytes) -> bool:
    """Return True if the schema `new` is compatible with `old`. Both are JSON text, or empty for an untyped agent."""
    if old == new or not (old and new):
        return old == new
    try:
        before, after = parse_schema(old), parse_schema(new)
        inputs = _Comparison(after.input or {}, before.input or {}, is_input=True)
        results = _Comparison(before.output or {}, after.output or {}, is_input=False)
        return inputs.holds() and results.holds()
    except (ValueError, TooComplex):
        return False


class _Comparison:
    """Checks that the schema `wide` allows every value that `narrow` allows, and that no field has been removed."""

    def __init__(self, wide: Schema, narrow: Schema, *, is_input: bool) -> None:
        self._wide = wide
        self._narrow = narrow
        self._is_input = is_input
        self._work = 0
        self._open: list[tuple[object, object]] = []  # the comparisons in progress

    def holds(self) -> bool:
        return self._wide == self._narrow or self._includes(self._wide, self._narrow)

    def _includes(self, wide: object, narrow: object) -> bool:
        if narrow is False or wide is False:
            return narrow is False
        if any(wide is one and narrow is other for one, other in self._open):  # a recursive type
            return True
        self._work += 1
        if self._work > MAX_COMPARISONS or len(self._open) > MAX_DEPTH:
            raise TooComplex
        self._open.append((wide, narrow))
        is_included = self._compare(_keywords(wide, self._wide), _keywords(narrow, self._narrow))
        self._open.pop()
        return is_included

    def _compare(self, wide: dict[str, Any], narrow: dict[str, Any]) -> bool:
        if alternatives(wide) or alternatives(narrow):
            members = _members(wide)
            return all(any(self._includes(one, other) for one in members) for other in _members(narrow))
        before, after = (member(one, "properties", dict) for one in (narrow, wide)[:: 1 if self._is_input else -1])
        return all(name in after for name in before) and all(self._allows(name, wide, narrow) for name in wide)

    def _allows(self, keyword: str, wide: Schema, narrow: Schema) -> bool:
        """Return True if the values of `narrow` satisfy one keyword of `wide`."""
        own, other = wide[keyword], narrow.get(keyword)
        if keyword == "properties":  # without it, `narrow` allows any field, of any type
            return keyword in narrow and self._allows_fields(wide, narrow)
        if keyword == "additionalProperties" and "properties" not in wide and not self._allows_fields(wide, narrow):
            return False
        if keyword in _SUBSCHEMAS:
            return self._includes(own, other)
        if keyword in ("prefixItems", "allOf"):
            parts, other_parts = member(wide, keyword, list), member(narrow, keyword, list)
            return len(parts) == len(other_parts) and all(map(self._includes, parts, other_parts))
        if keyword == "patternProperties":
            parts, other_parts = member(wide, keyword, dict), member(narrow, keyword, dict)
            return list(parts) == list(other_parts) and all(map(self._includes, parts.values(), other_parts.values()))
        if keyword == "required":
            return _texts(member(wide, keyword, list)) <= _texts(member(narrow, keyword, list))
        if keyword == "enum":
            return keyword in narrow and _texts(member(narrow, keyword, list)) <= _texts(member(wide, keyword, list))
        if keyword in _LIMITS and isinstance(own, int | float) and isinstance(other, int | float):
            return bool(_LIMITS[keyword](own, other))
        return bool(own == other) or (keyword, own, other) == ("type", "number", "integer")

    def _allows_fields(self, wide: Schema, narrow: Schema) -> bool:
        """Return True if `wide` allows each field of `narrow`, and an omitted input field keeps its default."""
        fields, required = member(wide, "properties", dict), member(narrow, "required", list)
        for name, other in member(narrow, "properties", dict).items():
            own = fields.get(name, wide.get("additionalProperties"))
            if self._is_input and name not in required and _default(own) != _default(other):
                return False
            if not self._includes(own, other):
                return False
        return True


def _default(field: object) -> list[str]:
    return [repr(field["default"])] if isinstance(field, dict) and "default" in field else []


def _keywords(schema: object, root: Schema) -> dict[str, Any]:
    """Return the keywords of a subschema that affect its values. Raises ValueError for an unsupported reference."""
    reference = member(schema, "$ref", str) if isinstance(schema, dict) else ""
    if reference and reference.removeprefix("#/$defs/") not in member(root, "$defs", dict):
        raise ValueError(f"cannot resolve {reference}")
    keywords = {name: value for name, value in resolved(schema, root).items() if name not in _NOTES}
    if "$ref" in keywords:
        raise ValueError(f"{reference} is another reference")
    if "const" in keywords:
        keywords["enum"] = [keywords.pop("const")]
    return keywords


def _members(schema: dict[str, Any]) -> list[Any]:
    """Return the members of a union, each with the union's other keywords, or else the schema itself."""
    shared = {name: value for name, value in schema.items() if name not in ("anyOf", "oneOf")}
    members = alternatives(schema) or [{}]
    return [{**one, **shared} if shared and isinstance(one, dict) else one for one in members]


def _texts(values: list[Any]) -> set[str]:
    return set(map(repr, values))
