"""An agent that counts words, without any library. Use it as a model for agents in other languages.

zenmesh task submit --type words --text "four words to count" --wait
"""

import json
import sys


def say(op: str, **members: object) -> None:
    """Send one JSON line to the node."""
    print(json.dumps({"op": op, **members}), flush=True)


say("ready", version="1", state=True)
for message in map(json.loads, sys.stdin):
    if message["op"] == "drain":
        break
    if message["op"] == "task" and isinstance(message["input"], str):
        say("result", task=message["id"], value=len(message["input"].split()))
    elif message["op"] == "task":
        say("error", task=message["id"], message="the input must be text: use --text")
