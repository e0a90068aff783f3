"""`task say`, `task answer` and `task questions`: send messages to an agent, and answer its questions."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import islice
from typing import TYPE_CHECKING, Annotated

from frontends.cli import console
from frontends.cli.asking import node_of, print_result, typed_text
from frontends.cli.options import CredentialsOption, JsonOption, NodeOption, argument, option
from frontends.cli.work import task_options as shared
from frontends.cli.work.task_questions import answering_user, ask, chosen, has_keyboard, how_to_answer, open_question
from frontends.cli.work.tasks import deliver_turns
from frontends.text.times import ago
from frontends.text.turns import question_lines
from wire.text import shortened
from zenmesh import Client, Rejected, Task, UsageError
from zenmesh.client.questions import open_questions
from zenmesh.client.session import session_of
from zenmesh.common.consent import CONSENT, DURABLE
from zenmesh.common.keys import shown_key

if TYPE_CHECKING:
    from zenmesh.results import TaskEvent

TURN_HELP = "A task ID, a conversation ID, or `last`."
Turn = Annotated[str, argument("ID", TURN_HELP)]
WaitOption = Annotated[bool, option("--wait", "Also wait for the result, like `task wait`.")]


def say(
    task: Turn,
    text: Annotated[str, argument("TEXT", "The message. Use - to read standard input.")],
    attach: shared.AttachOption = None,
    wait: WaitOption = False,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
) -> int:
    """Send a message to an agent while it is working.

    If its turn has already ended, the message starts the next turn.
    """
    node = node_of(home, credentials)
    last = _last_turn(node, task)
    turn = last.say(typed_text(text), attach or ())
    if wait:
        return deliver_turns(node, turn, as_json)
    print_result(turn.info, as_json, lambda _: console.say(_delivery_text(node, turn, is_new=turn is not last)))
    return 0


def answer(
    task: Annotated[str | None, argument("ID", TURN_HELP)] = None,
    text: Annotated[
        str | None, argument("TEXT", "An option number, free text, or the changes to make to a plan.")
    ] = None,
    field: Annotated[
        list[str] | None, option("--field NAME=ANSWER", "Answer one part of a multi-part question. Repeatable.")
    ] = None,
    approve: Annotated[bool, option("--approve", "Approve the agent's plan.")] = False,
    reject: Annotated[bool, option("--reject", "Reject the agent's plan.")] = False,
    wait: WaitOption = False,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
    named: Annotated[
        str | None,
        option(
            "--question ID",
            "Answer only the question with this ID. Required for a worker's second and later questions, and when"
            " your node is asking for your permission.",
        ),
    ] = None,
    key: shared.KeyOption = None,
    is_shared: shared.SharedOption = False,
    user: Annotated[str | None, option("--user NAME", "Record that NAME answered. Default: your login name.")] = None,
) -> int:
    """Answer an agent's question, or approve or reject its plan. If you give no answer, you are prompted for one."""
    if approve and reject:
        raise UsageError("--approve cannot be used with --reject")
    node = node_of(home, credentials)
    if key is not None and text is None:  # the only argument is the answer
        task, text = None, task
    if key is not None or task is None:
        task = node.task(task, key=key, shared=is_shared or None).id
    last = _last_turn(node, task)
    question, text = open_question(last, named or None), None if text is None else typed_text(text)
    is_given = bool(text or field or approve or reject)
    if named and question is None and not (is_given and named.startswith(DURABLE)):  # it may be a repetition
        raise Rejected(f"that question is no longer open in task {last.id[:8]}")
    if question and not is_given:
        if as_json or not has_keyboard():
            raise UsageError(f"an answer is required: {how_to_answer({**last.info, 'question': question})}")
        console.show_text("\n".join(line for line, _ in question_lines(question)))
        ask(last, question["id"], user)
        return deliver_turns(node, last, as_json) if wait else 0
    answers = _answers(question, field or [])
    if question and len(fields := question.get("fields", [])) == 1 and text and not answers:
        labels = chosen(fields[0], text)
        if labels != [text] or "schema" not in question:  # a typed answer may be a whole JSON object
            answers, text = {fields[0]["name"]: labels}, None
    if question and question["id"].startswith(CONSENT) and not (named or reject or (_is_no(answers) and not approve)):
        # Require the ID, because the open question may not be the one that the user read.
        asked = "\n".join(line for line, _ in question_lines(question))
        raise UsageError(
            f"this answer requires --question with the question's ID:\n{asked}\n{how_to_answer(last.info)}"
        )
    verdict = approve if approve or reject else None
    turn = last.answer(
        question["id"] if question and "schema" not in question else named or None,
        answers=answers or None,
        text=text,
        approve=verdict,
        user=answering_user(user),
    )
    if wait:
        return deliver_turns(node, turn, as_json)
    short, what = (
        turn.id[:8],
        "received your answer" if turn is last else "was submitted as the next turn, with your answer",
    )
    print_result(
        turn.info,
        as_json,
        lambda _: console.say(f"task {short} {what}: run `zenmesh task wait {short}` for the result"),
    )
    return 0


def questions(
    task: Annotated[str | None, argument("ID", "Only list the questions of this task and its subtasks.")] = None,
    limit: Annotated[int, option("--limit N", "List at most N questions.", min=1)] = 50,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
    is_shared: shared.SharedFilter = None,
    for_callers: Annotated[
        bool, option("--for-callers", "List the questions that your hosted agents have sent to their callers.")
    ] = False,
) -> int:
    """List the questions that workers are waiting on."""
    node = node_of(home, credentials, shared=is_shared)
    id_ = None if task is None else node.task(task).id
    found = list(islice(open_questions(session_of(node), id_, for_callers=for_callers), limit + 1))

    def show(_: object) -> None:
        if not found:
            console.say("no questions are open")
            return
        rows = [
            [
                one["task"][:8],
                one["id"],
                one.get("caller") or None,
                one.get("user") or None,
                shown_key(one) or None,
                one["type"],
                ago(one["asked_ms"]),
                shortened(" ".join(one["text"].split()), 80),
            ]
            for one in found[:limit]
        ]
        optional = "caller", "user", "key"
        console.table(["task", "question", *optional, "type", "asked", "text"], rows, optional)
        if len(found) > limit:
            console.say("more questions are open: increase --limit to list them")
        if not for_callers:
            console.say("to answer one, run `zenmesh task answer TASK --question QUESTION`")

    print_result({"questions": found[:limit]}, as_json, show)
    return 0


def _is_no(answers: Mapping[str, Sequence[str]]) -> bool:
    return [word.lower() for words in answers.values() for word in words] in (["n"], ["no"])


def _last_turn(node: Client, name: str) -> Task:
    task = node.task(name)
    if not task.info.get("conversation"):
        return task
    return node.task(node.call("conversation/show", {"conversation": task.id, "results": False})["last_turn"]["id"])


def _answers(question: TaskEvent | None, given: list[str]) -> dict[str, list[str]]:
    """Parse the `--field NAME=ANSWER` options. Unknown names are passed through for the node to reject."""
    fields = {field["name"]: field for field in (question.get("fields", ()) if question else ())}
    answers: dict[str, list[str]] = {}
    for one in given:
        name, equals, typed = one.partition("=")
        if not equals:
            raise UsageError(f"--field {one}: expected NAME=ANSWER")
        answers.setdefault(name, []).extend(chosen(fields[name], typed) if name in fields else [typed])
    return answers


def _delivery_text(node: Client, turn: Task, *, is_new: bool) -> str:
    info, short = turn.info, turn.id[:8]
    if info.get("comparison"):
        return (
            f"task {short} is running several attempts, which cannot receive messages. Your message will be sent to"
            " the winning attempt as its next turn"
        )
    if is_new or info["state"] != "RUNNING":
        what = "was submitted as the next turn" if is_new else "will include your message when it starts"
        return f"task {short} {what}: run `zenmesh task wait {short}` for the result"
    found = node.agents()
    pools = [one for one in found["offers"] if (one["swarm"], one["type"]) == (info["swarm"], info["type"])]
    own = [one for one in found["agents"] if (one["swarm"], one["type"]) == (info["swarm"], info["type"])]
    abilities = [one.get("abilities", []) for one in pools] + [one.get("abilities", []) for one in own]
    if abilities and "steer" not in abilities[0]:
        return (
            f"{info['agent']} on {info['swarm']} cannot receive messages mid-turn. Your message will be delivered"
            " after the agent responds"
        )
    return f"sending your message to {info['agent']} on {info['swarm']}"
