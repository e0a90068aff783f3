"""The identity under which a fleet borrows agents for its shared tasks.

Lenders record the fleet's leases, runs and usage under this identity, so their records stay valid when the fleet's
leader changes. No member can claim it: the name is not a valid swarm name, and no key has the peer ID or swarm ID.
"""

from __future__ import annotations

from wire.ids import PeerId, SwarmId

FLEET_NAME = "@fleet"
FLEET_PEER = PeerId("fleet")
FLEET_SWARM = SwarmId(bytes.fromhex("f1ee7" + "0" * 27))
