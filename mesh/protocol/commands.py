"""The commands that a local user sends to a running node, and their outcomes.

Operations arrive through the control API, which the CLI also uses. Each has exactly one outcome. A `Success` contains
a JSON object that matches the published schema. A `Failure` contains an error message, and a kind that determines the
CLI's exit code.

The docstrings of an operation and its fields are published in the API reference and the JSON schemas.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Annotated, Any, TypeVar, cast, dataclass_transform

from msgspec import Meta

from wire.errors import FailureKind as FailureKind

GRACE_S = 60.0  # a request that waits for a decision may exceed its deadline by this long
MAX_EXPIRY_S = 366 * 24 * 3600
MAX_DEADLINE_S = 7 * 24 * 3600
DEADLINE_FOR_PEOPLE_S = 6 * 24 * 3600  # leaves a margin below the limit for voters with slower clocks
MAX_BLOCK_DIGITS = 2 * 65 * 1024  # the largest transaction and a header, in hex


def rule(message: str, **constraints: Any) -> Meta:
    """Return msgspec constraints for a field, with the error message for a client that violates them.

    The message may contain the placeholders {name}, {value}, {json} (the value as JSON) and {length}.
    """
    return Meta(extra={"message": message}, **constraints)


def one_of(*words: str) -> Meta:
    return rule(f"{{name}} must be one of {', '.join(words)}, got {{value!r}}", pattern=rf"^({'|'.join(words)})\Z")


def at_most(characters: int) -> Meta:
    return rule(f"{{name}} exceeds the limit of {characters} characters: got {{length}}", max_length=characters)


def seconds(most: int, remark: str = "") -> Meta:
    """Return a field constraint that accepts a duration from 1 to `most` seconds."""
    return rule(f"{{name}} must be between 1 and {most}{remark}, got {{value}}", ge=1, le=most)


_PEER = rule("peer must be a multiaddr such as /ip4/192.0.2.1/tcp/4001/p2p/12D3…", pattern=r"^/.*/p2p/[A-Za-z0-9]+\Z")
_FEDERATION = rule(
    "federation must be a federation ID: 64 hexadecimal digits, as shown by `status`", pattern=r"^[0-9a-f]{64}\Z"
)
_PROPOSAL = rule(
    "proposal must be a proposal ID or a prefix of one: 1 to 32 hexadecimal digits", pattern=r"^[0-9a-f]{1,32}\Z"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Success:
    """The outcome of an operation that succeeded. `result` can be encoded as JSON."""

    result: Mapping[str, object] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class Failure:
    """The outcome of an operation that failed. `message` says what happened, why, and what to do.

    If `message` is a `zenmesh.codes.Coded`, the client gets its code too.
    """

    kind: FailureKind
    message: str
    retry_after_s: float | None = None
    faults: Mapping[str, str] | None = None  # why each named part of the request was refused, such as a plan's steps

    @staticmethod
    def rejected(message: str) -> Failure:
        """Return the failure of a valid request that the node's or the federation's state does not allow."""
        return Failure(kind=FailureKind.REJECTED, message=message)

    @staticmethod
    def usage(message: str) -> Failure:
        """Return the failure of a request that is itself invalid."""
        return Failure(kind=FailureKind.USAGE, message=message)


Outcome = Success | Failure


def not_now(what: str, reason: str, kind: FailureKind = FailureKind.REJECTED) -> Failure:
    """Return a failure that the client can retry. `what` describes the action that failed."""
    return Failure(kind=kind, message=f"{what}: {reason}", retry_after_s=1.0)


class ServiceOperation:
    """The base class of operations that a service handles.

    To expose an operation in the API, decorate its class with `@operation`.
    """

    __slots__ = ()

    def reports_features(self) -> bool:
        """Return True if the result also lists the node's features, which saves the client a status call."""
        return False

    def patience_s(self) -> float:
        """Return how many seconds this operation may take in addition to the usual request timeout."""
        return float(getattr(self, "wait_s", 0))


Operation = ServiceOperation
ServiceOperationT = TypeVar("ServiceOperationT", bound=type[ServiceOperation])

SERVICE_OPERATIONS: dict[str, type[ServiceOperation]] = {}


@dataclass_transform(frozen_default=True, kw_only_default=True)
def operation(path: str) -> Callable[[ServiceOperationT], ServiceOperationT]:
    """Return a class decorator that makes an operation a frozen dataclass, and serves it at `/v1/<path>`."""

    def register(kind: ServiceOperationT) -> ServiceOperationT:
        assert path not in SERVICE_OPERATIONS, f"two operations are registered with the path {path}"
        SERVICE_OPERATIONS[path] = dataclass(frozen=True, slots=True, kw_only=True)(kind)
        return cast(ServiceOperationT, SERVICE_OPERATIONS[path])

    return register


@operation("status")
class GetStatus(ServiceOperation):
    """Return the node's full status."""


@operation("peers")
class GetPeers(ServiceOperation):
    """List the node's connections, pending connection attempts, and failed attempts with their causes."""


@operation("memory/put")
class MemoryPut(ServiceOperation):
    """Write a JSON value to this swarm's namespace."""

    key: str
    """The key to write."""
    value: bytes
    """The value to store. It replaces any existing value."""
    replicated: bool = False
    """Wait until enough other members have stored the write, not only until it is on this node's disk."""


@operation("memory/get")
class MemoryGet(ServiceOperation):
    """Read a key from every swarm's namespace, or from one swarm's."""

    key: str
    """The key to read."""
    swarm: str | None = None
    """The name or ID of the swarm to read from. If null, read from all swarms."""


@operation("memory/list")
class MemoryList(ServiceOperation):
    """List the keys in every swarm's namespace, or in one swarm's."""

    prefix: str = ""
    """Only list keys that start with this prefix."""
    swarm: str | None = None
    """The name or ID of the swarm to list. If null, list all swarms."""
    limit: Annotated[int, Meta(ge=1, le=1_000_000)] | None = None
    """The maximum number of keys per page. If null, return all keys."""
    after: str | None = None
    """The `next` cursor of the previous page."""


@operation("memory/remove")
class MemoryRemove(ServiceOperation):
    """Remove a key from this swarm's namespace."""

    key: str
    """The key to remove."""
    replicated: bool = False
    """Wait until enough other members have stored the write, not only until it is on this node's disk."""


@operation("invite")
class Invite(ServiceOperation):
    """Create a ticket that admits one swarm."""

    expires_s: Annotated[int, seconds(MAX_EXPIRY_S)] = 24 * 3600
    """How long the ticket is valid, in seconds."""
    no_vote: bool = False
    """Admit the swarm as a member without a vote."""


@operation("federation/salvage")
class SalvageSharedTasks(ServiceOperation):
    """Copy the surviving voters' shared tasks to this node, as `federation create --abandon` does.

    Repeat the request until the result is `done`. It permanently stops this node from storing or leading shared
    tasks in this federation. If a majority of the voters is intact but has no quorum, it stops those voters too.
    """


@operation("ticket/list")
class ListTickets(ServiceOperation):
    """List this node's tickets that can still be used."""


@operation("ticket/revoke")
class RevokeTicket(ServiceOperation):
    """Revoke one of this swarm's unused tickets."""

    ticket: str
    """The ticket itself, or a prefix of its ID."""


@operation("join")
class Join(ServiceOperation):
    """Ask to join a federation: with a ticket, through a specific member, or through any member on the LAN."""

    ticket: str | None = None
    """A ticket from `invite`."""
    peer: Annotated[str, _PEER] | None = None
    """The multiaddr of the member to ask."""
    lan: bool = False
    """Ask the members that are discovered on the LAN."""
    federation: Annotated[str, _FEDERATION] | None = None
    """Only join the federation with this ID."""
    ask: tuple[Annotated[str, _PEER], ...] = ()
    """Multiaddrs of members. The first to respond is asked, and issues a ticket by pairing code if one is
    required."""


@operation("admit")
class Admit(ServiceOperation):
    """Approve a swarm's pending request to join, or approve a vote for an existing member."""

    swarm: str
    """The name of the swarm to approve."""
    no_vote: bool = False
    """Admit the swarm as a member without a vote."""


@operation("pairing/admit")
class AdmitPairing(ServiceOperation):
    """Issue a ticket to a swarm that is waiting to pair with this node."""

    swarm: str
    """The name in the pairing request."""
    code: Annotated[str, rule("code must be six digits, got {value!r}", pattern=r"^[0-9]{6}\Z")]
    """The six-digit code that the joining node shows."""
    no_vote: bool = False
    """Admit the swarm as a member without a vote."""


@operation("propose")
class Propose(ServiceOperation):
    """Submit a proposal for the queens to vote on. By default, returns once the proposal is on the chain."""

    subject: Annotated[str, one_of("RESOURCE_ALLOCATION", "PRIORITY_CHANGE", "FEDERATION_POLICY", "CUSTOM")]
    """The category of the proposal."""
    action: str
    """The action to propose. With the subject `CUSTOM`, a name of your choice."""
    details: Mapping[str, object]
    """The action's parameters, with swarms specified by name or ID. With the subject `CUSTOM`, any object."""
    deadline_s: Annotated[int, seconds(MAX_DEADLINE_S, " (7 days)")] = 60
    """How long voting is open, in seconds."""
    wait: bool = False
    """Wait for the decision and return it."""

    def patience_s(self) -> float:
        return self.deadline_s + GRACE_S if self.wait else 0.0


@operation("vote")
class Vote(ServiceOperation):
    """Cast this queen's vote on an open proposal."""

    proposal: Annotated[str, _PROPOSAL]
    """The proposal ID, or a prefix of it."""
    choice: Annotated[str, one_of("approve", "reject", "abstain")]
    """How to vote."""
    reason: str = ""
    """The reason for the vote. All members can read it."""
    keep: bool = False
    """If no quorum is reachable, store the vote and cast it later instead of failing."""


@operation("members")
class GetMembers(ServiceOperation):
    """List the current and former members with their weights, and report whether a quorum is reachable."""


@operation("proposals")
class GetProposals(ServiceOperation):
    """List the open proposals and their votes."""


@operation("decisions")
class GetDecisions(ServiceOperation):
    """List decisions, or return one decision with its proof."""

    since: Annotated[int, rule("since must be 0 or greater, got {value}", ge=0)] = 0
    """Only return decisions at this block height or later."""
    proposal: Annotated[str, _PROPOSAL] | None = None
    """A proposal ID, or a prefix of it. If set, return only that decision, with its proof."""
    limit: Annotated[int, Meta(ge=1)] | None = None
    """Only return this many of the newest decisions."""
    wait_s: Annotated[float, Meta(ge=0, le=8 * 24 * 3600)] = 0.0
    """With `proposal`: how long to wait for the decision if voting is still open, in seconds."""


@operation("decisions/follow")
class FollowDecisions(ServiceOperation):
    """Return the next decisions in order, without skipping any."""

    since: Annotated[int, rule("since must be 0 or greater, got {value}", ge=0)] = 0
    """Only return decisions at this block height or later."""
    wait_s: Annotated[float, Meta(ge=0, le=3600)] = 0.0
    """How long to wait if there is no new decision, in seconds."""


@operation("leave")
class Leave(ServiceOperation):
    """Leave the federation."""


@operation("resign")
class Resign(ServiceOperation):
    """Give up this swarm's vote, but remain a member."""


@operation("renew")
class Renew(ServiceOperation):
    """Replace this swarm's certificate with a new one for the current term."""

    certificate: str
    """The new certificate, signed by the root key, in hex. It may list backups."""


@operation("backup/switch")
class SwitchQueen(ServiceOperation):
    """Make a backup this swarm's queen once it has every change. This node becomes a backup."""

    peer_id: Annotated[str, Meta(max_length=64)]
    """The backup's peer ID."""


@operation("takeover/request")
class DraftTakeover(ServiceOperation):
    """Draft the block with which the ready members take over from a lost creator. Their root keys must sign it."""


@operation("takeover/submit")
class TakeOver(ServiceOperation):
    """Submit a takeover block with its signatures."""

    block: Annotated[str, at_most(MAX_BLOCK_DIGITS)]
    """The block from `takeover/request`, in hex."""
    signatures: tuple[str, ...]
    """One hex string for each signer: its swarm ID followed by its root key's signature."""


RELOAD_S = 3600  # the time limit of a reload, which includes starting each worker whose code was edited


@operation("agents/reload")
class ReloadAgents(ServiceOperation):
    """Reload the pools from config.toml, and deploy edited code. Running tasks continue.

    If new code fails to start or would break an unfinished task, the operation fails and nothing changes.
    """

    deploy: tuple[str, ...] | None = None
    """The agent types whose edited code is deployed. If null, the code of all types is deployed."""
    force: bool = False
    """Deploy code even if it would break an unfinished task, or if a hosted agent stops being hosted."""

    def patience_s(self) -> float:
        return RELOAD_S


@operation("relays/reload")
class ReloadRelays(ServiceOperation):
    """Reload `relays` from config.toml."""


@operation("relays/drop")
class DropRelay(ServiceOperation):
    """Stop using a relay. All nodes stop using it once a majority of the voters have dropped it."""

    relay: str
    """The relay's `HOST:PORT` or peer ID."""


@operation("reach")
class CheckReach(ServiceOperation):
    """Ask up to three relays or members to connect back to this node, at the address that they see."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskWrite(ServiceOperation):
    """An authorized write to shared memory, which takes effect only once for each `run` and `number`."""

    run: str
    number: int
    slot: int
    operation: Operation
    is_active: Callable[[str], bool]  # whether a run's task is unfinished, and therefore still needs its receipts
