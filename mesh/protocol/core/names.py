"""Resolves a user-supplied name or ID to a swarm.

A new member may reuse the name of a departed swarm, but must not inherit anything that was meant for that swarm. So a
name resolves only if exactly one swarm has ever used it. A string in the form of an ID is never treated as a name,
because a swarm could otherwise impersonate another by using its ID as a name.

A name also counts as used if it was used in a federation that this node previously belonged to.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Collection

from consensus.chain import Chain
from consensus.membership import MemberState
from mesh.protocol.commands import Failure
from mesh.protocol.core.fleet_borrower import FLEET_NAME, FLEET_SWARM
from wire.ids import SwarmId

NOBODY = SwarmId(bytes(16))  # no swarm has this ID, so a restriction to it matches nobody

_ID = re.compile(r"[0-9a-fA-F]{32}")
_GONE = {MemberState.EXPELLED: "was expelled", MemberState.LEFT: "has left", None: "has not joined this federation"}


def swarm_named(chain: Chain, text: str) -> SwarmId:
    """Resolve a name or ID to a swarm, even one that has left. Return NOBODY if it is unknown or ambiguous."""
    if text == FLEET_NAME:
        return FLEET_SWARM
    if _ID.fullmatch(text):
        return SwarmId(bytes.fromhex(text))
    bearers = _bearers(chain, text)
    return bearers[0] if len(bearers) == 1 else NOBODY


def unique_name(chain: Chain, swarm: SwarmId) -> str:
    """Return the swarm's name if it is unambiguous, otherwise its ID."""
    if swarm == FLEET_SWARM:
        return FLEET_NAME
    known = chain.state.membership.everyone.get(swarm)
    name = chain.earlier_names.get(swarm) if known is None else known.name
    return name if name is not None and swarm_named(chain, name) == swarm else swarm.hex()


def ambiguity(chain: Chain, text: str) -> Failure | None:
    """Return a failure listing the swarm IDs if several swarms have used this name."""
    if _ID.fullmatch(text) or len(bearers := _bearers(chain, text)) < 2:
        return None
    ids = ", ".join(f"{one.hex()} ({_standing(chain, one)})" for one in bearers)
    return Failure.usage(
        f"the name {text!r} is ambiguous because {len(bearers)} swarms have used it. Specify an ID instead: {ids}"
    )


def no_member(chain: Chain, text: str) -> Failure | None:
    """Return a failure unless the name or ID resolves to a current member."""
    swarm = swarm_named(chain, text)
    if chain.member(swarm) is not None:
        return None
    names = sorted(one.name for one in chain.members())
    is_known = swarm in chain.state.membership.everyone or swarm in chain.earlier_names
    why = f": that swarm {_standing(chain, swarm)}" if is_known else ""
    message = f"no federation member is named {text!r}{why}; current members: {', '.join(names)}"
    return ambiguity(chain, text) or Failure.usage(message)


def near_miss(text: str, names: Collection[str]) -> str:
    """Return a clause that suggests similar names, such as "; did you mean eli-vm?". Empty if there are none."""
    similar = [name for name in sorted(names) if name.startswith(text) or text.startswith(name)]
    similar = similar[:3] or difflib.get_close_matches(text, names)
    return f"; did you mean {' or '.join(similar)}?" if similar else ""


def _bearers(chain: Chain, name: str) -> list[SwarmId]:
    earlier = (swarm for swarm, had in chain.earlier_names.items() if had == name)
    return sorted({*earlier, *(member.swarm for member in chain.state.membership.ever_called(name))})


def _standing(chain: Chain, swarm: SwarmId) -> str:
    return _GONE.get(chain.member_state(swarm), "is a member")
