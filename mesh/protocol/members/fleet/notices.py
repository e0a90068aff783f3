"""The notices about a fleet that the runtime hands to a node, with or without a federation."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Struct

from consensus.secret import Secret


class SecretChanged(Struct, frozen=True):
    """The secret file has another secret now, or none."""

    secret: Secret | None


class HostsTried(Struct, frozen=True):
    """The seed hosts were tried. `silent` has the cause for each at which no peer was found."""

    silent: Mapping[str, str]
