"""The checks in `zenmesh doctor` that test whether other members can reach this node.

They cover the node's relays, and a dial-back test in which other nodes try to connect to this one.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from ipaddress import ip_address
from typing import Any

from frontends.cli.maintenance.doctor_machine import Finding
from mesh.protocol.peers.reach import REMEDIES, Reach, reach_of, widest
from zenmesh.codes import Code

Row = Mapping[str, Any]

_NEW_ADDRESS = "pass the relay's new address to `zenmesh up --relay -`"
_ADVICE: Mapping[str, str] = {
    Code.RELAY_TOKEN_REFUSED: _NEW_ADDRESS,
    Code.OTHER_PEER: f"the relay's key has changed. Start the relay with its previous --dir, or {_NEW_ADDRESS}",
    Code.RELAY_FULL: (
        "start the relay with a higher --max-nodes, or change its token if non-members are using up its slots"
    ),
    Code.RELAY_MEMBER_GONE: (
        "to use the relay again, ask the members to run `zenmesh federation reinstate`, or get a new ticket"
    ),
    Code.RELAY_MEMBERS_ONLY: (
        "join with a new ticket. If the relay serves another federation, restart the relay with a --federation"
        " option for each federation"
    ),
    Code.RELAY_IN_USE: "stop the other node, or ask for a new ticket",
    Code.PEER_TOO_OLD: "install the same release on the relay and on this node",
}
_FOLLOW = (
    "upgrade the relay. If it also serves another federation, restart it with a --federation option for each"
    " federation"
)


def relay_findings(status: Row) -> Iterator[Finding]:
    """Yield one finding for each relay. A relay that is down counts as a failure only if all relays are down."""
    relays = status.get("relays", [])
    failed = all(relay["error"] for relay in relays)
    for relay in relays:
        name, error = relay["name"], relay["error"]
        if relay["connected"] and relay.get("dropped_by"):
            dropped = f"{name} is connected, but was dropped by {', '.join(relay['dropped_by'])}"
            yield Finding(
                dropped, f"to stop using this relay on your node too, run `zenmesh federation drop-relay {name}`"
            )
        elif relay["connected"] and not relay.get("checks_members", True) and status["role"] != "applicant":
            yield Finding(f"{name} is connected, but does not track which members have left this federation", _FOLLOW)
        elif relay["connected"]:
            yield Finding(f"{name} is connected")
        elif not error:
            yield Finding(f"connecting to {name}", "run `zenmesh doctor` again in a moment")
        else:
            code = relay["error_code"]
            advice = _ADVICE.get(code, "check that `zenmesh relay` is running on that host and that its port is open")
            yield Finding(f"{name}: {error}", advice, failed)


def reach_finding(status: Row, answers: Sequence[Row]) -> Finding:
    """Report whether other nodes could connect to this node. `answers` is the response to the `reach` operation."""
    names = {peer["peer_id"]: peer["swarm"] for peer in status["peers"]}
    names |= {relay["peer_id"]: f"the relay {relay['name']}" for relay in status.get("relays", [])}
    relays = [relay["address"] for relay in status.get("relays", []) if relay["connected"]]
    if not answers:
        return _unasked(status)
    answer = max(answers, key=lambda one: (_is_outside(one), bool(one["reached"])))
    who, host = names.get(answer["peer_id"]) or answer["peer_id"], answer["seen_at"]
    if not answer["reached"]:
        ports = " or ".join(map(str, answer["ports"]))
        found = f"{who} sees this node at {host}, but cannot connect to it on port {ports}"
        if widest([], relays) not in (Reach.MACHINE, Reach.PRIVATE):
            return Finding(f"{found}; teammates can reach it through the relay")
        advice = f"this is fine if another member accepts incoming connections. Otherwise, {REMEDIES}"
        return Finding(found, advice)
    port = answer["reached"][0]
    found = f"{who} connected back to this node at {host}, port {port}"
    if not _is_outside(answer):
        return Finding(f"{found}. This shows only that it is reachable from the same network or VPN")
    address = f"{_multiaddr(host)}/tcp/{port}"
    if any(own.startswith((f"{address}/", "/dns")) for own in status["addresses"]):
        return Finding(found)
    advice = f'add announce = ["{address}"] to config.toml and restart the node'
    return Finding(f"{found}, but this node's tickets do not include that address", advice)


def _unasked(status: Row) -> Finding:
    found = "not checked, because no member or relay tried to connect back"
    if widest(status["addresses"]) in (Reach.MACHINE, Reach.PRIVATE):
        advice = f"for teammates on other networks, {REMEDIES}"
        return Finding(f"{found}; this node has only private addresses", advice)
    advice = "run `zenmesh doctor` again when a member or a relay is connected"
    return Finding(f"{found}; this node has a public address, which a firewall may block", advice)


def _multiaddr(host: str) -> str:
    return f"/ip{ip_address(host).version}/{host}"


def _is_outside(answer: Row) -> bool:
    return reach_of(_multiaddr(answer["seen_at"])) not in (Reach.MACHINE, Reach.PRIVATE)
