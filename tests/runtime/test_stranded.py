"""Only the connections from an address that this machine has lost are closed immediately."""

from __future__ import annotations

from collections import Counter

import pytest
import trio

from mesh.runtime.hardening.tcp import MeshTCP, _Stream


@pytest.mark.parametrize(
    ("local", "closed"),
    [
        (("127.0.0.1", 0), 0),
        (("127.9.9.9", 0), 0),
        (("192.0.2.1", 0), 1),
        (("2001:db8::1", 0, 0, 0), 1),
        (("fe80::1", 0, 0, 1), 1),
        (("fe80::1", 0, 0, 1 << 20), 1),
    ],
    ids=["here", "here as well", "gone", "gone, IPv6", "gone from its link", "its link is gone"],
)
async def test_only_connections_from_a_lost_local_address_are_closed(local: tuple[object, ...], closed: int) -> None:
    tcp = MeshTCP(8, Counter())
    listener, *_ = await trio.open_tcp_listeners(0, host="127.0.0.1")
    stream = _Stream(await trio.open_tcp_stream(*listener.socket.getsockname()))
    stream.local = local
    tcp._keep(stream)
    assert await tcp.close_stranded() == closed
    await stream.close()
    await listener.aclose()
