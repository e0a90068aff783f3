"""Presents the agent's questions to the user.

A question is shown as a form if the editor supports forms, and otherwise as one or more permission requests.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import acp

from frontends.coding.acp.editor import Editor, text_content
from frontends.coding.acp.markdown import block, label
from zenmesh.common.consent import CONSENT

if TYPE_CHECKING:
    from zenmesh.results import QuestionField, TaskEvent

# Most editors do not accept messages while a turn is running, so it must end before the user can type an answer.
LATER = "The user will reply in the next message. End your turn now."

Answer = dict[str, Any]  # the arguments of `Task.answer`


async def ask(editor: Editor, event: TaskEvent) -> Answer:
    """Ask the user to answer a question or approve a plan, whose text the editor has already displayed."""
    if event["id"].startswith(CONSENT):
        return {"approve": await _consents(editor, *consent_parts(event))}
    is_plan = event["kind"] == "plan"
    if editor.has_forms:
        with suppress(acp.RequestError, ValueError):
            return await (_plan_form(editor) if is_plan else _question_form(editor, event))
    return await (_plan_permission(editor) if is_plan else _question_permissions(editor, event))


def consent_parts(event: TaskEvent) -> tuple[str, str]:
    """Split a consent request from the user's node into two parts: the question, and the text quoted from the agent.

    The quoted text is returned as a Markdown code block.
    """
    question, _, words = event["text"].partition("\n")
    return question, block(words)


async def _consents(editor: Editor, question: str, words: str) -> bool:
    """Ask the user a yes/no question, and return True if the answer is yes.

    The question is shown as a form if the editor supports forms, and otherwise as a permission request. Forms are
    preferred because the editor may be configured to approve all permission requests automatically.
    """
    if editor.has_forms:
        choices = [{"const": "no", "title": "No"}, {"const": "yes", "title": "Yes"}]
        with suppress(acp.RequestError, ValueError):
            values = await editor.form(question, {"allow": {"type": "string", "title": "Allow", "oneOf": choices}})
            return (values or {}).get("allow") == "yes"
    return await editor.choose(question, "other", ["Yes"], "No", [text_content(words)]) is not None


async def _plan_form(editor: Editor) -> Answer:
    choices = [{"const": "approve", "title": "Approve"}, {"const": "reject", "title": "Keep planning"}]
    properties = {
        "decision": {"type": "string", "title": "The plan", "oneOf": choices},
        "comment": {"type": "string", "title": "Comment"},
    }
    values = await editor.form("Should the agent carry out this plan?", properties) or {}
    approve, comment = values.get("decision") == "approve", _text(values, "comment")
    return {"approve": approve, "text": comment or None}


async def _plan_permission(editor: Editor) -> Answer:
    chosen = await editor.choose("Carry out this plan?", "switch_mode", ["Approve"], "Keep planning")
    return {"approve": chosen is not None}


async def _question_form(editor: Editor, event: TaskEvent) -> Answer:
    """Show the agent's question as a form, and return the user's answer.

    The form identifies fields and options by index. Their labels cannot serve as keys, because they are escaped for
    display.
    """
    properties: dict[str, object] = {}
    for number, part in enumerate(event["fields"]):
        title = label(part["text"])
        choices = [{"const": str(at), "title": label(one["label"])} for at, one in enumerate(part["options"])]
        if choices and part["multiple"]:
            properties[f"choice{number}"] = {"type": "array", "title": title, "items": {"anyOf": choices}}
        elif choices:
            properties[f"choice{number}"] = {"type": "string", "title": title, "oneOf": choices}
        properties[f"text{number}"] = {"type": "string", "title": "Other answer" if choices else title}
    values = await editor.form(event["text"], properties or {"text": {"type": "string", "title": "Answer"}}) or {}
    found = {part["name"]: _field_answer(part, number, values) for number, part in enumerate(event["fields"])}
    answers = {name: answer for name, answer in found.items() if answer}
    return {"answers": answers} if answers else {"text": _text(values, "text") or LATER}


def _field_answer(part: QuestionField, number: int, values: Mapping[str, object]) -> str | list[str]:
    value, text = values.get(f"choice{number}"), _text(values, f"text{number}")
    chosen = value if isinstance(value, list) else [value]
    labels = [one["label"] for at, one in enumerate(part["options"]) if str(at) in chosen]
    return labels + [text] * bool(text) if part["multiple"] else text or "".join(labels[:1])


async def _question_permissions(editor: Editor, event: TaskEvent) -> Answer:
    answers: dict[str, str] = {}
    for part in event["fields"]:
        if not (labels := [one["label"] for one in part["options"]]) or not editor.has_labels:
            break
        chosen = await editor.choose(part["text"] or event["text"], "other", labels, "Type an answer")
        if chosen is None:
            break
        answers[part["name"]] = labels[chosen]
    if answers and len(answers) == len(event["fields"]):
        return {"answers": answers}
    return {"answers": answers, "text": LATER}


def _text(values: Mapping[str, object], name: str) -> str:
    return value.strip() if isinstance(value := values.get(name), str) else ""
