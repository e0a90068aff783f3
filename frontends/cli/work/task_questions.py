"""Shows an agent's question or plan in a terminal, and reads the answer or prints the command for answering."""

from __future__ import annotations

import os
import select
import sys
import termios
from collections.abc import Sequence
from typing import TYPE_CHECKING, cast

from frontends.cli.asking import Result, warn
from frontends.text.controls import replace_control_chars
from frontends.text.turns import numbered_options
from frontends.text.users import login_name
from zenmesh import Rejected, Task, UsageError
from zenmesh.common.consent import CONSENT, DURABLE

if TYPE_CHECKING:
    from zenmesh.results import QuestionField, TaskEvent

LOOK_S = 1.0  # how often to check whether another client has answered


def how_to_answer(task: Result) -> str:
    """Describe the commands that answer a task's question or respond to its plan."""
    command, question = f"zenmesh task answer {task['id'][:8]}", task.get("question")
    if question is None or question["kind"] == "plan":
        return f"run `{command} --approve` to approve the plan, or `{command} TEXT` to request changes"
    if question["id"].startswith(CONSENT):
        return f"run `{command} yes --question {question['id']}` to allow it, or `{command} no` to deny it"
    if question["id"].startswith(DURABLE):
        answer = "--field NAME=ANSWER …" if len(question["fields"]) > 1 else "ANSWER"
        return f"run `{command} --question {question['id']} {answer}` to answer"
    if len(question["fields"]) > 1:
        return f"run `{command} --field NAME=ANSWER …` to answer with option numbers or free text"
    return f"run `{command} ANSWER` to answer with an option number or free text"


def chosen(field: QuestionField, typed: str) -> list[str]:
    """Convert option numbers such as "1, 3" to their labels. Any other text is returned as the answer itself."""
    labels = [option["label"] for option in field["options"]]
    by_number = numbered_options(field)
    numbers = typed.replace(",", " ").split() if field["multiple"] else [typed.strip()]
    if typed.strip() in labels or not numbers or any(number not in by_number for number in numbers):
        return [typed]
    return [by_number[number] for number in dict.fromkeys(numbers)]


def open_question(task: Task, id_: str | None) -> TaskEvent | None:
    """Return the task's open question with this ID, or its oldest one if `id_` is None, from the current `info`."""
    question = task.info.get("question")
    if question is None or id_ in (None, question["id"]):
        return question
    others = task.questions() if id_ and id_.startswith(DURABLE) else []
    return next((cast("TaskEvent", {**one, "kind": "question"}) for one in others if one["id"] == id_), None)


def answering_user(given: str | None) -> str | None:
    """Return the name to record with an answer."""
    return login_name() if given is None else given or None


def ask(task: Task, id_: str | None = None, user: str | None = None) -> None:
    """Prompt the user to answer an open question. Return once the user or another client has answered."""
    task.refresh()
    if not (question := open_question(task, id_)):
        return
    try:
        if not has_keyboard():
            raise EOFError
        termios.tcflush(sys.stdin, termios.TCIFLUSH)  # an earlier keypress must not approve anything
        if question["kind"] == "plan":
            _judge(task, question)
        else:
            _answer_until_valid(task, question, answering_user(user))
    except EOFError:
        warn(f"the agent is waiting: {how_to_answer({**task.info, 'question': question})}")
    except Rejected:
        warn("the agent is no longer waiting for this answer")


def _judge(task: Task, plan: TaskEvent) -> None:
    typed = _read(task, plan, "Approve this plan? Enter y, n, or what to change: ")
    if typed.lower() in ("y", "yes", "n", "no"):
        task.answer(plan["id"], approve=typed.lower().startswith("y"))
    else:
        task.answer(plan["id"], approve=False, text=typed)


def _answer_until_valid(task: Task, question: TaskEvent, user: str | None) -> None:
    while True:
        try:
            return _answer(task, question, user)
        except UsageError as error:
            if isinstance(error, Rejected) or "schema" not in question:  # Rejected: the question has been closed
                raise
            warn(str(error))


def _answer(task: Task, question: TaskEvent, user: str | None) -> None:
    fields: Sequence[QuestionField] = question["fields"]
    if not fields:
        task.answer(question["id"], text=_read(task, question, "Your answer: "), user=user)
        return
    answers = {}
    other = "an option" if "schema" in question else "text"  # a typed question accepts only its options
    for field in fields:
        how = "" if not field["options"] else " (numbers or text)" if field["multiple"] else f" (a number or {other})"
        name = field["name"] if len(fields) > 1 else "Your answer"
        is_optional = field["name"] in question.get("optional", ())
        typed = _read(task, question, f"{name}{how}{' (optional)' * is_optional}: ", is_optional)
        answers[field["name"]] = chosen(field, typed)
    task.answer(question["id"], answers=answers, user=user)


def _read(task: Task, question: TaskEvent, prompt: str, may_be_empty: bool = False) -> str:
    """Read a line. Raises EOFError, or Rejected if the question has been closed."""
    while True:
        print(replace_control_chars(prompt), end="", file=sys.stderr, flush=True)
        while not select.select([sys.stdin], [], [], LOOK_S)[0]:
            task.refresh()
            if open_question(task, question["id"]) is None:
                print(file=sys.stderr)
                raise Rejected("the question is closed")
        if not (line := os.read(sys.stdin.fileno(), 1 << 16)):
            print(file=sys.stderr)
            raise EOFError
        if (typed := line.decode(errors="replace").strip()) or may_be_empty:
            return typed


def has_keyboard() -> bool:
    """Return True if this process is the terminal's foreground job, and so can read input without being suspended."""
    try:
        return os.tcgetpgrp(sys.stdin.fileno()) == os.getpgrp()
    except (OSError, ValueError, AttributeError):
        return False
