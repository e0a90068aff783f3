"""Presents an agent's question or plan to the user, and sends the answer."""

from __future__ import annotations

from typing import TYPE_CHECKING

from frontends.coding.chat.choice import Choice, Option
from frontends.coding.chat.view import View
from zenmesh import Task
from zenmesh.client.async_client import in_thread

if TYPE_CHECKING:
    from zenmesh.results import TaskEvent

_VERDICTS = (Option("Approve", "the agent carries out the plan"), Option("Reject", "the agent makes no changes"))
_YES, _NO = ("y", "yes", "ok", "approve"), ("n", "no", "reject")


async def ask(view: View, task: Task, event: TaskEvent) -> None:
    """Present the agent's question or plan to the user.

    Return once the user's answer has been sent to the node, or the user has dismissed the menu.
    """
    if event["kind"] == "plan":
        given = await view.choose(Choice("Carry out this plan?", _VERDICTS, other="what to change", of_agent=True))
        if not given:
            return
        word = given.lower().rstrip(".!") if isinstance(given, str) else _VERDICTS[given[0]].label.lower()
        comment = None if word in (*_YES, *_NO) else str(given)
        await in_thread(lambda: task.answer(event["id"], approve=word in _YES, text=comment))
    elif not event["fields"]:
        if text := await view.choose(Choice("", (), other="your answer", of_agent=True)):
            await in_thread(lambda: task.answer(event["id"], text=str(text)))
    else:
        answers: dict[str, str | list[str]] = {}
        for number, field in enumerate(event["fields"], 1):
            options = [Option(option["label"], option["description"]) for option in field["options"]]
            title = f"{number} of {len(event['fields'])}: {field['text']}" if len(event["fields"]) > 1 else ""
            choice = Choice(title, options, multiple=field["multiple"], other="your answer", of_agent=True)
            if not (given := await view.choose(choice)):
                return
            answers[field["name"]] = given if isinstance(given, str) else [options[one].label for one in given]
        await in_thread(lambda: task.answer(event["id"], answers=answers))
