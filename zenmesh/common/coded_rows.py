"""Write and read the error and warning codes in API results."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, TypedDict

from zenmesh.codes import Code, Coded, coded


class WarningFields(TypedDict):
    """The warning fields of an API result: the messages, and their codes in the same order."""

    warnings: list[str]
    warning_codes: list[str]


def warning_fields(warnings: Iterable[str]) -> WarningFields:
    found = [coded(warning) for warning in warnings if warning]
    return {"warnings": list(map(str, found)), "warning_codes": [warning.code for warning in found]}


def warnings_in(row: Mapping[str, Any], task: str = "") -> list[Coded]:
    """Return the warnings in an API result, each with its code."""
    texts, codes = row.get("warnings", ()), row.get("warning_codes", ())
    if len(codes) != len(texts):
        codes = [Code.OTHER] * len(texts)
    return [Coded(code, text, task) for code, text in zip(codes, texts, strict=True)]
