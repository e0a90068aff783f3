"""The tools with which a coding agent finds and asks other projects. Lent agents and `zenmesh mcp` share them.

Each is one call to the user's node, which checks the right, and knows a repeated question. So they keep no state.
A model reads the docstrings of the public methods. They name no project, because Claude Code keeps the first
descriptions for a whole conversation.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Mapping
from typing import Any

from mesh.protocol.task_events import escaped
from zenmesh.common.quoting import quoted

WAIT_S = 40  # agents give up on a tool after 45 to 60 s
READ_ONLY = ("projects", "ask")

Json = dict[str, Any]

_SHOWN = ("name", "owner", "about", "commit", "takes_changes", "unavailable")
_COMMIT = re.compile(r"[0-9a-f]{7,64}(-dirty)?")
_REASON_BYTES = 2000
_AWAIT = (
    "The request is made. Do not wait for the owner's decision, and do not assume that she accepts. Do the work that "
    "does not depend on it, tell the user what is left, and end your turn."
)
_NOT_SENT = (
    "These words were NOT sent, because you have already made the request below to this project. If it lacks "
    "something that you need, tell the user what. You can request that in a later turn, once this request has ended."
)


class ProjectTools:
    """Each public method is one tool. `call` sends an operation to the node, and raises ZenmeshError.

    `follow_up` tells an agent how to learn of an owner's decision, if its next turn does not bring it.
    """

    def __init__(self, call: Callable[[str, Json], Mapping[str, Any]], follow_up: str = "") -> None:
        self._call = call
        self._await = f"{_AWAIT} {follow_up}".strip()

    def projects(self) -> str:
        """List the projects of other teams that you can ask: name, owner, description and commit.

        Use it when your work depends on code that is not in this repository, such as an API, a service or a library.
        `takes_changes` says whether a project takes requests for changes.
        """
        rows = self._call("project/askable", {})["projects"]
        if not rows:
            return "There is no project that you may ask now."
        return quoted([{name: row[name] for name in _SHOWN if row.get(name) not in (None, "")} for row in rows])

    def ask(self, project: str, question: str, offset: int = 0) -> str:
        """Ask the agent of another team's project, which reads that project's code. Do this instead of guessing.

        `project` is a name from the tool projects. That agent sees neither your files nor this conversation, so
        write a complete question, in at most 4000 characters. It remembers your earlier questions, and changes
        nothing. The other team can read the question: send no secrets, and quote only the code that it needs.
        Each new question costs money. If the answer is not ready after 40 seconds, call again with exactly the same
        words, which is free. `offset` reads on in a long answer.
        """
        asked = self._poll("project/ask", {"project": project, "text": question})
        if asked["state"] == "answered":
            is_known = _COMMIT.fullmatch(asked["commit"] or "")
            about = f"commit {asked['commit']} of the project" if is_known else "the project; its commit is unknown"
            return f"This answer is about {about}.\n{quoted(asked['text'], max(0, offset))}"
        why = quoted(asked["text"], max_bytes=_REASON_BYTES)
        if asked["state"] == "waiting":
            return f"There is no answer yet. Call ask again with exactly the same words, which is free.\n{why}"
        return f"The project has not answered. Go on without it, and tell the user what you could not check.\n{why}"

    def request_change(self, project: str, request: str) -> str:
        """Request a change to another team's project that your work needs, such as a new field in its API.

        The user must agree first. Then the project's agent makes the change, and its owner reviews it, which can take
        days. That agent sees neither your files nor this conversation: say what must change and why, in at most 4000
        characters, and send no secrets. Put all that you need from one project into one request. To learn its state,
        call again with exactly the same words, which is free and sends nothing.
        """
        row = self._poll("project/request", {"project": project, "text": request})
        if row["state"] == "unapproved":
            return "The user has not answered yet. Call request_change again with exactly the same words."
        advice = self._await if row["state"] in ("queued", "running", "waiting") else "The request has ended."
        if row["request"] != escaped(request.strip()):
            advice = _NOT_SENT
        return f"{advice}\n{quoted({name: value for name, value in row.items() if value})}"

    def _poll(self, operation: str, fields: Json) -> Mapping[str, Any]:
        return self._call(operation, fields | {"wait_s": WAIT_S})


def tools_of(tools: object) -> dict[str, Callable[..., str]]:
    """Return the public methods of an object by name."""
    return {name: method for name, method in inspect.getmembers(tools, inspect.ismethod) if not name.startswith("_")}
