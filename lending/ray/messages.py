"""The messages that the node, the bridge and the Ray worker exchange, and how they are framed.

The ordinary agent orders and reports in `agent_io` are sent over the same connection.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator
from hashlib import sha256
from typing import Any, Literal

import msgspec

from lending.gateway.messages import Close, Failed
from lending.protocol.common import agent_options
from lending.protocol.effects import agent_io
from lending.protocol.effects.step_reports import RunSteps
from wire.errors import ZenmeshError
from zenmesh.codes import plain

MAX_FRAME = 64 << 20  # bytes
READ_BYTES = 1 << 20
_HEAD = 4  # bytes of a frame's length

Service = Literal["gateway", "task"]


class RemoteError(ZenmeshError):
    """The other side rejected a request, or sent a message that cannot be decoded."""


class Message(msgspec.Struct, frozen=True):
    """The base of this module's messages."""


# between the node and the bridge


class StartActor(Message, frozen=True):
    """The node's first message, which asks the bridge to start a Ray actor. The node then waits for `Hello`."""

    cpus: float
    gpus: float
    avoid: tuple[str, ...]  # Ray node IDs


class Queued(Message, frozen=True):
    """Reports that the bridge has asked the cluster for an actor."""


class Placed(Message, frozen=True):
    """Reports the Ray node on which the actor is running."""

    node: str
    host: str


class Lost(Message, frozen=True):
    """The bridge's last message: the actor or its worker has ended."""

    reason: str


# between the node and the worker


class Hello(Message, frozen=True):
    """The Ray worker's first message. It identifies the message schema (`SCHEMA`) that the worker uses."""

    schema: str


class StartAgent(Message, frozen=True):
    """Asks the Ray worker to run this agent.

    The reply is empty if the worker has a sandbox. Otherwise, it explains why no sandbox is available.
    """

    name: str
    pool: agent_io.Pool
    directory: str  # `agents/` of the node's home
    programs: bytes  # the root of the files in that directory that the agent's command refers to
    hidden: tuple[str, ...]  # the node's secrets: the worker may share its machine, or its file system
    environment: dict[bytes, bytes]


class Logged(Message, frozen=True):
    """The next part of the agent's log."""

    text: bytes


class GetChunks(Message, frozen=True):
    """A request for chunks, which either side may send. The reply contains them in the order of `names`."""

    names: list[bytes]


class GetKnows(Message, frozen=True):
    """Asks the node for a current snapshot of the lender's project. The reply is the snapshot's root chunk ID."""


class OpenGateway(Message, frozen=True):
    """Asks the node to open the model gateway for this run. The gateway stays open until a `Close` message is sent.

    The node, not the worker, sets the token limit and counts the tokens.
    """

    run: str


class Connect(Message, frozen=True):
    """A request for a new connection to one of the current run's sockets on the node."""

    connection: int
    service: Service


class Write(Message, frozen=True):
    """A request to write `data` to a connection. Empty `data` signals the end of the stream."""

    connection: int
    data: bytes


class Read(Message, frozen=True):
    """A request to read from a connection. An empty reply signals the end of the stream."""

    connection: int


class Disconnect(Message, frozen=True):
    """Tells the node that the agent's connection has ended."""

    connection: int


class Answer(Message, frozen=True):
    """The reply to a request. Its frame has the same number as the request's frame."""

    value: Any = None
    error: str = ""


_AGENT_IO = [kind for kind in vars(agent_io).values() if isinstance(kind, type) and issubclass(kind, msgspec.Struct)]
_ALL: list[type[msgspec.Struct]] = [*Message.__subclasses__(), *_AGENT_IO, RunSteps, Close, Failed]
_KINDS = {kind.__name__: kind for kind in _ALL}
_FIELDS = [(name, kind.__struct_fields__) for name, kind in _KINDS.items()]
# The schema covers pool fields, because a worker would silently ignore an unknown setting, such as a new limit.
_OF_POOL = [field.name for field in dataclasses.fields(agent_io.Pool)]
SCHEMA = sha256(repr((_FIELDS, _OF_POOL, agent_options.NAMES)).encode()).hexdigest()


def encode(message: msgspec.Struct, number: int = 0) -> bytes:
    """Encode a message as a frame. `number` pairs a request with its reply, and is 0 for other messages."""
    kind = type(message).__name__
    try:
        body = msgspec.msgpack.encode((kind, number, message), enc_hook=plain)
    except UnicodeEncodeError:  # an error may quote a file name that is not UTF-8
        body = msgspec.msgpack.encode(
            (kind, number, _valid(msgspec.to_builtins(message, builtin_types=[bytes], enc_hook=plain))),
            enc_hook=plain,
        )
    return len(body).to_bytes(_HEAD) + body


def _valid(value: object) -> object:
    if isinstance(value, dict):
        return {key: _valid(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [_valid(item) for item in value]
    return value.encode(errors="replace").decode() if isinstance(value, str) else value


def decode(frame: bytes) -> tuple[msgspec.Struct, int]:
    """Return the message and its number. Raises RemoteError."""
    try:
        kind, number, body = msgspec.msgpack.decode(memoryview(frame)[_HEAD:], type=tuple[str, int, msgspec.Raw])
        return msgspec.msgpack.decode(body, type=_KINDS[kind]), number
    except (msgspec.DecodeError, UnicodeDecodeError, KeyError) as error:
        raise RemoteError(f"failed to decode a message: {error}") from None


def take_frames(received: bytearray) -> Iterator[bytes]:
    """Remove the complete frames from `received`, and yield them. Raises RemoteError."""
    while len(received) >= _HEAD:
        size = _HEAD + int.from_bytes(received[:_HEAD])
        if size > MAX_FRAME:
            raise RemoteError(f"a message of {size} bytes exceeds the size limit")
        if len(received) < size:
            return
        frame = bytes(received[:size])
        del received[:size]
        yield frame
