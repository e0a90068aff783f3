"""The demo's coding agent. It implements the Agent Client Protocol, and follows a script instead of using a model.

Its commands, edits, commits and questions are real. Like other coding agents, it stores its history in a file in its
home directory. It only imports the standard library, because it runs in the closed sandbox.
"""

from __future__ import annotations

import http.client
import json
import os
import re
import select
import subprocess
import sys
import time
import uuid
from contextlib import closing
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

SESSION = "demo"
HISTORY = Path(os.path.expanduser("~/requests"))
PAUSE_S = 2  # the pause between the agent's actions in the plan, so that a person can watch them
CLIENTS = ("checkout.py", "invoices.py")
WAIT_S = 300  # how long to wait for the migration before continuing in place
WAITING = "Wait for the demo to migrate me"
GREETING = "I follow a script instead of using a model, but my edits and commands are real."
MOVED = "Resuming from my checkpoint, which includes my edit to cart.py."
PROJECT = "alice/pricing"
QUESTION = "How is a discount applied to a total?"
RULES = "RULES.md"  # the file in that project that contains the answer
ASKS = 5  # a call returns after 40 s; repeating the question waits for the same answer
CAPABILITIES = {"loadSession": True, "mcpCapabilities": {"http": True}}

# Each edit has a file, its old text and its new text.
ADD_PRICES = ("cart.py", "max(prices) * (100 - percent_off) // 100", "sum(prices)")
KEEP_DISCOUNT = ("cart.py", "sum(prices)", "sum(prices) * (100 - percent_off) // 100")
TEST_EMPTY_LIST = ("test_cart.py", "CASES = [\n", "CASES = [\n    ([], 0, 0),\n")

_servers: list[dict[str, Any]] = []  # the session's MCP servers: zenmesh's own, if the turn has tools


class _Cancelled(Exception):
    """The client has cancelled the turn."""


def answer(prompt: str) -> None:
    """Run one scripted turn.

    The user's request is the last line of `prompt`, because notes from the node may precede it.
    """
    request = prompt.splitlines()[-1]
    earlier = HISTORY.read_text().splitlines() if HISTORY.exists() else []
    with HISTORY.open("a") as history:
        history.write(f"{request}\n")
    if Path("orders.py").exists():
        _change_service()
    elif client := next((name for name in CLIENTS if Path(name).exists()), None):
        _change_client(client)
    elif "do not weaken the check" in request:
        _keep_discount()
    elif request == QUESTION:
        _say(Path(RULES).read_text().splitlines()[-1])
    elif "failing test" in request:
        _fix_total(resumed=request in earlier)
    elif "empty list" in request and earlier:
        _say(f'My history was restored. It starts with "{earlier[0]}".')
        _edit(*TEST_EMPTY_LIST)
        _run("git commit -qam 'Test the empty list'")
        _say("I added the test.")
    else:
        _say("I follow a script, and only understand the prompts of `zenmesh demo`.")


def _fix_total(*, resumed: bool) -> None:
    if resumed:
        _say(MOVED)
    else:
        _say(GREETING)
        _edit(*ADD_PRICES)
        call = _begin("other", WAITING)
        cancelled, _, _ = select.select([sys.stdin], [], [], WAIT_S)  # only `session/cancel` comes during a turn
        _update("tool_call_update", toolCallId=call, status="completed")
        if cancelled:
            raise _Cancelled
    _run("git commit -qam 'Add the prices'")
    _say("total() returned the highest price. It now adds up the prices.")


def _keep_discount() -> None:
    for _ in range(ASKS):
        if formula := re.search("`(.+// 100)`", _use_tool("ask", project=PROJECT, question=QUESTION)):
            break
    else:
        _say(f"{PROJECT} did not give me the formula.")
        return
    _say("The check failed because I dropped the discount. I will use the formula from the answer.")
    _edit("cart.py", "sum(prices)", f"sum(prices) * {formula[1]}")
    _run("git commit -qam 'Keep the discount'")
    _say("total() now adds up the prices and applies the discount.")


def _change_service() -> None:
    """Add a `currency` field to the service's orders.

    If the reviewer sends the change back, also document the field.
    """
    if "currency" not in Path("orders.py").read_text():
        _say(GREETING)
        _edit("orders.py", "    total: int\n", '    total: int\n    currency: str = "EUR"\n')
        time.sleep(PAUSE_S)
        test = 'self.assertEqual(json.loads(response(Order(7, 1250)))["currency"], "EUR")'
        _edit("test_orders.py", '"], 1250)\n', f'"], 1250)\n\n    def test_currency(self):\n        {test}\n')
        _test()
        _say("Each order now has the field `currency`. Its default is EUR.")
    elif "currency" not in Path("README.md").read_text():
        _say("I follow a script and cannot read your comment, so I assume that you want documentation.")
        _edit("README.md", "in cents\n", "in cents\n- `currency`: a code of ISO 4217, such as EUR\n")
        _test()
        _say("Each order now has the field `currency`, and the README describes it.")
    else:
        _say("My script has no more changes. Each order has the field `currency`.")


def _change_client(name: str) -> None:
    for earlier in json.loads(Path(os.environ["ZENMESH_AFTER"]).read_text()):
        _say(f"Step {earlier['name']} at {earlier['swarm']} answered: {earlier['answer'].strip()}")
    time.sleep(PAUSE_S)
    _edit(name, ':.2f}"', ":.2f} {order['currency']}\"")
    time.sleep(PAUSE_S)
    _edit(f"test_{name}", "1250}", '1250, "currency": "CHF"}')
    _edit(f"test_{name}", '12.50"', '12.50 CHF"')
    _test()
    _run("git commit -qam 'Show the currency'")
    _say("The currency is now shown after the price.")


def _test() -> None:
    time.sleep(PAUSE_S)
    _run("python3 -B -m unittest")
    time.sleep(PAUSE_S)


def _say(text: str) -> None:
    _update("agent_message_chunk", content={"type": "text", "text": f"{text}\n"})


def _edit(name: str, old: str, new: str) -> None:
    call, path = _begin("edit", f"Edit {name}"), Path(name).absolute()
    before = path.read_text()
    path.write_text(after := before.replace(old, new))
    diff = {"type": "diff", "path": str(path), "oldText": old, "newText": new}
    _update("tool_call_update", toolCallId=call, status="failed" if after == before else "completed", content=[diff])


def _run(command: str) -> None:
    call = _begin("execute", command)
    ran = subprocess.run(command, shell=True, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    status = "failed" if ran.returncode else "completed"
    _update("tool_call_update", toolCallId=call, status=status, rawOutput=ran.stdout + ran.stderr)


def _use_tool(name: str, **arguments: str) -> str:
    """Call a zenmesh MCP tool and return its text. The server does not require a handshake."""
    (server,) = _servers
    url, headers = urlsplit(server["url"]), {header["name"]: header["value"] for header in server["headers"]}
    call = {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": {"name": name, "arguments": arguments}}
    with closing(http.client.HTTPConnection(url.netloc)) as connection:
        connection.request("POST", url.path, json.dumps(call), headers)
        return str(json.load(connection.getresponse())["result"]["content"][0]["text"])


def _begin(kind: str, title: str) -> str:
    call = uuid.uuid4().hex
    _update("tool_call", toolCallId=call, kind=kind, title=title, status="in_progress")
    return call


def _update(what: str, **fields: object) -> None:
    _send(method="session/update", params={"sessionId": SESSION, "update": {"sessionUpdate": what, **fields}})


def _send(**message: object) -> None:
    sys.stdout.write(json.dumps({"jsonrpc": "2.0", **message}) + "\n")
    sys.stdout.flush()


def main() -> None:
    """Serve ACP requests until the client closes standard input."""
    for call in map(json.loads, sys.stdin):
        match call["method"]:
            case "initialize":
                _send(id=call["id"], result={"protocolVersion": 1, "agentCapabilities": CAPABILITIES})
            case "session/new" | "session/load":
                _servers[:] = call["params"]["mcpServers"]
                _send(id=call["id"], result={"sessionId": SESSION})
            case "session/prompt":
                try:
                    answer(call["params"]["prompt"][0]["text"])
                    _send(id=call["id"], result={"stopReason": "end_turn"})
                except _Cancelled:
                    _send(id=call["id"], result={"stopReason": "cancelled"})
            case unknown if "id" in call:
                _send(id=call["id"], error={"code": -32601, "message": f"no method {unknown}"})


if __name__ == "__main__":
    main()
