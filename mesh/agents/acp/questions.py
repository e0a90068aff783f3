"""Turn an agent's form into a `Question`, and the borrower's reply into the form's values."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from typing import Any

from mesh.protocol.agent_io import Reply
from mesh.protocol.task_events import MAX_FIELDS, MAX_OPTIONS, Field, Option, Question

Json = dict[str, Any]

_NAME = re.compile(r"[A-Za-z][A-Za-z0-9_.:-]{0,63}")
_CODEX_OTHER = "None of the above"


class Form:
    """An agent's form: a flat JSON schema. Its free-text field is dropped, since any answer may be free text."""

    def __init__(self, message: str, form: Json) -> None:
        self._message = message
        fields: Json = form.get("properties", {})
        asked = [(key, field) for key, field in fields.items() if not _is_for_free_text(key, field, fields)]
        self._fields = {
            key if _NAME.fullmatch(key) else str(number): (key, field)
            for number, (key, field) in enumerate(asked[:MAX_FIELDS], 1)
        }

    def question(self, id_: str) -> Question:
        fields = tuple(
            Field(
                name=name,
                text=self._text(field),
                options=tuple(_choices(field))[:MAX_OPTIONS],
                multiple=field.get("type") == "array",
            )
            for name, (_, field) in self._fields.items()
        )
        is_of_codex = len(fields) == 1 and any(
            "codex" in field.get("_meta", {}) for _, field in self._fields.values()
        )
        return Question(id=id_, text=fields[0].text if is_of_codex else self._message, fields=fields)

    def values(self, reply: Reply) -> Json:
        """Return the form's values for the agent, taken from `reply`."""
        return {self._fields[name][0]: _value(self._fields[name][1], texts) for name, texts in self._given(reply)}

    def summary(self, reply: Reply) -> str:
        """Return the reply as text. With several fields, each line has a question and its answer."""
        given = [(self._text(self._fields[name][1]), ", ".join(texts)) for name, texts in self._given(reply)]
        if len(self._fields) == 1 and given:
            return given[0][1]
        return "\n".join(f"{question} {answer}" for question, answer in given) or reply.text

    def _given(self, reply: Reply) -> list[tuple[str, tuple[str, ...]]]:
        """Return each field's answers. Free text fills the unanswered fields, or else is added to the last field."""
        answers, text = dict(reply.answers), (reply.text,) if reply.text else ()
        given = [(name, answers.get(name) or text) for name in self._fields]
        if given and all(answers.get(name) for name in self._fields):
            given[-1] = given[-1][0], given[-1][1] + text
        return [(name, texts) for name, texts in given if texts]

    def _text(self, field: Json) -> str:
        """Return a field's question: the title for Codex, the description or the message for Claude Code."""
        title = field.get("title", "")
        if "codex" in field.get("_meta", {}):
            return str(title)
        return str(field.get("description") or (title if len(self._fields) > 1 else "") or self._message)


def _is_for_free_text(key: str, field: Json, fields: Json) -> bool:
    of_claude = key.endswith("_custom") and key.removesuffix("_custom") in fields
    return of_claude or field.get("_meta", {}).get("codex", {}).get("role") == "user_note"


def _choices(field: Json) -> dict[Option, object]:
    if field.get("type") == "boolean":
        return {Option(label="Yes"): True, Option(label="No"): False}
    listed = field.get("items", field)
    rows = listed.get("oneOf") or listed.get("anyOf") or [{"const": one} for one in listed.get("enum", ())]
    return {
        Option(label=row.get("title") or row["const"], description=row.get("description", "")): row["const"]
        for row in rows
        if row["const"] != _CODEX_OTHER
    }


def _value(field: Json, texts: tuple[str, ...]) -> object:
    by_label = {option.label: value for option, value in _choices(field).items()}
    values = [by_label.get(text, text) for text in texts]
    if field.get("type") == "array":
        return values
    if field.get("type") in ("number", "integer"):
        with suppress(ValueError):
            if isinstance(number := json.loads(texts[0]), int | float):
                return number
    return values[0] if len(values) == 1 else ", ".join(map(str, values))
