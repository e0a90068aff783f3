"""The address of a relay, with its access token.

    /dns4/relay.example.org/tcp/4151/p2p/12D3KooW…/token/SECRET

The token is sent only after the relay has authenticated with the peer ID in the address. Tickets contain a guest
token instead of the real token. The relay can verify a guest token, which expires together with its ticket.
"""

from __future__ import annotations

import hmac
import re
from dataclasses import dataclass, field, replace

from wire.ids import PeerId, node_key_of

MAX_RELAYS = 8  # maximum number of relays that a node uses
TOKEN = re.compile(r"[A-Za-z0-9]{20,64}")
_GUEST = re.compile(r"(?P<ends_s>[0-9]{1,12})-[0-9a-f]{32}")
_ADDRESS = re.compile(
    r"(?P<address>/(?:ip4|ip6|dns|dns4|dns6)/[A-Za-z0-9_.:-]{1,110}/tcp/(?P<port>[1-9][0-9]{0,4}))"
    rf"/p2p/(?P<peer>[A-Za-z0-9]{{52}})/token/(?P<token>{TOKEN.pattern}|{_GUEST.pattern})"
)
_RULE = "copy the whole line printed by `zenmesh relay`: /ip4/HOST/tcp/PORT/p2p/PEER_ID/token/TOKEN"


@dataclass(frozen=True, slots=True)
class RelayAddress:
    """One address of a relay. `address` is a multiaddr without /p2p/. `token` and `text` are secret."""

    address: str
    peer: PeerId
    token: str = field(repr=False)

    @property
    def text(self) -> str:
        """The full address with its token, in the format that `parse_relay` accepts."""
        return f"{self.address}/p2p/{self.peer}/token/{self.token}"

    @property
    def name(self) -> str:
        """The relay's HOST:PORT, for display."""
        _, family, host, _, port = self.address.split("/")
        return f"[{host}]:{port}" if family == "ip6" else f"{host}:{port}"

    @property
    def guest(self) -> bool:
        """Whether the token is a guest token, which comes from a ticket and expires."""
        return _GUEST.fullmatch(self.token) is not None

    def for_guest(self, ends_s: int) -> RelayAddress:
        """Return this address with a guest token that expires at `ends_s`, in seconds since 1970."""
        return self if self.guest else replace(self, token=_guest_token(self.token, ends_s))


def parse_relay(text: str) -> RelayAddress:
    """Parse a relay address. Raises ValueError, whose message never contains the token."""
    found = _ADDRESS.fullmatch(text.strip())
    if found is None or int(found["port"]) > 0xFFFF or node_key_of(PeerId(found["peer"])) is None:
        raise ValueError(_RULE)
    return RelayAddress(found["address"], PeerId(found["peer"]), found["token"])


def parse_relays(texts: tuple[str, ...]) -> list[RelayAddress]:
    """Parse relay addresses, skipping any that this version cannot parse."""
    found = []
    for text in texts:
        try:
            found.append(parse_relay(text))
        except ValueError:
            continue
    return found


def admits(token: str, shown: str, now_s: float) -> bool:
    """Whether the presented token `shown` is the relay's `token`, or an unexpired guest token derived from it."""
    if guest := _GUEST.fullmatch(shown):
        ends_s = int(guest["ends_s"])
        return now_s < ends_s and hmac.compare_digest(shown, _guest_token(token, ends_s))
    return hmac.compare_digest(shown.encode(), token.encode())


def _guest_token(token: str, ends_s: int) -> str:
    proof = hmac.digest(token.encode(), b"zenmesh relay guest %d" % ends_s, "sha256")
    return f"{ends_s}-{proof[:16].hex()}"
