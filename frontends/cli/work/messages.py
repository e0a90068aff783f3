"""`zenmesh publish` and `zenmesh subscribe`: send messages to all members, and receive them by topic."""

from __future__ import annotations

import os
import sys
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Annotated

from frontends.cli.asking import Result, node_of, print_json, print_result, typed_text, warn
from frontends.cli.options import CredentialsOption, JsonOption, NodeOption, argument, option
from frontends.cli.work.memories import PIPED, ReplicatedOption, parsed
from wire.errors import UsageError
from wire.text import clean
from zenmesh.client.messages import Message
from zenmesh.errors import MessagesMissed


def publish(
    topic: Annotated[str, argument("TOPIC", "The topic, such as orders/new.")],
    value: Annotated[str, argument("JSON", "The message, as JSON. Use - to read standard input.")],
    replicated: ReplicatedOption = False,
    home: NodeOption = None,
    as_json: JsonOption = False,
    credentials: CredentialsOption = None,
) -> None:
    """Publish a message to all members. Waits until it is durable on this node."""
    text = typed_text(value)
    found = parsed(text, "the message") if value != "-" else parsed(text, "standard input", PIPED)
    fields = {"topic": topic, "value": found, "replicated": replicated}
    print_result(node_of(home, credentials).call("messages/publish", fields), as_json, _show_published)


def subscribe(
    prefix: Annotated[str, argument("PREFIX", "Receive only topics with this prefix.")] = "",
    replay: Annotated[bool, option("--replay", "Start with the oldest retained messages.")] = False,
    cursor_file: Annotated[
        Path | None, option("--cursor-file FILE", "Save the position in this file, and resume from it.")
    ] = None,
    count: Annotated[int | None, option("--count N", "Exit after N messages.", min=1)] = None,
    home: NodeOption = None,
    as_json: JsonOption = False,
    credentials: CredentialsOption = None,
) -> None:
    """Print messages as they arrive, one per line. Warns if any were missed."""

    def on_gap(gap: MessagesMissed) -> None:
        if as_json:
            print_json({"kind": "gap", "swarm": gap.swarm, "missed": gap.missed, "cursor": gap.cursor})
        else:
            warn(str(gap))
        sys.stdout.flush()

    node, cursor = node_of(home, credentials), _load(cursor_file, replay) if cursor_file else None
    save = partial(_save, cursor_file) if cursor_file else None
    with node.subscribe(prefix, cursor=cursor, replay=replay, on_gap=on_gap, on_cursor=save) as messages:
        for message in islice(messages, count):
            if not as_json:
                print(clean(f"{message.swarm} {message.topic}").replace("\n", " "), end=" ")
            print_json(_delivery(message) if as_json else message.value)
            sys.stdout.flush()  # before the cursor is saved, so that a crash can repeat a message but not lose it


def _delivery(message: Message) -> dict[str, object]:
    return {"kind": "message", **message._asdict(), "id": message.id}


def _load(file: Path, replay: bool) -> str | None:
    """Return the saved cursor, or None to start a new subscription. Raises UsageError."""
    try:
        cursor = file.read_text(errors="replace").strip()
    except FileNotFoundError:
        return None
    except OSError as error:
        raise UsageError(f"cannot read {file}: {error.strerror}") from None
    if not cursor:
        problem = f"the cursor file {file} is empty"
        if not replay:
            raise UsageError(
                f"{problem}, so the position is unknown: delete it to receive only new messages, or add --replay to"
                " start with the oldest retained messages"
            )
        warn(f"{problem}: starting with the oldest retained messages")
    return cursor or None


def _save(file: Path, cursor: str) -> None:
    """Replace the saved cursor atomically, so that not even a power failure leaves the file empty."""
    try:
        with (draft := file.with_name(f"{file.name}.tmp")).open("w") as stream:
            print(cursor, file=stream, flush=True)
            os.fsync(stream.fileno())
        draft.replace(file)
    except OSError as error:
        raise UsageError(f"cannot write {file}: {error.strerror}") from None


def _show_published(result: Result) -> None:
    stored = "replicated to enough other members" if result["replicated"] else "saved locally"
    print(clean(f"published on {result['topic']} ({stored})"))
