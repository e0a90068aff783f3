"""Dots: the unique IDs of changes.

An *actor* is a writer with its own counter. It numbers its changes 1, 2, 3, …, so (actor, counter) permanently
identifies one change in the whole federation. Two writers must never share an actor, and a writer that lost its state
must use a new actor. For this reason an actor can be a swarm in one term, but not a swarm across terms.

`crdt.ops.Dot` identifies an op within one swarm's logs, where the actor is implied. `ActorDot` includes the actor.
"""

from __future__ import annotations

from typing import Annotated, NamedTuple, NewType

from msgspec import Meta

MAX_ACTOR = 64  # bytes
MAX_COUNTER = (1 << 63) - 1

Actor = NewType("Actor", bytes)

ActorId = Annotated[Actor, Meta(min_length=1, max_length=MAX_ACTOR)]
Counter = Annotated[int, Meta(ge=1, le=MAX_COUNTER)]


class ActorDot(NamedTuple):
    """The ID of `actor`'s change number `counter`. Dots sort by actor, then counter."""

    actor: ActorId
    counter: Counter
