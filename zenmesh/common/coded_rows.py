"""Write and read the error and warning codes in API results. Results from older nodes contain only the messages."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, TypedDict

from zenmesh.codes import Code, Coded, coded
from zenmesh.common.old_sentences import recognise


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
        codes = [recognise("warning", text) or Code.OTHER for text in texts]
    return [Coded(code, text, task) for code, text in zip(codes, texts, strict=True)]


def field_code(row: Mapping[str, Any], field: str, place: str = "") -> str:
    """Return the code of the error or warning message in `row[field]`, or "" if it has none.

    Older nodes send messages without codes, so their messages are looked up by text in `SENTENCES`, a table of known
    messages. `place` is the section of the table to search. By default, it is the section named after `field`.
    """
    if f"{field}_code" in row:
        return row[f"{field}_code"] or ""
    return recognise(place or field, row.get(field) or "")
