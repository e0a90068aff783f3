"""`task send` and `task messages`: the messages that a worker takes with `task.receive`."""

from __future__ import annotations

import json
from typing import Annotated

from frontends.cli import console
from frontends.cli.asking import node_of, print_result, typed_text
from frontends.cli.options import CredentialsOption, JsonOption, NodeOption, option
from frontends.cli.work import task_options as shared
from frontends.cli.work.memories import parsed
from frontends.text.times import ago
from wire.text import shortened
from zenmesh import UsageError

MAX_SHOWN = 60  # characters of a message or its error


def send(
    name: Annotated[str, option("--name NAME", "The name that the worker is receiving.")],
    task: shared.OptionalTaskArgument = None,
    text: Annotated[str | None, option("--text TEXT", "Send this text. Use - to read standard input.")] = None,
    input_: Annotated[str | None, option("--input JSON", "Send this JSON. Use - to read standard input.")] = None,
    message_key: Annotated[
        str | None, option("--message-key K", "Do not store the message again if this key was used.")
    ] = None,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
    key: shared.KeyOption = None,
    is_shared: shared.SharedOption = False,
) -> None:
    """Send a message to a task.

    The message is stored until the worker takes it with `task.receive`.
    """
    if text is not None and input_ is not None:
        raise UsageError("--text cannot be used with --input")
    value: object = None if text is None else typed_text(text)
    if input_ is not None:
        value = parsed(typed_text(input_), "--input", "use --text to send plain text")
    found = node_of(home, credentials).task(task, key=key, shared=is_shared or None)
    found.send(name, value, key=message_key)
    print_result(found.info, as_json, lambda _: console.say(f"the message is stored for task {found.id[:8]}"))


def messages(
    task: shared.OptionalTaskArgument = None,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
    key: shared.KeyOption = None,
    is_shared: shared.SharedOption = False,
) -> None:
    """List a task's messages, and which it has received."""
    found = node_of(home, credentials).task(task, key=key, shared=is_shared or None).messages()

    def show(_: object) -> None:
        rows = [
            (
                one["name"],
                ago(one["sent_ms"]),
                shortened(": ".join(filter(None, (one["state"], one["error"]))), MAX_SHOWN),
                shortened(json.dumps(one["value"], ensure_ascii=False), MAX_SHOWN),
            )
            for one in found
        ]
        if rows:
            console.table(("name", "sent", "state", "message"), rows)
        else:
            console.say("no messages were sent to this task")

    print_result({"messages": found, "next": None}, as_json, show)
