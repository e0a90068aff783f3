"""`doctor` draws conclusions from the states of relays and from a dial back."""

from __future__ import annotations

import pytest

from frontends.cli.maintenance.doctor_reach import reach_finding, relay_findings
from mesh.protocol.peers.relay_address import RelayAddress
from mesh.protocol.peers.relay_io import FULL, OTHER_PEER, REFUSED, RelayState
from mesh.protocol.releases import too_old_text


def relay(host: str = "192.0.2.1", error: str | None = None) -> dict[str, object]:
    return RelayState(RelayAddress(f"/ip4/{host}/tcp/1", "r", "token"), not error, error or "", True).row()


@pytest.mark.parametrize(
    ("error", "advice"),
    [
        (REFUSED, "new address"),
        (OTHER_PEER, "key has changed"),
        (FULL, "--max-nodes"),
        (too_old_text("0.4", "the relay"), "same release"),
        ("connection refused", "its port"),
    ],
)
def test_down_relay_fails_only_if_it_is_the_only_relay(error: str, advice: str) -> None:
    (alone,) = relay_findings({"relays": [relay(error=error)]})
    beside, _ = relay_findings({"relays": [relay(error=error), relay()]})
    assert (advice in alone.advice, alone.failed, beside.failed) == (True, True, False)


@pytest.mark.parametrize(("host", "helps"), [("192.0.2.1", True), ("192.168.1.2", False)])
def test_only_a_public_relay_compensates_for_a_closed_port(host: str, helps: bool) -> None:
    answer = {"peer_id": "r", "seen_at": "192.168.1.7", "ports": [4150], "reached": []}
    finding = reach_finding({"peers": [], "relays": [relay(host)]}, [answer])
    assert ("through the relay" in finding.found, not finding.advice) == (helps, helps)
