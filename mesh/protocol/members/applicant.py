"""The state of a join: the applicant, the peers that it asks, and its progress for `status` and `peers`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Literal

from consensus.chain import Chain
from consensus.membership import Member
from mesh.protocol.lifecycle import Lifecycle
from mesh.protocol.members.intent import P2P
from mesh.protocol.members.taken_names import for_home
from mesh.protocol.peers.addresses import KnownAddresses
from mesh.protocol.peers.reach import REMEDIES, Reach, widest
from mesh.protocol.peers.relay_io import RelayState, by_relay
from mesh.protocol.peers.relaying import NOT_NEAR, relayed_address
from wire.ids import FederationId, PeerId, SwarmId
from wire.time import SECOND, Instant
from zenmesh import results
from zenmesh.common.coded_rows import warning_fields


@dataclass(slots=True, kw_only=True)
class Applicant:
    """The node that wants to join a federation.

    `certify` returns a root-signed certificate that is valid at the given time, or raises an error. If the chain
    already lists the swarm with another queen, the certificate is for the next term. A backup does not use `certify`:
    it waits until the queen's certificate lists it as a backup.
    """

    swarm: SwarmId
    name: str
    project: str
    peer: PeerId
    certify: Callable[[FederationId, int, Member | None], bytes]
    backup: bool = False
    home_option: str = ""  # the option that suggested commands need in order to use this home

    def belongs(self, chain: Chain) -> bool:
        """Whether the chain lists this node's swarm as a member.

        For a backup, the chain must list this node itself.
        """
        if not self.backup:
            return chain.member(self.swarm) is not None
        named = chain.state.membership.by_backup(self.peer) or chain.member_by_peer(self.peer)
        return named is not None and named.swarm == self.swarm


@dataclass(slots=True)
class Target:
    """A peer that may admit this node."""

    places: KnownAddresses
    named: bool = False  # specified by the ticket or the user
    dialled: tuple[str, ...] = ()  # addresses in the current attempt
    linked: bool = False
    dialing: bool = False
    next_try: Instant = 0
    failures: int = 0  # dials that failed since it was last linked
    error: str = ""
    chain: Chain | None = None  # the chain that it sent after accepting us
    chain_due: Instant = 0  # until this time, the last CHAIN_REQUEST on this link may still be answered
    plain: bool = False  # fetch block by block, because its state sync was invalid
    tried: dict[str, str] = field(default_factory=dict)  # why each address failed, since it was last linked

    @property
    def addresses(self) -> list[str]:
        return self.places.addresses

    @property
    def idle(self) -> bool:
        """Whether this peer is neither connected nor being dialled."""
        return not (self.linked or self.dialing)


@dataclass(slots=True)
class Progress:
    """The progress of a join, for display."""

    state: results.JoinState | Literal["none"] = "none"
    reason: str = "no federation yet: create one (`zenmesh federation create`) or join one (`zenmesh join`)"
    counters: Counter[str] = field(default_factory=Counter)
    code: str = ""  # the pairing code that a member's operator must confirm

    def row(self, reason: str) -> results.Joining:
        assert self.state != "none", "join status was requested before the join started"
        return {"state": self.state, "reason": reason}


def status(
    applicant: Applicant,
    progress: Progress,
    targets: dict[PeerId, Target],
    *,
    wants_in: bool,
    federation: FederationId | None,
    addresses: tuple[str, ...],
    uptime: Instant,
    relays: tuple[RelayState, ...] = (),
) -> dict[str, object]:
    """Build the `status` result for a node that has not joined a federation yet.

    The result has the same fields as a member's status.
    """
    reason = for_home(progress.reason, applicant.home_option) or "requesting to join"
    if progress.state != "rejected" and not progress.code:
        reason = unreached(targets, relays) or reason
    state = Lifecycle.INIT
    if wants_in and progress.state != "rejected":
        state = Lifecycle.CONNECTING if targets else Lifecycle.DISCOVERING
    pending = progress.row(reason) if wants_in else None
    if pending and progress.code:
        pending["code"] = progress.code
    return {
        "swarm": applicant.name,
        "swarm_id": applicant.swarm.hex(),
        "project": applicant.project,
        "peer_id": applicant.peer,
        "addresses": [f"{address}{P2P}{applicant.peer}" for address in addresses],
        "lifecycle": state.value,
        "lifecycle_reason": reason,
        "waiting_for": [] if progress.state == "rejected" else _named(targets),
        "federation_id": federation.hex() if federation else None,
        "federation_name": None,
        "role": "applicant",
        "term": 0,
        "read_only": "not a member of any federation yet",
        "members": [],
        "peers": peers(targets),
        "relays": [one.row() for one in by_relay(relays)],
        "state_root": None,
        "version_vector": {},
        "epoch": 0,
        "height": 0,
        "quorum": None,
        "pending_join": pending,
        "pending_joins": [],
        "pairings": [],
        "without_vote": [],
        "sync": {"received": 0, "expected": 0},
        "uptime_s": uptime // SECOND,
        "counters": dict(sorted(progress.counters.items())),
        **warning_fields([]),
    }


def _named(targets: dict[PeerId, Target]) -> list[str]:
    return [f"{address}{P2P}{peer}" for peer, one in targets.items() if one.named for address in one.addresses]


def unreached(targets: dict[PeerId, Target], relays: tuple[RelayState, ...], *, keeps_trying: bool = True) -> str:
    """Return a message that lists the failed addresses and suggests a fix, or "" until every address has failed."""
    named = [target for target in targets.values() if target.named]
    untried = any(address not in target.tried for target in named for address in target.addresses)
    if not named or untried or any(target.linked for target in targets.values()):
        return ""
    tried = {address: target.tried[address] for target in named for address in target.addresses}
    addresses = list(tried)
    for state in by_relay(relays):
        causes = [target.tried.get(relayed_address(state.relay.peer), "") for target in named]
        cause = state.error or next(filter(None, causes), "")
        if not cause:
            return ""
        if cause == NOT_NEAR:
            cause = "the member is not connected to this relay"
        tried[f"the relay {state.relay.name}"] = cause
    advice = "Is the member's node running? Run `zenmesh doctor` on it to check whether it is reachable"
    if not relays and widest(addresses) is Reach.MACHINE:
        advice = "These addresses only work on the member's own machine. Is its node running on this machine?"
    elif not relays and widest(addresses) is Reach.PRIVATE:
        private = "These addresses only work inside the member's own network or VPN"
        advice = f"Is the member's node running? {private}. From elsewhere, {REMEDIES}"
    attempts = "; ".join(f"{place} ({cause})" for place, cause in tried.items())
    outlook = "; the node will keep trying" if keeps_trying else ""
    return f"no member is reachable{outlook}. Tried: {attempts}. {advice}"


def peers(targets: dict[PeerId, Target]) -> list[results.Peer]:
    return [
        {
            "peer_id": peer,
            "swarm": None,
            "state": "connected" if target.linked else "dialing" if target.dialing else "waiting",
            "address": target.addresses[0] if target.addresses else None,
            "inbound": False,
            "carried_by": None,
            "rtt_ms": None,
            "clock_offset_ms": None,
            "since_s": None,
            "score": 0.0,
            "error": target.error or None,
        }
        for peer, target in targets.items()
    ]
