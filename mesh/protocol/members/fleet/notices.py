"""The notices about a fleet. The runtime sends the first two, also to a node without a federation."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Struct

from consensus.secret import Secret
from wire.ids import SwarmId


class SecretChanged(Struct, frozen=True):
    """The secret file has another secret now, or none."""

    secret: Secret | None


class HostsTried(Struct, frozen=True):
    """The seed hosts were tried. `silent` has the cause for each at which no peer was found."""

    silent: Mapping[str, str]


class WouldVote(Struct, frozen=True):
    """A member has proven the secret, and its line says how many vote."""

    swarm: SwarmId
