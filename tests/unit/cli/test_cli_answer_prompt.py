"""The interactive prompt for a typed question."""

from __future__ import annotations

import os
from types import SimpleNamespace

from frontends.cli.work import task_questions

FIELD = {"name": "answer", "options": [], "multiple": False}
QUESTION = {"id": "ask-1", "kind": "question", "fields": [FIELD], "schema": {"type": "integer"}}


def test_the_prompt_ends_when_the_question_is_closed_elsewhere(monkeypatch):
    states, warnings = iter([{"question": QUESTION}, {}]), []
    task = SimpleNamespace(refresh=lambda: setattr(task, "info", next(states)))
    monkeypatch.setattr(task_questions, "has_keyboard", lambda: True)
    monkeypatch.setattr(task_questions, "warn", warnings.append)
    monkeypatch.setattr(task_questions, "LOOK_S", 0)
    keyboard, terminal = os.openpty()
    with open(keyboard), open(terminal) as stdin:
        monkeypatch.setattr("sys.stdin", stdin)
        task_questions.ask(task)
    assert warnings == ["the agent is no longer waiting for this answer"]
