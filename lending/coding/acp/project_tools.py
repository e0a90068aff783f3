"""The tools that let a coding agent find and query other projects. Lent agents and `zenmesh mcp` share them.

The tools are stateless: the user's node stores the questions, checks permissions and recognizes retries.

The docstrings of the public methods are shown to the model. They do not name any project, because Claude Code caches
the first descriptions for the whole conversation.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from lending.protocol.common.task_events import escaped
from zenmesh.common.quoting import quoted
from zenmesh.common.waiting import Abandoned, Deadline, pause, shielded
from zenmesh.errors import ZenmeshError

WAIT_S = 40  # agents give up on a tool after 45 to 60 s
READ_ONLY = ("projects", "ask", "wait_answer", "cancel_question")  # the tools that change no project or file

Json = dict[str, Any]

_SHOWN = ("name", "owner", "about", "commit", "takes_changes", "unavailable")
_COMMIT = re.compile(r"[0-9a-f]{7,64}(-dirty)?")
_ID = re.compile(r"[0-9a-f]{32}")
_REASON_BYTES = 2000
_RETRY_S = 0.5  # the interval between attempts to send a question that cannot be sent yet
_AWAIT = (
    "The request has been submitted. Do not wait for the owner's decision, and do not assume that it will be"
    " accepted. Do the work that does not depend on it, tell the user what is left, and end your turn."
)
_NOT_SENT = (
    "This request was NOT sent, because you have already sent the request below to this project. If that one is"
    " missing something you need, tell the user. You can request it in a later turn, once the current request has"
    " ended."
)


class ProjectTools:
    """Tools that let a coding agent work with other teams' projects. Each public method is one tool.

    The callback `call` sends an operation to the node, and may raise ZenmeshError.

    `follow_up` is text that tells the agent how to find out whether a project's owner accepted a change request. It
    is needed for agents that are not told automatically at their next turn.
    """

    def __init__(self, call: Callable[[str, Json], Mapping[str, Any]], follow_up: str = "") -> None:
        self._call = call
        self._await = f"{_AWAIT} {follow_up}".strip()

    def projects(self) -> str:
        """List the other teams' projects that you can ask questions: name, owner, description and commit.

        Use this when your work depends on code that is not in this repository, such as an API, a service or a
        library. `takes_changes` indicates whether a project accepts change requests.
        """
        rows = self._call("project/askable", {})["projects"]
        if not rows:
            return "No projects are currently available to ask."
        return quoted([{name: row[name] for name in _SHOWN if row.get(name) not in (None, "")} for row in rows])

    def ask(self, project: str, question: str, offset: int = 0) -> str:
        """Ask a question of another team's project. Its agent reads that project's code. Use this instead of
        guessing.

        `project` is a name returned by the `projects` tool. That agent cannot see your files or this conversation, so
        write a self-contained question of at most 4000 characters. It remembers your earlier questions and does not
        change anything. The other team can read the question: do not send secrets, and quote only the code that is
        needed. Each new question costs money. If the answer is not ready after 40 seconds, this returns the
        question's ID for wait_answer and cancel_question.
        """
        deadline = Deadline(WAIT_S)
        # These calls do not wait, and are not interrupted. Otherwise a cancelled tool could leave a question running
        # without knowing its ID.
        fields = {"project": project, "text": question, "wait_s": 0}
        while (asked := shielded(lambda: self._call("project/ask", fields)))["task"] is None and deadline.left_s:
            pause(_RETRY_S)
        if asked["state"] == "waiting" and asked["task"] is not None:
            asked = self._wait(asked["task"], int(deadline.left_s))
        return _describe_answer(asked, offset)

    def wait_answer(self, question_id: str, offset: int = 0) -> str:
        """Wait up to 40 seconds for the answer to a question that you sent with ask. This is free.

        Use `offset` to continue reading a long answer.
        """
        return _describe_answer(self._wait(question_id, WAIT_S), offset)

    def cancel_question(self, question_id: str) -> str:
        """Cancel a question that you no longer need. A project answers your questions one at a time."""
        if self._call("project/cancel", {"question": question_id})["state"] == "answered":
            return "The question has already been answered. Call wait_answer to read the answer."
        return "The question is no longer running."

    def _wait(self, question_id: str, seconds: int) -> Mapping[str, Any]:
        """Wait for an answer. If the agent cancels the tool call, the question is cancelled too."""
        try:
            pause()
            return self._call("project/wait", {"question": question_id, "wait_s": seconds})
        except Abandoned:
            with suppress(ZenmeshError):
                shielded(lambda: self._call("project/cancel", {"question": question_id}))
            raise

    def request_change(self, project: str, request: str) -> str:
        """Request a change that your work needs in another team's project, such as a new field in its API.

        The user must approve the request first. The project's agent then makes the change and its owner reviews it,
        which can take days. That agent cannot see your files or this conversation: explain what must change and why
        in at most 4000 characters, and do not send secrets. Put everything that you need from one project into a
        single request. To check its status, call again with exactly the same request, which is free and sends
        nothing.
        """
        row = self._call("project/request", {"project": project, "text": request, "wait_s": WAIT_S})
        if row["state"] == "unapproved":
            return "The user has not answered yet. Call request_change again with exactly the same request."
        advice = (
            self._await if row["state"] in ("queued", "running", "waiting", "sent_back") else "The request has ended."
        )
        if row["request"] != escaped(request.strip()):
            advice = _NOT_SENT
        return f"{advice}\n{quoted({name: value for name, value in row.items() if value})}"


def _describe_answer(asked: Mapping[str, Any], offset: int) -> str:
    """Return the text that tells the model about a question's status and, if it is ready, the answer.

    Text from the other project is untrusted, so it is quoted as data. A question ID or commit ID appears outside the
    quotation only if it is well-formed.
    """
    id_ = asked["task"] if _ID.fullmatch(asked["task"] or "") else ""
    if asked["state"] == "answered":
        is_known = _COMMIT.fullmatch(asked["commit"] or "")
        about = f"commit {asked['commit']} of the project" if is_known else "an unknown commit of the project"
        lines = [f"This answer is about {about}."]
        if asked.get("truncated"):
            lines.append("The answer was too long and is truncated. Ask a narrower question for the missing part.")
        if id_:
            lines.append(f"To read it again or to read more, call wait_answer with the question ID {id_}.")
        return "\n".join([*lines, quoted(asked["text"], max(0, offset))])
    if asked["state"] != "waiting":
        advice = "The project did not answer. Continue without it, and tell the user what you could not verify."
    elif id_:
        advice = f"The answer is not ready yet. Call wait_answer or cancel_question with the question ID {id_}."
    else:
        advice = (
            "The question is still pending. Call ask again with exactly the same question; repeating it costs"
            " nothing."
        )
    return f"{advice}\n{quoted(asked['text'], max_bytes=_REASON_BYTES)}"


def tools_of(tools: object) -> dict[str, Callable[..., str]]:
    """Return the public methods of an object by name."""
    return {name: method for name, method in inspect.getmembers(tools, inspect.ismethod) if not name.startswith("_")}
