"""The notices about a fleet. The runtime sends the first two, also to a node without a federation."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Struct

from consensus.secret import Secret
from wire.ids import SwarmId


class SecretChanged(Struct, frozen=True):
    """The secret file was changed or removed."""

    secret: Secret | None


class HostsTried(Struct, frozen=True):
    """The seed hosts were tried. `silent` maps each host where no peer was found to the cause."""

    silent: Mapping[str, str]


class WouldVote(Struct, frozen=True):
    """A member has proven the secret and was started with `--expect`, so it is willing to vote."""

    swarm: SwarmId
