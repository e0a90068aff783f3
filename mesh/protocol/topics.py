"""Gossip topics. Each federation uses a single topic, because every topic requires its own gossip mesh."""

from __future__ import annotations

from wire.ids import FederationId


def state_topic(federation: FederationId) -> str:
    """Return the topic for the batches, fork proofs, heartbeats and announcements of one federation."""
    return f"zenmesh/1/{federation.hex()}/state"
