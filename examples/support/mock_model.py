"""A rule-based stand-in for OpenAI's Chat Completions API, so that the example runs without an account."""

import asyncio
import json
import re
import secrets
from collections.abc import AsyncIterator
from typing import Annotated

from fastapi import FastAPI, Header, HTTPException
from fastapi.responses import StreamingResponse

KEY = secrets.token_hex()
USAGE = {"prompt_tokens": 100, "completion_tokens": 20, "total_tokens": 120}

app = FastAPI()


def reply(tools: set[str], messages: list[dict]) -> dict:
    """Call one tool, and then answer. The tools reveal which agent is asking."""
    *earlier, prompt = (message["content"] for message in messages if message["role"] == "user")
    topic = " ".join([prompt, *earlier[-1:]]) if re.search(r"(?i)\b(it|that)\b", prompt) else prompt
    tool_result = messages[-1]["content"] if messages[-1]["role"] == "tool" else None
    if not tools:
        return say(prompt.partition(": ")[2])
    if "search" in tools:
        return say(tool_result) if tool_result else call("search", query=topic)
    if "find_order" in tools:
        if not tool_result:
            return call("find_order", order_id=json.loads(prompt)["order_id"])
        fault = re.search("broken|never arrived", topic)
        reason = f"The customer reports: {fault[0]}." if fault else "Nothing is wrong with it."
        return say(json.dumps({"refund": bool(fault), "reason": reason}))
    if tool_result:
        return say(f"Thank you for writing to us. {tool_result}")
    order = re.search(r"\b[A-Z]-\d+\b", topic)
    return call("billing", order_id=order[0], problem=prompt) if order else call("knowledge", input=prompt)


def say(text: str) -> dict:
    return {"role": "assistant", "content": text}


def call(tool: str, **arguments: str) -> dict:
    function = {"name": tool, "arguments": json.dumps(arguments)}
    tool_call = {"index": 0, "id": f"call_{secrets.token_hex(8)}", "type": "function", "function": function}
    return {"role": "assistant", "content": None, "tool_calls": [tool_call]}


@app.post("/v1/chat/completions", response_model=None)
async def complete(request: dict, authorization: Annotated[str, Header()] = "") -> dict | StreamingResponse:
    if authorization != f"Bearer {KEY}":
        raise HTTPException(401, "incorrect API key")
    message = reply({tool["function"]["name"] for tool in request.get("tools", [])}, request["messages"])
    head = {"id": f"chatcmpl-{secrets.token_hex(8)}", "created": 1, "model": request["model"]}
    end = {"index": 0, "finish_reason": "stop" if message["content"] else "tool_calls"}
    if not request.get("stream"):
        return {**head, "object": "chat.completion", "choices": [{**end, "message": message}], "usage": USAGE}

    def chunk(choice: dict, **fields: dict) -> str:
        return f"data: {json.dumps({**head, 'object': 'chat.completion.chunk', 'choices': [choice], **fields})}\n\n"

    async def stream() -> AsyncIterator[str]:
        for delta in [say(word) for word in re.findall(r"\S+\s*", message["content"] or "")] or [message]:
            yield chunk({"index": 0, "delta": delta, "finish_reason": None})
            await asyncio.sleep(0.03)
        yield chunk({**end, "delta": {}}, usage=USAGE) + "data: [DONE]\n\n"

    return StreamingResponse(stream(), media_type="text/event-stream")
