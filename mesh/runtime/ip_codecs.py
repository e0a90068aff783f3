"""multiaddr codecs for IP addresses that use the C library. multiaddr's own codecs import 1 MB of netaddr."""

from __future__ import annotations

import socket

from multiaddr.codecs import CODEC_CACHE, CodecBase


class IpCodec(CodecBase):
    """A multiaddr codec for IP addresses. multiaddr converts any codec error to its own parse error."""

    IS_PATH = False

    def __init__(self, family: socket.AddressFamily, bits: int) -> None:
        self._family, self.SIZE = family, bits

    def to_bytes(self, proto: object, string: str) -> bytes:
        return socket.inet_pton(self._family, string)

    def to_string(self, proto: object, buf: bytes) -> str:
        return socket.inet_ntop(self._family, buf)


def install() -> None:
    """Use these codecs in this process."""
    CODEC_CACHE.update(ip4=IpCodec(socket.AF_INET, 32), ip6=IpCodec(socket.AF_INET6, 128))
