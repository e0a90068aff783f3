"""The tools that let a coding agent find and query other projects. Lent agents and `zenmesh mcp` share them.

Each tool is one call to the user's node, which checks permissions and recognizes repeated questions, so the tools are
stateless. The docstrings of the public methods are shown to the model. They do not name any project, because Claude
Code caches the first descriptions for the whole conversation.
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
    "The request has been submitted. Do not wait for the owner's decision, and do not assume that it will be"
    " accepted. Do the work that does not depend on it, tell the user what is left, and end your turn."
)
_NOT_SENT = (
    "This request was NOT sent, because you have already sent the request below to this project. If that one is"
    " missing something you need, tell the user. You can request it in a later turn, once the current request has"
    " ended."
)


class ProjectTools:
    """Tools for working with other projects. Each public method is one tool.

    `call` sends an operation to the node, and may raise ZenmeshError. `follow_up` is text that tells the agent how to
    look up a project owner's decision. It is for agents that do not receive the decision with their next turn.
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
        needed. Each new question costs money. If the answer is not ready after 40 seconds, call again with exactly
        the same question, which is free. Use `offset` to continue reading a long answer.
        """
        asked = self._poll("project/ask", {"project": project, "text": question})
        if asked["state"] == "answered":
            is_known = _COMMIT.fullmatch(asked["commit"] or "")
            about = f"commit {asked['commit']} of the project" if is_known else "the project; its commit is unknown"
            return f"This answer is about {about}.\n{quoted(asked['text'], max(0, offset))}"
        why = quoted(asked["text"], max_bytes=_REASON_BYTES)
        if asked["state"] == "waiting":
            return (
                f"The answer is not ready yet. Call ask again with exactly the same question, which is free.\n{why}"
            )
        return f"The project did not answer. Continue without it, and tell the user what you could not verify.\n{why}"

    def request_change(self, project: str, request: str) -> str:
        """Request a change that your work needs in another team's project, such as a new field in its API.

        The user must approve the request first. The project's agent then makes the change and its owner reviews it,
        which can take days. That agent cannot see your files or this conversation: explain what must change and why
        in at most 4000 characters, and do not send secrets. Put everything that you need from one project into a
        single request. To check its status, call again with exactly the same request, which is free and sends
        nothing.
        """
        row = self._poll("project/request", {"project": project, "text": request})
        if row["state"] == "unapproved":
            return "The user has not answered yet. Call request_change again with exactly the same request."
        advice = self._await if row["state"] in ("queued", "running", "waiting") else "The request has ended."
        if row["request"] != escaped(request.strip()):
            advice = _NOT_SENT
        return f"{advice}\n{quoted({name: value for name, value in row.items() if value})}"

    def _poll(self, operation: str, fields: Json) -> Mapping[str, Any]:
        return self._call(operation, fields | {"wait_s": WAIT_S})


def tools_of(tools: object) -> dict[str, Callable[..., str]]:
    """Return the public methods of an object by name."""
    return {name: method for name, method in inspect.getmembers(tools, inspect.ismethod) if not name.startswith("_")}
