"""The smallest agent of the Agent Client Protocol. Its answer is all the prompts that its session has had.

The last word of a prompt can change that: `wait` works until it is cancelled, `crash` exits, `refuse` refuses.
It runs each line of a prompt that begins with `$ ` in a shell.
If it has a model, it asks that once in each turn that is no command, and ignores the answer.
"""

import json
import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

HISTORY = Path.home() / "history"


def send(**message):
    sys.stdout.write(json.dumps({"jsonrpc": "2.0", **message}) + "\n")
    sys.stdout.flush()


def say(text):
    update = {"sessionUpdate": "agent_message_chunk", "content": {"type": "text", "text": text}}
    send(method="session/update", params={"sessionId": "one", "update": update})


def ask_model(url):
    from urllib.request import urlopen

    with suppress(OSError):
        urlopen(f"{url}/v1/chat/completions", json.dumps({"tools": [{"type": "function"}]}).encode()).read()


def prompt(text):
    if (url := os.environ.get("ZENMESH_MODEL_URL")) and not text.startswith("/"):
        ask_model(url)
    with HISTORY.open("a") as history:
        history.write(f"{text}\n")
    for line in text.splitlines():
        if line.startswith("$ "):
            subprocess.run(line[2:], shell=True, stdin=subprocess.DEVNULL, stdout=sys.stderr, check=False)
    for part in ("Let me", " look.\nOne", " moment \ud83d"):
        say(part)
    options = [{"optionId": kind, "name": kind, "kind": kind} for kind in ("reject_once", "allow_once")]
    asked = {"sessionId": "one", "toolCall": {"toolCallId": "1", "title": "cat\nhistory"}, "options": options}
    send(id="may", method="session/request_permission", params=asked)
    assert "allow_once" in sys.stdin.readline()
    if text.endswith("crash"):
        sys.exit("out of memory")
    if text.endswith("wait"):
        say("waiting\n")
        assert "session/cancel" in sys.stdin.readline()
        return "cancelled"
    say(HISTORY.read_text())
    return "refusal" if text.endswith("refuse") else "end_turn"


def main():
    for call in map(json.loads, sys.stdin):
        match call["method"]:
            case "initialize":
                send(id=call["id"], result={"protocolVersion": 1, "agentCapabilities": {"loadSession": True}})
            case "session/new":
                HISTORY.write_text("")
                send(id=call["id"], result={"sessionId": "one"})
                commands = [{"name": "review", "description": ""}]
                update = {"sessionUpdate": "available_commands_update", "availableCommands": commands}
                send(method="session/update", params={"sessionId": "one", "update": update})
            case "session/load" if HISTORY.exists():
                say("a replay of the history\n")
                send(id=call["id"], result={})
            case "session/prompt":
                send(id=call["id"], result={"stopReason": prompt(call["params"]["prompt"][0]["text"])})
            case _:
                send(id=call["id"], error={"code": -32002, "message": "no such session"})


if __name__ == "__main__":
    main()
