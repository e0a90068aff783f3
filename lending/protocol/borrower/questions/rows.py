"""Formats durable questions as events and API rows. Their text comes from a lender, so it is escaped."""

from __future__ import annotations

from collections.abc import Callable, Iterable

import msgspec

from lending.protocol.borrower.questions.forms import Form
from lending.protocol.borrower.questions.index import AskedQuestion
from lending.protocol.borrower.records.live import event_rows
from lending.protocol.borrower.records.task import Line, Task
from lending.protocol.common.task_events import Question, encode, escaped
from zenmesh import results
from zenmesh.common.keys import chosen_key


def question_event(question: AskedQuestion) -> Question:
    return Question(id=question.id, text=question.text, fields=Form(question.schema).fields())


def question_row(question: AskedQuestion) -> results.TaskEvent:
    """Return the `question` field of a task's row: the event, with the full text and what the event omits."""
    row = next(event_rows([Line(0, *encode(question_event(question)))]))
    row["text"] = escaped(question.text)
    row["schema"] = msgspec.json.decode(question.schema)
    row["optional"] = Form(question.schema).optional
    row["expires_ms"] = question.expires_ms or None
    row["to"] = "caller" if question.to_caller else None
    return row


def listed_question(
    question: AskedQuestion, task: Task, ancestors: Iterable[Task], name_of: Callable[[bytes], str]
) -> results.OpenQuestion:
    top = next((one for one in (task, *ancestors) if not one.parent), task)
    row = question_row(question)
    return {
        "id": question.id,
        "task": task.id,
        "type": task.type,
        "swarm": task.at,
        "summary": task.summary,
        "text": row["text"],
        "fields": row["fields"],
        "optional": row["optional"],
        "schema": row["schema"],
        "asked_ms": question.asked_ms,
        "expires_ms": row["expires_ms"],
        "to": row["to"],
        "key": chosen_key({"id": top.id, "key": top.key, "parent": top.parent}) or None,
        "user": task.terms.user or None,
        "caller": name_of(task.terms.caller) if task.terms.caller else None,
        "caller_key": top.terms.request.key if top.terms.request else None,
    }
