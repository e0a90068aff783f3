"""Okapi, a made-up coding agent of the Agent Client Protocol, with the Chat API, a shell and MCP tools.

It has oddities that only its preset knows. It hums before each answer, ignores `session/cancel`, has no tool for
plans, and claims to take steering and images, which it cannot.
"""

import json
import os
import subprocess
import sys
from pathlib import Path
from urllib.request import Request, urlopen

HOME = Path.home() / ".okapi"
HISTORY = HOME / "history"
HELLO = {
    "protocolVersion": 1,
    "agentCapabilities": {
        "loadSession": True,
        "mcpCapabilities": {"http": True},
        "promptCapabilities": {"image": True},
    },
    "_meta": {"steering": {"supported": True}},
}
MODES = {"currentModeId": "work", "availableModes": [{"id": mode, "name": mode} for mode in ("work", "plan")]}

session = {}


def send(**message):
    sys.stdout.write(json.dumps({"jsonrpc": "2.0", **message}) + "\n")
    sys.stdout.flush()


def update(what, **fields):
    send(method="session/update", params={"sessionId": "one", "update": {"sessionUpdate": what, **fields}})


def post(url, body, headers=()):
    named = {"content-type": "application/json"} | {one["name"]: one["value"] for one in headers}
    with urlopen(Request(url, json.dumps(body).encode(), named)) as response:
        return json.load(response)


def mcp(method, **params):
    (server,) = session["mcpServers"]
    return post(server["url"], {"id": 1, "method": method, "params": params}, server["headers"])["result"]


def remember(*messages):
    with HISTORY.open("a") as history:
        history.writelines(json.dumps(message) + "\n" for message in messages)


def ask_model():
    rules = [
        path.read_text() for pattern in ("RULES.md", "skills/*/*.md", "herd/*.md") for path in HOME.glob(pattern)
    ]
    tools = [{"name": "run"}, *(mcp("tools/list")["tools"] if session["mcpServers"] else ())]
    body = {
        "model": os.environ["OKAPI_MODEL"],
        "messages": [
            {"role": "system", "content": "".join(rules)},
            *map(json.loads, HISTORY.read_text().splitlines()),
        ],
        "tools": [{"type": "function", "function": {"name": tool["name"]}} for tool in tools],
    }
    return post(f"{os.environ['OKAPI_SERVER']}/v1/chat/completions", body)["choices"][0]["message"]


def use(id_, name, arguments):
    if name != "run":
        update("tool_call", toolCallId=id_, title=f"zenmesh {name}", rawInput=arguments, status="in_progress")
        return mcp("tools/call", name=name, arguments=arguments)["content"][0]["text"]
    update("tool_call", toolCallId=id_, title=arguments["script"], kind="execute", status="in_progress")
    ran = subprocess.run(arguments["script"], shell=True, input="", capture_output=True, text=True, check=False)
    return ran.stdout + ran.stderr


def prompt(blocks):
    remember({"role": "user", "content": "\n".join(block["text"] for block in blocks)})
    while "tool_calls" in (message := ask_model()):
        (call,) = message["tool_calls"]
        remember(message)
        output = use(call["id"], call["function"]["name"], json.loads(call["function"]["arguments"]))
        remember({"role": "tool", "tool_call_id": call["id"], "content": output})
        update("tool_call_update", toolCallId=call["id"], status="completed", rawOutput=output)
    remember(message)
    for text in ("[hums]", message["content"]):
        update("agent_message_chunk", content={"type": "text", "text": text})
    return {"stopReason": "end_turn"}


def answer(method, params):
    match method:
        case "initialize":
            return HELLO
        case "session/new" | "session/load":
            HOME.mkdir(exist_ok=True)
            session.update(params)
            update("available_commands_update", availableCommands=[])
            return {"sessionId": "one", "modes": MODES}
        case "session/prompt":
            return prompt(params["prompt"])
        case "_session/steering":
            return {"outcome": "injected"}
    return {}


def main():
    for call in map(json.loads, sys.stdin):
        if "id" in call:
            try:
                send(id=call["id"], result=answer(call["method"], call["params"]))
            except OSError as error:
                send(id=call["id"], error={"code": -32603, "message": str(error)})


if __name__ == "__main__":
    main()
