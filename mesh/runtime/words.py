"""Short texts on a libp2p stream, as the protocols of carriers use them: a byte for the length, then UTF-8."""

from __future__ import annotations

from typing import Any

from wire.text import clean

MAX_WORD = 255


async def say(stream: Any, text: str) -> None:
    """Write `text`, cut to `MAX_WORD` bytes, after its length."""
    data = text.encode()[:MAX_WORD]
    await stream.write(bytes((len(data),)) + data)


async def hear(stream: Any) -> str:
    """Read exactly one text. Raises the stream's errors."""
    (left,) = await stream.read(1)
    heard = b""
    while len(heard) < left:
        heard += await stream.read(left - len(heard))
    return clean(heard.decode(errors="replace"))
