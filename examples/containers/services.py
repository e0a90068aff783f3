"""The tutorial's stand-in for OpenAI and a payment provider."""

import json

from fastapi import FastAPI

app = FastAPI()
refunds = []


@app.post("/v1/chat/completions")
def complete(request: dict):
    answer = json.dumps({"response": "broken" in request["messages"][-1]["content"]})
    call = {"id": "1", "type": "function", "function": {"name": "final_result", "arguments": answer}}
    choice = {"index": 0, "message": {"role": "assistant", "tool_calls": [call]}, "finish_reason": "tool_calls"}
    return {"id": "1", "object": "chat.completion", "created": 1, "model": request["model"], "choices": [choice]}


@app.post("/refunds/{order}")
def refund(order: str):
    refunds.append(order)
    return f"receipt-{order}"


@app.get("/refunds/{order}")
def find_receipt(order: str):
    return f"receipt-{order}" if order in refunds else None
