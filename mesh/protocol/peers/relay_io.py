"""The orders and notices that a node exchanges with the runtime about connections to relays."""

from __future__ import annotations

import msgspec

from mesh.protocol.peers.relay_address import RelayAddress
from mesh.protocol.peers.relay_credentials import Credentials
from zenmesh import results

REFUSED = "it does not accept the token"
FULL = "it serves as many nodes as it may"
GONE = "this node's swarm is no longer a member"
NO_MEMBER = "it admits only the members of its federation, and nodes with a valid ticket"
IN_USE = "another node is connected with the same ticket or for the same swarm"
OTHER_PEER = "another peer answers there"
# These are retried rarely, because a relay allows an IP address only a few failures.
FINAL = (REFUSED, FULL, GONE, NO_MEMBER, IN_USE, OTHER_PEER)


class UseRelays(msgspec.Struct, frozen=True, kw_only=True):
    """Stay connected to exactly these relays. Several addresses of one relay are tried in their order."""

    relays: tuple[RelayAddress, ...]
    credentials: Credentials = Credentials()


class RelaysConfigured(msgspec.Struct, frozen=True, kw_only=True):
    """The operator has changed `relays` in config.toml."""

    texts: tuple[str, ...]


class RelayState(msgspec.Struct, frozen=True):
    """The outcome of the last attempt at one address. Before the first one, `error` is empty."""

    relay: RelayAddress
    connected: bool = False
    error: str = ""
    checks_members: bool = False  # the relay follows this federation, and is not behind this node

    def row(self) -> results.RelayStatus:
        """Return its row in `status`, without the token."""
        return {
            "name": self.relay.name,
            "address": self.relay.address,
            "peer_id": self.relay.peer,
            "connected": self.connected,
            "error": self.error or None,
            "checks_members": self.checks_members,
        }


class RelaysChanged(msgspec.Struct, frozen=True, kw_only=True):
    """The state of every address of the last `UseRelays`."""

    states: tuple[RelayState, ...]


def by_relay(states: tuple[RelayState, ...]) -> list[RelayState]:
    """Return one state for each relay: that of its working address, or else of its first address."""
    best = {state.relay.peer: state for state in states if state.connected}
    for state in states:
        best.setdefault(state.relay.peer, state)
    return list(best.values())
