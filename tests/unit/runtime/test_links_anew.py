"""When a peer reconnects from another address, its earlier connection is treated as dead."""

from __future__ import annotations

import pytest

from mesh.protocol.peers.relaying import relayed_address
from mesh.runtime.notifee import moved, untranslated
from wire.ids import PeerId

HOME = "/ip4/192.0.2.1/tcp/4150"


@pytest.mark.parametrize(
    ("now", "left"),
    [
        ("/ip4/198.51.100.7/tcp/4150", True),
        ("/ip4/192.0.2.1/tcp/50000", False),
        ("/ip6/2001:db8::1/tcp/4150", False),
        (relayed_address(PeerId("12D3KooWCarrier")), False),
        ("", False),
    ],
    ids=["another host", "another port", "also reached by IPv6", "carried", "unknown"],
)
def test_peer_address_change_is_detected(now: str, left: bool) -> None:
    assert moved(HOME, now) is left


@pytest.mark.parametrize(
    ("address", "outside"),
    [
        ("/ip6/64:ff9b::c633:6409/tcp/4150", "/ip4/198.51.100.9/tcp/4150"),
        ("/ip6/2001:db8::c633:6409/tcp/4150", "/ip6/2001:db8::c633:6409/tcp/4150"),
    ],
)
def test_translated_address_is_reported_in_its_original_form(address: str, outside: str) -> None:
    assert untranslated(address) == outside
