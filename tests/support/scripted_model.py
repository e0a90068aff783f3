"""A model server on loopback that follows a script, in the APIs of Anthropic, OpenAI (Chat, Responses) and Gemini.

    with ScriptedModel(key="made-up") as model:
        prompt = model.prompt("Fix it.", Shell("echo fixed > a"), Say("Done."))
        ...                                  # give `prompt` to an agent that uses `model.url`
        assert "Fix it." in model.requests[-1].text

`prompt` ends with its script's mark. A request with tools gets the next step of the newest script whose mark it
contains. Requests without tools, such as those for titles, get "ok". `model.queue` holds steps for the next
requests, whatever they ask. A step may be a function that takes the `Request`, and may block.

The model is strict: it refuses the requests that real servers refuse (`vendor_rules`), and lists them in `refused`.
"""

from __future__ import annotations

import json
import ssl
import tempfile
from collections import deque
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path

from lending.gateway.scripted.answers import (
    CACHED_TOKENS,
    INPUT_TOKENS,
    OUTPUT_TOKENS,
    THOUGHT_TOKENS,
    Call,
    Raw,
    Request,
    Say,
    encoded,
    shell_call,
    stream_of,
    token_count,
)
from lending.gateway.scripted.server import serving
from tests.support.vendor_rules import account_of, refusals

__all__ = [
    "CACHED_TOKENS",
    "INPUT_TOKENS",
    "OUTPUT_TOKENS",
    "THOUGHT_TOKENS",
    "Call",
    "Raw",
    "Request",
    "Say",
    "ScriptedModel",
    "Shell",
    "Step",
    "stream_of",
]


@dataclass(frozen=True)
class Shell:
    """Call the agent's shell tool, whatever its name."""

    command: str


Answer = Say | Call | Shell | Raw
Step = Answer | Callable[[Request], Answer]


class ScriptedModel(ExitStack):
    """The model server. It listens at `url` and at the Unix socket `socket`, and requires `key` if one is given."""

    def __init__(self, key: str = "", tls: ssl.SSLContext | None = None) -> None:
        super().__init__()
        self.key = key
        self.requests: list[Request] = []
        self.refused: list[tuple[Request, str]] = []
        self.queue: deque[Step] = deque()
        self._scripts: list[tuple[str, deque[Step]]] = []
        self.socket = Path(self.enter_context(tempfile.TemporaryDirectory()), "model")
        self.port = self.enter_context(serving(self._respond, tls=tls))[1]
        self.url = f"http://127.0.0.1:{self.port}"
        self.enter_context(serving(self._respond, str(self.socket)))

    def prompt(self, text: str, *steps: Step) -> str:
        """Return `text` with a mark that makes the model take these steps."""
        mark = f"(script {len(self._scripts)})"
        self.on(mark, *steps)
        return f"{text} {mark}"

    def on(self, mark: str, *steps: Step) -> None:
        """Register a script: take these steps in any conversation that contains the text `mark`."""
        self._scripts.append((mark, deque(steps)))

    def answer(self, request: Request) -> Raw:
        """Return the response to a request: a refusal, a token count, or the next step of its script."""
        if self.key and not {self.key, f"Bearer {self.key}"} & set(request.headers.values()):
            return Raw(401)
        if counted := token_count(request):
            return counted
        for status, error in refusals(request.path, request.headers, request.body):
            self.refused.append((request, error["message"]))
            return Raw(status, [json.dumps({"error": error}).encode()])
        self.requests.append(request)
        text = request.text
        marked = [steps for mark, steps in self._scripts if mark in text]
        steps = self.queue or (marked[-1] if marked and request.is_work else None)
        step = steps.popleft() if steps else Say("ok")
        step = step(request) if callable(step) else step
        if isinstance(step, Raw):
            return step
        step = shell_call(request, step.command) if isinstance(step, Shell) else step
        assert step is not None, f"the agent offers no shell: {request.tools}"
        return encoded(request, step)

    def _respond(self, request: Request) -> Raw:
        return self.answer(replace(request, account=account_of(request.headers)))
