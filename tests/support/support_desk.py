"""The model and the shop for the support agents in docs/guides/frameworks.md, as one mock server."""

from __future__ import annotations

import json
import re
import shutil
import uuid
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from lending.gateway.scripted.answers import encoded
from tests.support.scripted_model import Call, Raw, Request, Say, ScriptedModel, stream_of

ROOT = Path(__file__).parents[2]
FRAMEWORKS = ["pydantic_ai", "openai_agents", "langgraph"]
REPLY = "order A is broken; order B is fine; broken items are refundable; receipt for A"
# The calls of one task. Those in the same group run concurrently.
CALLS = [["model 0"], ["find_order A", "find_order B"], ["model 1"], ["refund A"], ["model 2"]]
_RESULTS = {"find_order A": "order A is broken", "find_order B": "order B is fine", "refund A": "receipt for A"}


def write_examples(directory: Path) -> Path:
    """Write the guide's agents and their `shop` module to `directory`, and return it."""
    directory.mkdir(exist_ok=True)
    guide = (ROOT / "docs/guides/frameworks.md").read_text(encoding="utf-8")
    for name, code in re.findall(r"```python\n# (\w+\.py)\n(.*?)```", guide, re.DOTALL):
        (directory / name).write_text(code)
    shutil.copy(ROOT / "tests/interop/frameworks/shop.py", directory)
    return directory


class SupportDesk(ScriptedModel):
    """Answers from the conversation alone, so a repeated request gets the same answer with new tool call IDs.

    `calls` lists the calls received. `on_call` runs after a call has taken effect and before it is answered.
    """

    def __init__(self, key: str = "") -> None:
        super().__init__(key)
        self.calls: list[str] = []
        self.on_call: Callable[[str], object] = lambda call: None
        self.offered: object = None  # the tools in the latest model request

    def answer(self, request: Request) -> Raw:
        self.queue.append(self._step)
        return super().answer(request)

    def _step(self, request: Request) -> Say | Call | Raw:
        if not request.tools:
            call = json.loads(request.body["messages"][0]["content"])["shop"]
            if call == "find_refund A":
                return Say(_RESULTS["refund A"] if "refund A" in self.calls else "none")
            self._record(call)
            return Say(_RESULTS[call])
        self.offered, turn = request.body["tools"], {0: 0, 3: 1, 4: 2}[len(request.results)]
        self._record(f"model {turn}")
        if turn == 0:
            lookups = [Call("find_order", {"order": order}) for order in "AB"]
            return call_in_parallel(request, *lookups, Call("policy", {"topic": "broken items"}))
        return Call("refund", {"order": "A"}) if turn == 1 else Say("; ".join(request.results))

    def _record(self, call: str) -> None:
        self.calls.append(call)
        self.on_call(call)


def call_in_parallel(request: Request, *calls: Call) -> Raw:
    """Return a response with several tool calls, for OpenAI's Chat Completions or Responses API."""
    whole = replace(request, body={**request.body, "stream": False})
    bodies = [json.loads(b"".join(encoded(whole, call).parts)) for call in calls]
    body = {**bodies[0], "id": uuid.uuid4().hex}
    events: list[object]
    if "choices" in body:
        made = [one["choices"][0]["message"]["tool_calls"][0] | {"index": n} for n, one in enumerate(bodies)]
        (choice,) = body["choices"]
        choice["message"]["tool_calls"] = made
        delta = {"index": 0, "delta": choice["message"], "finish_reason": "tool_calls"}
        events = [body | {"object": "chat.completion.chunk", "choices": [delta]}, "[DONE]"]
    else:
        body["output"] = [one["output"][-1] for one in bodies]
        events = [{"type": "response.created", "response": body | {"output": [], "usage": None}}]
        for index, item in enumerate(body["output"]):
            for stage in ("added", "done"):
                events.append({"type": f"response.output_item.{stage}", "output_index": index, "item": item})
        events.append({"type": "response.completed", "response": body})
    return stream_of(events) if request.body.get("stream") else Raw(200, [json.dumps(body).encode()])
