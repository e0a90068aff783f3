"""Turn an agent's form into a `Question`, and the borrower's reply into the form's values."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from typing import Any

from lending.protocol.common.task_events import MAX_FIELDS, MAX_OPTIONS, Field, Option, Question
from lending.protocol.effects.agent_io import Reply

Json = dict[str, Any]

_NAME = re.compile(r"[A-Za-z][A-Za-z0-9_.:-]{0,63}")


class Form:
    """A form that an agent asks the user to fill in, as a flat JSON schema. Every field accepts free text."""

    def __init__(self, message: str, form: Json) -> None:
        self._message = message
        asked = list(form.get("properties", {}).items())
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
        return Question(id=id_, text=self._message, fields=fields)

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
        """Return (field name, answers) pairs from the borrower's reply to the form.

        If the reply includes free text, that text is the answer to every unanswered field. If all fields are already
        answered, the text is added to the last field's answers.
        """
        answers, text = dict(reply.answers), (reply.text,) if reply.text else ()
        given = [(name, answers.get(name) or text) for name in self._fields]
        if given and all(answers.get(name) for name in self._fields):
            given[-1] = given[-1][0], given[-1][1] + text
        return [(name, texts) for name, texts in given if texts]

    def _text(self, field: Json) -> str:
        """Return the question to show to the borrower for one form field.

        This is the first of the following that is not empty: the field's description, the field's title (only in a
        form with several fields), and the form's message.
        """
        title = field.get("title", "") if len(self._fields) > 1 else ""
        return str(field.get("description") or title or self._message)


def _choices(field: Json) -> dict[Option, object]:
    if field.get("type") == "boolean":
        return {Option(label="Yes"): True, Option(label="No"): False}
    listed = field.get("items", field)
    rows = listed.get("oneOf") or listed.get("anyOf") or [{"const": one} for one in listed.get("enum", ())]
    return {
        Option(label=row.get("title") or row["const"], description=row.get("description", "")): row["const"]
        for row in rows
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
