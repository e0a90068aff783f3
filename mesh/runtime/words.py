"""Short strings on a libp2p stream, as the relay protocols use them: one length byte, then UTF-8."""

from __future__ import annotations

from typing import Any

import trio
from libp2p.custom_types import TProtocol
from libp2p.peer.id import ID

from wire.ids import PeerId
from wire.text import clean

MAX_WORD = 255
OPEN_S = 10.0  # shorter than the usual stream timeout, because the requester can try another peer


async def begin(host: Any, peer: PeerId, protocol: TProtocol, text: str) -> Any:
    """Open a stream to `peer`, write `text`, and return the stream. Raises TooSlowError, and the library's errors.

    This is shielded from cancellation, because a cancelled write would leave half a frame on the connection.
    """
    with trio.CancelScope(shield=True):
        with trio.fail_after(OPEN_S):
            stream = await host.new_stream(ID.from_base58(peer), [protocol])
        await write_prefixed_text(stream, text)
    return stream


async def write_prefixed_text(stream: Any, text: str) -> None:
    """Write `text` with a one-byte length prefix. Text longer than `MAX_WORD` bytes is truncated."""
    data = text.encode()[:MAX_WORD]
    await stream.write(bytes((len(data),)) + data)


async def read_prefixed_text(stream: Any) -> str:
    """Read exactly one length-prefixed string. Raises the stream's errors."""
    (left,) = await stream.read(1)
    heard = b""
    while len(heard) < left:
        heard += await stream.read(left - len(heard))
    return clean(heard.decode(errors="replace"))
