"""The orders and notices that a node exchanges with the runtime about connections to relays."""

from __future__ import annotations

import msgspec

from mesh.protocol.peers.relay_address import RelayAddress
from mesh.protocol.peers.relay_credentials import Credentials
from mesh.protocol.peers.relaying import NOT_NEAR
from mesh.protocol.releases import is_too_old_text
from zenmesh import results
from zenmesh.codes import Code

# A relay's reply has no error code, only text, so these strings must never change.
REFUSED = "it does not accept the token"
FULL = "it serves as many nodes as it may"
GONE = "this node's swarm is no longer a member"
NO_MEMBER = "it admits only the members of its federation, and nodes with a valid ticket"
IN_USE = "another node is connected with the same ticket or for the same swarm"
OTHER_PEER = "another peer answers there"
_CODES = {
    REFUSED: Code.RELAY_TOKEN_REFUSED,
    FULL: Code.RELAY_FULL,
    GONE: Code.RELAY_MEMBER_GONE,
    NO_MEMBER: Code.RELAY_MEMBERS_ONLY,
    IN_USE: Code.RELAY_IN_USE,
    NOT_NEAR: Code.RELAY_NOT_LINKED,
    OTHER_PEER: Code.OTHER_PEER,
}


class UseRelays(msgspec.Struct, frozen=True, kw_only=True):
    """Stay connected to exactly these relays. If a relay has several addresses, they are tried in order."""

    relays: tuple[RelayAddress, ...]
    credentials: Credentials = Credentials()


class RelaysConfigured(msgspec.Struct, frozen=True, kw_only=True):
    """The operator has changed `relays` in config.toml."""

    texts: tuple[str, ...]


class RelayState(msgspec.Struct, frozen=True):
    """The outcome of the last connection attempt to one relay address. `error` is empty before the first attempt."""

    relay: RelayAddress
    connected: bool = False
    error: str = ""
    checks_members: bool = False  # the relay follows this federation, and is not behind this node
    runs_previous_release: bool = False

    @property
    def code(self) -> str:
        """The error code if the relay refused this node, otherwise "".

        After a refusal the node retries only rarely, because a relay limits the number of failed attempts from each
        address.
        """
        if is_too_old_text(self.error):
            return Code.PEER_TOO_OLD.value
        return _CODES[self.error].value if self.error in _CODES else ""

    def row(self) -> results.RelayStatus:
        """Return this relay's row for `status`, without the token."""
        return {
            "name": self.relay.name,
            "address": self.relay.address,
            "peer_id": self.relay.peer,
            "connected": self.connected,
            "error": self.error or None,
            "error_code": self.code or None,
            "checks_members": self.checks_members,
        }


class RelaysChanged(msgspec.Struct, frozen=True, kw_only=True):
    """Reports the state of every relay address in the last `UseRelays` order."""

    states: tuple[RelayState, ...]


def by_relay(states: tuple[RelayState, ...]) -> list[RelayState]:
    """Return one state per relay.

    For a relay with several addresses, the state of the connected address is used. If no address is connected, the
    state of the first address is used.
    """
    best = {state.relay.peer: state for state in states if state.connected}
    for state in states:
        best.setdefault(state.relay.peer, state)
    return list(best.values())
