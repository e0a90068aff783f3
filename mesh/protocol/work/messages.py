"""Bodies of the messages by which members lend agents to each other and work on each other's tasks.

    borrower                                   lender
      │ ◄──────────────────────── AGENT_OFFERS │  which agents are free, at what cost; when that changes
      │ LEASE_REQUEST ───────────────────────► │
      │ ◄──────── LEASE_GRANT or LEASE_REFUSAL │
      │ TASK ────────────────────────────────► │  on a lease; again after each new link, until there is an answer
      │ ◄─ TASK_PROGRESS, EFFECT, TASK_RESULT  │  the result is kept until TASK_ACK
      │ TASK_ACK ────────────────────────────► │
      │ LEASE_RENEW, LEASE_RELEASE ──────────► │
      │ ◄────────────────────────  LEASE_STATE │

A party is a node, not a swarm: a backup queen does not inherit tasks and leases. JSON values travel as their text.
"""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from mesh.protocol.messages import Bytes16, Bytes32, Name, Natural

MAX_VALUE = 1024 * 1024  # bytes of a task's input, and of its result
MAX_LOG = 32 * 1024  # characters of an agent's log that come with its result
MAX_LEASES = 1000  # agents in one request

Seconds = Annotated[int, Meta(ge=1, le=366 * 24 * 3600)]
Value = Annotated[bytes, Meta(max_length=MAX_VALUE)]
Sentence = Annotated[str, Meta(max_length=512)]
Run = Annotated[str, Meta(min_length=1, max_length=64)]
EffectKey = Annotated[str, Meta(min_length=1, max_length=256)]


class Offer(Struct, frozen=True, array_like=True):
    """The agents of one pool: how many there are, how many are free, and their terms."""

    type: Name
    total: Natural
    free: Natural
    cost_milli: Natural  # thousandths of a resource unit for an hour
    max_duration_s: Natural
    tags: Annotated[tuple[Name, ...], Meta(max_length=16)] = ()


class AgentOffers(Struct, frozen=True, array_like=True):
    """What the sender lends to the receiver. Replaces what it said before."""

    offers: Annotated[tuple[Offer, ...], Meta(max_length=64)]


class LeaseRequest(Struct, frozen=True, array_like=True):
    """Lend me up to `count` agents of a type. The answer repeats `correlation`; the same request has one answer."""

    correlation: Bytes16
    type: Name
    count: Annotated[int, Meta(ge=1, le=MAX_LEASES)]
    duration_s: Seconds
    budget_milli: Natural | None = None  # what an agent may cost at most
    decision: Bytes16 | None = None  # the proposal by which the queens gave them to the sender


class Lease(Struct, frozen=True, array_like=True):
    """One agent for one borrower. The fence is (epoch, counter): a lower one than the last seen is refused."""

    id: Bytes16
    agent: Name
    epoch: Natural
    counter: Natural
    cost_milli: Natural
    duration_s: Seconds


class LeaseGrant(Struct, frozen=True, array_like=True):
    """Here they are, maybe fewer than asked for, maybe for a shorter time: each lease names its terms. A borrower
    that does not want them releases them, which takes the place of a negotiation."""

    correlation: Bytes16
    leases: Annotated[tuple[Lease, ...], Meta(min_length=1, max_length=MAX_LEASES)]


class LeaseRefusal(Struct, frozen=True, array_like=True):
    """No. `busy`: AGENT_OFFERS follows as soon as an agent is free."""

    correlation: Bytes16
    busy: bool
    reason: Sentence


class LeaseRenew(Struct, frozen=True, array_like=True):
    """I still need it. `run`: what I believe it works on; a lender that knows nothing of it says so."""

    lease: Bytes16
    run: Annotated[str, Meta(max_length=64)] = ""


class LeaseState(Struct, frozen=True, array_like=True):
    """A lease lives (the answer to LEASE_RENEW), or it has ended."""

    lease: Bytes16
    alive: bool
    reason: Sentence = ""
    moved_to: Annotated[str, Meta(max_length=128)] = ""  # the peer that has the agent now, with its run


class LeaseRelease(Struct, frozen=True, array_like=True):
    """I need it no more."""

    lease: Bytes16


class TaskOrder(Struct, frozen=True, array_like=True):
    """TASK: work on this. `run` names this attempt, `key` is the same for all attempts."""

    lease: Bytes16
    run: Run
    task: Run
    key: Annotated[str, Meta(min_length=1, max_length=128)]
    input: Value
    duration_s: Seconds
    files: Bytes32 | None = None  # root of the directory that goes with it
    want_files: bool = False


class TaskProgress(Struct, frozen=True, array_like=True):
    """How far a run is."""

    run: Run
    permille: Annotated[int, Meta(ge=0, le=1000)]
    note: Sentence = ""


class TaskResult(Struct, frozen=True, array_like=True):
    """A run has ended. `lost`: the agent did not answer to the end; another attempt may."""

    run: Run
    value: Value | None
    error: Annotated[str, Meta(max_length=8192)] = ""
    lost: bool = False
    files: Bytes32 | None = None
    log: Annotated[str, Meta(max_length=MAX_LOG)] = ""
    others_wait: bool = False  # for this agent: a lease that was made for one task ends with it


class TaskAck(Struct, frozen=True, array_like=True):
    """The result is durable here, or nobody needs it: forget it."""

    run: Run


class TaskCancel(Struct, frozen=True, array_like=True):
    """Stop this run. Its result, if one comes, is acknowledged all the same."""

    run: Run


class EffectRequest(Struct, frozen=True, array_like=True):
    """EFFECT: may this run do `key`, which must happen once? With `done`: it has. `number` tells a question that is
    repeated from one that is asked again."""

    run: Run
    key: EffectKey
    number: Natural
    done: bool = False


class EffectAnswer(Struct, frozen=True, array_like=True):
    """Yes, durably; or no, and what came of it `before`: done or unknown."""

    run: Run
    key: EffectKey
    number: Natural
    granted: bool
    before: Annotated[str, Meta(max_length=16)] = ""
