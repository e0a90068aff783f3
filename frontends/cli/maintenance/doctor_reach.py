"""The checks of `zenmesh doctor` on whether teammates can reach this node: its relays, and a dial back."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from ipaddress import ip_address
from typing import Any

from frontends.cli.maintenance.doctor_machine import Finding
from mesh.protocol.peers.reach import REMEDIES, Reach, reach_of, widest
from zenmesh.codes import Code
from zenmesh.common.coded_rows import field_code

Row = Mapping[str, Any]

_NEW_ADDRESS = "give its new address to `zenmesh up --relay -`"
_ADVICE: Mapping[str, str] = {
    Code.RELAY_TOKEN_REFUSED: _NEW_ADDRESS,
    Code.OTHER_PEER: f"the relay has a new key. Start it with its old --dir, or {_NEW_ADDRESS}",
    Code.RELAY_FULL: "start it with a higher --max-nodes, or change its token if strangers fill it",
    Code.RELAY_MEMBER_GONE: (
        "only `zenmesh federation reinstate` by the members, or a new ticket, gives it a place again"
    ),
    Code.RELAY_MEMBERS_ONLY: (
        "join with a new ticket. If the relay serves another federation, start it with --federation for each"
    ),
    Code.RELAY_IN_USE: "stop the other node, or ask for a new ticket",
}
_FOLLOW = "upgrade the relay. If it serves another federation too, start it with --federation for each"


def relay_findings(status: Row) -> Iterator[Finding]:
    """Yield one finding for each relay. A relay that is down counts as a failure only if all relays are down."""
    relays = status.get("relays", [])
    failed = all(relay["error"] for relay in relays)
    for relay in relays:
        name, error = relay["name"], relay["error"]
        if relay["connected"] and relay.get("dropped_by"):
            dropped = f"{name} is connected, and was dropped by {', '.join(relay['dropped_by'])}"
            yield Finding(dropped, f"if you agree, run `zenmesh federation drop-relay {name}`")
        elif relay["connected"] and not relay.get("checks_members", True) and status["role"] != "applicant":
            yield Finding(f"{name} is connected, but does not know who has left this federation", _FOLLOW)
        elif relay["connected"]:
            yield Finding(f"{name} is connected")
        elif not error:
            yield Finding(f"{name} is being dialled", "run `zenmesh doctor` again in a moment")
        else:
            code = field_code(relay, "error", "relay")
            advice = _ADVICE.get(code, "check that `zenmesh relay` runs there, and that its port is open")
            yield Finding(f"{name}: {error}", advice, failed)


def reach_finding(status: Row, answers: Sequence[Row]) -> Finding:
    """Return the finding of the dial-back test. `answers` are those of the operation `reach`."""
    names = {peer["peer_id"]: peer["swarm"] for peer in status["peers"]}
    names |= {relay["peer_id"]: f"the relay {relay['name']}" for relay in status.get("relays", [])}
    relays = [relay["address"] for relay in status.get("relays", []) if relay["connected"]]
    if not answers:
        return _unasked(status)
    answer = max(answers, key=lambda one: (_is_outside(one), bool(one["reached"])))
    who, host = names.get(answer["peer_id"]) or answer["peer_id"], answer["seen_at"]
    if not answer["reached"]:
        ports = " or ".join(map(str, answer["ports"]))
        found = f"{who} sees this node at {host}, and cannot connect to port {ports} there"
        if widest([], relays) not in (Reach.MACHINE, Reach.PRIVATE):
            return Finding(f"{found}; teammates reach it through the relay")
        advice = f"it is enough if another member can be dialled. Otherwise {REMEDIES}"
        return Finding(found, advice)
    port = answer["reached"][0]
    found = f"{who} dialled back, and reached this node at {host}, port {port}"
    if not _is_outside(answer):
        return Finding(f"{found}. That shows only that this network or VPN can")
    address = f"{_multiaddr(host)}/tcp/{port}"
    if any(own.startswith((f"{address}/", "/dns")) for own in status["addresses"]):
        return Finding(found)
    advice = f'write announce = ["{address}"] into config.toml, and restart the node'
    return Finding(f"{found}, but its tickets do not name that address", advice)


def _unasked(status: Row) -> Finding:
    found = "not checked, because no member or relay dialled back"
    if widest(status["addresses"]) in (Reach.MACHINE, Reach.PRIVATE):
        advice = f"for teammates elsewhere, {REMEDIES}"
        return Finding(f"{found}; this node has only private addresses", advice)
    advice = "run `zenmesh doctor` again when a member or a relay is connected"
    return Finding(f"{found}; this node has a public address, which a firewall may block", advice)


def _multiaddr(host: str) -> str:
    return f"/ip{ip_address(host).version}/{host}"


def _is_outside(answer: Row) -> bool:
    return reach_of(_multiaddr(answer["seen_at"])) not in (Reach.MACHINE, Reach.PRIVATE)
