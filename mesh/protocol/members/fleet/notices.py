"""Notices about a fleet.

The runtime sends `SecretChanged` and `HostsTried`, even to a node that has no federation.
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Struct

from consensus.secret import Secret
from mesh.protocol.members.fleet.messages import FleetAnswer
from wire.ids import PeerId, SwarmId


class SecretChanged(Struct, frozen=True):
    """The secret file was changed or removed."""

    secret: Secret | None


class HostsTried(Struct, frozen=True):
    """Reports an attempt to contact the bootstrap hosts.

    `silent` maps each host at which no node was found to the reason.
    """

    silent: Mapping[str, str]


class MemberAnswered(Struct, frozen=True):
    """A member of this federation has sent FLEET_ANSWER. The proof of the secret has not been checked."""

    peer: PeerId
    said: FleetAnswer


class Follow(Struct, frozen=True):
    """Instructs the runtime to abandon the current federation and join `federation`."""

    federation: bytes
    address: str  # of one of its members, with the peer ID


class WouldVote(Struct, frozen=True):
    """Reports that a member is willing to vote: it knows the fleet secret, and was started with `--expect`."""

    swarm: SwarmId


class StandbyOffered(Struct, frozen=True):
    """Reports that a member has caught up and offers to become a voter.

    The member knows the fleet secret, and was started with `--expect` and `--autopilot`.
    """

    swarm: SwarmId


class WorkerReturned(Struct, frozen=True):
    """Reports that an expired worker is running again, and has proven that it knows the fleet secret."""

    swarm: SwarmId
