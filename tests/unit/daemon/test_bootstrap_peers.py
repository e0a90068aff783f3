"""Names of bootstrap addresses are resolved each minute, and sooner while they do not resolve."""

from __future__ import annotations

import pytest
import trio
from trio.testing import MockClock

from bootstrap.daemon import bootstrap_peers
from bootstrap.daemon.bootstrap_peers import feed_bootstrap
from mesh.runtime.names import Unresolved

PEER = "12D3KooWLq4zKSX7X4StVNsV6Maz7E2DDeYmj6dXvg8Wh5GB9Yk1"
PLACE = "/ip4/192.0.2.1/tcp/4150"


async def test_a_name_that_does_not_resolve_is_tried_again_soon(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    asked: list[float] = []
    began = trio.current_time()

    async def resolve(host: str) -> list[str]:
        asked.append(trio.current_time() - began)
        if len(asked) <= 6:
            raise Unresolved("there is no network yet")
        return [f"{PLACE}/p2p/{PEER}"]

    monkeypatch.setattr(bootstrap_peers, "resolve_dnsaddr", resolve)
    heard: list[tuple[float, str, tuple[str, ...]]] = []
    with trio.move_on_after(250):
        await feed_bootstrap(
            ["/dnsaddr/example.org"],
            lambda event: heard.append((trio.current_time() - began, event.peer, event.addresses)),
        )
    assert asked == pytest.approx([0, 2, 6, 14, 30, 62, 122, 182, 242])
    assert [(peer, addresses) for _, peer, addresses in heard] == 3 * [(PEER, (PLACE,))]
    assert heard[0][0] == pytest.approx(122)
