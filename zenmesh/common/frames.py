"""The format of a multiplexed connection, which carries many API requests concurrently.

The client upgrades an HTTP connection to the control socket. Both sides then send frames: the line `ID WORD LENGTH`,
followed by `LENGTH` bytes. `WORD` is the path in a request, and the HTTP status in its response. The word `cancel`
withdraws a request.
"""

from __future__ import annotations

from collections.abc import Iterator

from zenmesh.common.version import USER_AGENT

TARGET = b"/v1/multiplex"
PROTOCOL = b"zenmesh-multiplex"
_UPGRADE = b"Connection: Upgrade\r\nUpgrade: " + PROTOCOL + b"\r\n\r\n"
UPGRADE = b"GET " + TARGET + b" HTTP/1.1\r\nHost: zenmesh\r\nUser-Agent: " + USER_AGENT.encode() + b"\r\n" + _UPGRADE
UPGRADED = b"HTTP/1.1 101 Switching Protocols\r\n" + _UPGRADE
CANCEL = "cancel"
_MAX_LINE = 256


def encode_frame(number: int, word: str | int, body: bytes = b"") -> bytes:
    return encode_header(number, word, len(body)) + body


def encode_header(number: int, word: str | int, length: int) -> bytes:
    return f"{number} {word} {length}\n".encode()


def take_frames(buffer: bytearray, max_body: int) -> Iterator[tuple[int, str, bytes]]:
    """Remove the complete frames from `buffer`, and yield them. Raises ValueError for a malformed frame."""
    while (start := buffer.find(b"\n", 0, _MAX_LINE) + 1) > 0:
        number, word, length = buffer[:start].decode("ascii").split()
        if not 0 <= int(length) <= max_body:
            raise ValueError(f"a frame has the invalid length {length}")
        if len(buffer) < (end := start + int(length)):
            return
        body = bytes(buffer[start:end])
        del buffer[:end]
        yield int(number), word, body
    if len(buffer) >= _MAX_LINE:
        raise ValueError("a frame has no header")
