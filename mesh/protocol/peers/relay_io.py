"""The orders and notices that a node exchanges with the runtime about connections to relays."""

from __future__ import annotations

import msgspec

from mesh.protocol.peers.relay_address import RelayAddress
from mesh.protocol.peers.relay_credentials import Credentials
from zenmesh import results
from zenmesh.codes import Code
from zenmesh.common.old_sentences import frozen, recognise

# A relay's reply has no error code, only text, so these strings must never change.
REFUSED = str(frozen("relay", Code.RELAY_TOKEN_REFUSED))
FULL = str(frozen("relay", Code.RELAY_FULL))
GONE = str(frozen("relay", Code.RELAY_MEMBER_GONE))
NO_MEMBER = str(frozen("relay", Code.RELAY_MEMBERS_ONLY))
IN_USE = str(frozen("relay", Code.RELAY_IN_USE))
OTHER_PEER = str(frozen("relay", Code.OTHER_PEER))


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

    @property
    def code(self) -> str:
        """The error code if the relay refused this node, otherwise "".

        After a refusal the node retries only rarely, because a relay limits the number of failed attempts from each
        address.
        """
        return recognise("relay", self.error)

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
