"""Lets simulated nodes claim another release in their HELLO."""

import pytest

from mesh.protocol.discovery import handshake


def claim_releases(monkeypatch: pytest.MonkeyPatch) -> dict[str, str]:
    """Return a table from swarm names to the `software` that their nodes send from now on."""
    claimed: dict[str, str] = {}
    greet, current = handshake.Handshake.greet, handshake.SOFTWARE

    def greet_as_claimed(self, link, now, out):
        with monkeypatch.context() as patch:
            patch.setattr(handshake, "SOFTWARE", claimed.get(self._context.me.name, current))
            greet(self, link, now, out)

    monkeypatch.setattr(handshake.Handshake, "greet", greet_as_claimed)
    return claimed
