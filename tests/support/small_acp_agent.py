"""A minimal agent of the Agent Client Protocol. It answers with all messages of its session so far.

It runs each line of a message that begins with `$ ` in a shell. The last word of a message can make it do more:

    wait      work until it is cancelled or steered
    stream    say half a line, then as `wait`
    ask       ask "Which colour?" (the field `colour`: Red or Blue), and add "colour: ANSWER" to the history
    choices   add "model: …, effort: …, process: …" to the history. The values are small or large, low or high
    servers   add "servers: …" to the history, with URL#TOKEN of each of its MCP servers
    propose   propose a plan although it is not in plan mode
    belated   report the end of its tool call only after it has answered
    unended   never report the end of its tool call
    crash     exit
    refuse    refuse

Asked for a draft, it names the files of the diff, with the prefix of the newest subject and the template's headings.
Asked to mend a pull request, it keeps both sides of each conflict, and adds a line to the file `mended`.

In plan mode it proposes "# Plan" and the history, and runs the commands once that is approved. It begins in plan mode
if its directory has a file `.plan`. With the argument `--plain` it has no steering, modes, choices, images
or MCP servers. Its commands are /review, /model, and /NAME for each file NAME.command that it finds at its start.
If it has a model, it calls the model once in each turn, except for slash commands, and ignores the answer.
"""

import json
import os
import re
import subprocess
import sys
import threading
from contextlib import suppress
from pathlib import Path

HISTORY = Path.home() / "history"
PLANNED = Path.home() / "planned"  # commands that wait for an approval
PROCESS = os.urandom(4).hex()
PLAIN = "--plain" in sys.argv
CHOICES = {"model": ("small", "large"), "effort": ("low", "high"), "mode": ("work", "plan")}

chosen = {name: values[0] for name, values in CHOICES.items()}
steered = []  # messages that the running turn has not read
servers = []


class Cancelled(Exception):
    pass


def send(**message):
    sys.stdout.write(json.dumps({"jsonrpc": "2.0", **message}) + "\n")
    sys.stdout.flush()


def update(what, **fields):
    send(method="session/update", params={"sessionId": "one", "update": {"sessionUpdate": what, **fields}})


def announce():
    names = ["review", "model", *(file.stem for file in Path().glob("*.command"))]
    update("available_commands_update", availableCommands=[{"name": name, "description": ""} for name in names])


def say(text):
    update("agent_message_chunk", content={"type": "text", "text": text})


def end_call():
    update("tool_call_update", toolCallId="1", status="completed")


def remember(text):
    with HISTORY.open("a") as history:
        history.write(f"{text}\n")


def text_of(call):
    return "\n".join(block.get("text") or f"[{block['type']}]" for block in call["params"]["prompt"])


def receive():
    """Handle one message from the client during a turn. Return its `result` if it is a response."""
    message = json.loads(sys.stdin.readline() or sys.exit())
    if message.get("method") == "session/cancel":
        raise Cancelled
    if message.get("method") == "_session/steering":
        remember(text_of(message))
        steered.append(text_of(message))
        send(id=message["id"], result={"outcome": "injected"})
    return message.get("result")


def request(method, **params):
    send(id=method, method=method, params={"sessionId": "one", **params})
    while (result := receive()) is None:
        pass
    return result


def may(**call):
    options = [{"optionId": kind, "name": kind, "kind": kind} for kind in ("reject_once", "allow_once")]
    return "allow_once" in str(request("session/request_permission", toolCall=call, options=options))


def ask_model(url):
    from urllib.request import urlopen

    with suppress(OSError):
        urlopen(f"{url}/v1/chat/completions", json.dumps({"tools": [{"type": "function"}]}).encode()).read()


def ask():
    colour = {"type": "string", "oneOf": [{"const": name, "title": name} for name in ("Red", "Blue")]}
    form = {"type": "object", "properties": {"colour": colour}}
    answer = request("elicitation/create", mode="form", message="Which colour?", requestedSchema=form)
    remember(f"colour: {answer['content']['colour']}")


def run(text):
    if "Fix my pull request" in text:
        text += "\n$ sed -i '/^[<=>]\\{7\\}/d' *; echo mended >> mended"
    for line in text.splitlines():
        if line.startswith("$ "):
            subprocess.run(line[2:], shell=True, stdin=subprocess.DEVNULL, stdout=sys.stderr, check=False)


def is_approved(text):
    with PLANNED.open("a") as planned:
        planned.write(f"{text}\n")
    plan = {"plan": f"# Plan\n\n{HISTORY.read_text()}"}
    if not may(toolCallId=os.urandom(4).hex(), title="Go on?", kind="switch_mode", rawInput=plan):
        return False
    chosen["mode"] = "work"
    update("config_option_update", **options())
    return True


def obey(text):
    if text.endswith("crash"):
        sys.exit("out of memory")
    if text.endswith("ask"):
        ask()
    if text.endswith("choices"):
        remember(f"model: {chosen['model']}, effort: {chosen['effort']}, process: {PROCESS}")
    if text.endswith("servers"):
        remember(
            " ".join(["servers:", *(f"{one['url']}#{one['headers'][0]['value'].split()[1]}" for one in servers)])
        )
    if text.endswith(("wait", "stream")):
        say("waiting\n" if text.endswith("wait") else "half a line")
        while not steered:
            receive()


def draft(text):
    style = "".join(re.findall(r"subjects:\n> (\w+: )", text))
    files = ", ".join(re.findall(r"(?m)^> diff --git a/(\S+)", text))
    body = "".join(f"\n{heading}\n\nIt changes {files}.\n" for heading in re.findall(r"(?m)^> (## .*)", text))
    say(f"Here it is.\n<draft>\n{style}change {files}\n{body}</draft>")
    return "end_turn"


def prompt(text):
    if "a line <draft>" in text:
        return draft(text)
    if (url := os.environ.get("ZENMESH_MODEL_URL")) and not text.startswith("/"):
        ask_model(url)
    remember(text)
    if text.startswith("/") or not (chosen["mode"] == "plan" or text.endswith("propose")):
        run(text)
    elif is_approved(text):
        run(PLANNED.read_text())
    else:
        return "cancelled"
    PLANNED.unlink(missing_ok=True)
    for part in ("Let me", " look.\nOne", " moment \ud83d"):
        say(part)
    assert may(toolCallId="1", title="cat\nhistory")
    if text.endswith("belated"):
        threading.Timer(0.1, end_call).start()
    elif not text.endswith("unended"):
        end_call()
    obey(text)
    while steered:
        run(text := steered.pop(0))
        obey(text)
    say(HISTORY.read_text())
    return "refusal" if text.endswith("refuse") else "end_turn"


def options():
    rows = [
        {"id": name, "name": name, "type": "select", "currentValue": chosen[name]}
        | {"options": [{"value": value, "name": value} for value in values]}
        for name, values in CHOICES.items()
    ]
    return {} if PLAIN else {"configOptions": rows}


def answer(call):
    servers.extend((call.get("params") or {}).get("mcpServers", ()))
    match call["method"], call.get("params"):
        case "initialize", _:
            can = {"loadSession": True, "promptCapabilities": {"image": not PLAIN}}
            can["mcpCapabilities"] = {"http": not PLAIN}
            meta = {} if PLAIN else {"steering": {"supported": True}, "savesEachTurn": True}
            return {"protocolVersion": 1, "agentCapabilities": can, "_meta": meta}
        case "session/new", _:
            HISTORY.write_text("")
            chosen["mode"] = "plan" if Path(".plan").exists() else "work"
            announce()
            return {"sessionId": "one", **options()}
        case "session/load", _ if HISTORY.exists():
            update("user_message_chunk", content={"type": "text", "text": HISTORY.read_text()})
            say("a replay of the history\n")
            announce()
            return options()
        case "session/set_config_option", {"configId": name, "value": value} if value in CHOICES[name]:
            chosen[name] = value
            return options()
        case "_session/steering", _:
            return {"outcome": "promptRequired"}
        case "session/prompt", _:
            try:
                return {"stopReason": prompt(text_of(call))}
            except Cancelled:
                return {"stopReason": "cancelled"}
    return None


def main():
    for call in map(json.loads, filter(str.strip, sys.stdin)):
        if "id" not in call or "method" not in call:
            continue
        if (result := answer(call)) is None:
            send(id=call["id"], error={"code": -32002, "message": "no such session"})
        else:
            send(id=call["id"], result=result)


if __name__ == "__main__":
    main()
