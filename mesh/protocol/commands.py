"""The commands that a local user sends to a running node, and their outcomes.

Operations come from the control API (and so from the CLI); every one gets exactly one outcome. A `Success` carries a
JSON object whose fields are the ones of the published schema; a `Failure` carries a sentence that says what
happened, why, and what to do, and the kind that becomes the CLI's exit code.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Annotated, Any, TypeVar

from msgspec import Meta

from wire.errors import FailureKind as FailureKind

GRACE_S = 60.0  # a request that waits for a decision may exceed its deadline by this long
MAX_EXPIRY_S = 366 * 24 * 3600
MAX_DEADLINE_S = 7 * 24 * 3600
DEADLINE_FOR_PEOPLE_S = 6 * 24 * 3600  # below the limit, which a voter with a slower clock would see as passed
MAX_BLOCK_DIGITS = 2 * 65 * 1024  # the largest transaction and a header, in hex


def rule(message: str, **constraints: Any) -> Meta:
    """Return msgspec's constraints for a field, with the message for a client that violates them.

    The message may use the field's {name}, its {value}, its text as {json}, and its {length}.
    """
    return Meta(extra={"message": message}, **constraints)


def one_of(*words: str) -> Meta:
    return rule(f"{{name}} is {{value!r}}, it must be one of {', '.join(words)}", pattern=rf"^({'|'.join(words)})\Z")


def at_most(characters: int) -> Meta:
    return rule(f"{{name}} has {{length}} characters, and the limit is {characters}", max_length=characters)


def seconds(most: int, remark: str = "") -> Meta:
    """Return the rule for a duration of at least one second."""
    return rule(f"{{name}} is {{value}}, it must be 1 to {most}{remark}", ge=1, le=most)


_PEER = rule("peer is not a multiaddr like /ip4/192.0.2.1/tcp/4001/p2p/12D3…", pattern=r"^/.*/p2p/[A-Za-z0-9]+\Z")
_FEDERATION = rule(
    "federation is not a federation id: 64 hexadecimal digits, as `status` shows it", pattern=r"^[0-9a-f]{64}\Z"
)
_PROPOSAL = rule(
    "proposal is not the id of a proposal, or its beginning: 1 to 32 hexadecimal digits", pattern=r"^[0-9a-f]{1,32}\Z"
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


Outcome = Success | Failure


def not_now(what: str, reason: str, kind: FailureKind = FailureKind.REJECTED) -> Failure:
    """Return a temporary refusal. `what` says what did not happen."""
    return Failure(kind=kind, message=f"{what}: {reason}", retry_after_s=1.0)


class ServiceOperation:
    """An operation that a service answers. `@operation` adds a frozen dataclass of this base to the control API."""

    __slots__ = ()

    def patience_s(self) -> float:
        """Return the extra time that this operation may take."""
        return 0.0


Operation = ServiceOperation
ServiceOperationT = TypeVar("ServiceOperationT", bound=type[ServiceOperation])

SERVICE_OPERATIONS: dict[str, type[ServiceOperation]] = {}


def operation(path: str) -> Callable[[ServiceOperationT], ServiceOperationT]:
    """Return a class decorator that serves an operation at `/v1/<path>`."""

    def register(kind: ServiceOperationT) -> ServiceOperationT:
        assert path not in SERVICE_OPERATIONS, f"two operations are called {path}"
        SERVICE_OPERATIONS[path] = kind
        return kind

    return register


@operation("status")
@dataclass(frozen=True, slots=True, kw_only=True)
class GetStatus(ServiceOperation):
    """The node's whole visible state (see the status schema)."""


@operation("peers")
@dataclass(frozen=True, slots=True, kw_only=True)
class GetPeers(ServiceOperation):
    """Links, pending dials, and failed dials with their causes."""


@operation("memory/put")
@dataclass(frozen=True, slots=True, kw_only=True)
class MemoryPut(ServiceOperation):
    """Write `value` (UTF-8 JSON text) under `key` in this swarm's namespace.

    The reply comes once the write is durable here or, with `replicated`, once a weak quorum holds it.
    """

    key: str
    value: bytes
    replicated: bool = False


@operation("memory/get")
@dataclass(frozen=True, slots=True, kw_only=True)
class MemoryGet(ServiceOperation):
    """The value of `key` in every swarm's namespace, or in that of `swarm` (name or id) alone."""

    key: str
    swarm: str | None = None


@operation("memory/list")
@dataclass(frozen=True, slots=True, kw_only=True)
class MemoryList(ServiceOperation):
    """List the keys that start with `prefix`, of every swarm or of one. With `limit`: one page, after `after`."""

    prefix: str = ""
    swarm: str | None = None
    limit: Annotated[int, Meta(ge=1, le=1_000_000)] | None = None
    after: str | None = None


@operation("memory/remove")
@dataclass(frozen=True, slots=True, kw_only=True)
class MemoryRemove(ServiceOperation):
    """Remove `key` from this swarm's namespace."""

    key: str
    replicated: bool = False


@operation("invite")
@dataclass(frozen=True, slots=True, kw_only=True)
class Invite(ServiceOperation):
    """Mint a ticket that admits one swarm within `expires_s` seconds. With `no_vote`, it gets no vote."""

    expires_s: Annotated[int, seconds(MAX_EXPIRY_S)] = 24 * 3600
    no_vote: bool = False


@operation("ticket/list")
@dataclass(frozen=True, slots=True, kw_only=True)
class ListTickets(ServiceOperation):
    """List the tickets of this node that can still admit a swarm."""


@operation("ticket/revoke")
@dataclass(frozen=True, slots=True, kw_only=True)
class RevokeTicket(ServiceOperation):
    """Make an unused ticket of this swarm invalid. `ticket` is its text, or the first digits of its id."""

    ticket: str


@operation("join")
@dataclass(frozen=True, slots=True, kw_only=True)
class Join(ServiceOperation):
    """Ask to be admitted: by ticket, through one member's multiaddr (`peer`), or through any member on the LAN.

    With `ask`, the first of these members that answers is asked, and gives a ticket for a code if one is needed.
    """

    ticket: str | None = None
    peer: Annotated[str, _PEER] | None = None
    lan: bool = False
    federation: Annotated[str, _FEDERATION] | None = None
    ask: tuple[Annotated[str, _PEER], ...] = ()


@operation("admit")
@dataclass(frozen=True, slots=True, kw_only=True)
class Admit(ServiceOperation):
    """Approve a swarm whose request is pending, or a vote for a member. With `no_vote`, the swarm gets no vote."""

    swarm: str
    no_vote: bool = False


@operation("pairing/admit")
@dataclass(frozen=True, slots=True, kw_only=True)
class AdmitPairing(ServiceOperation):
    """Give a ticket to the newcomer whose request has this name and this code."""

    swarm: str
    code: Annotated[str, rule("code is {value!r}, it must be six digits", pattern=r"^[0-9]{6}\Z")]
    no_vote: bool = False


@operation("propose")
@dataclass(frozen=True, slots=True, kw_only=True)
class Propose(ServiceOperation):
    """Ask the queens to decide. Answered once the chain has the proposal, or with `wait` once it is decided.

    With the subject CUSTOM, `action` is a name of your own, and `details` is any object.
    """

    subject: Annotated[str, one_of("RESOURCE_ALLOCATION", "PRIORITY_CHANGE", "FEDERATION_POLICY", "CUSTOM")]
    action: str
    details: Mapping[str, object]
    deadline_s: Annotated[int, seconds(MAX_DEADLINE_S, ": 7 days at most")] = 60
    wait: bool = False

    def patience_s(self) -> float:
        return self.deadline_s + GRACE_S if self.wait else 0.0


@operation("vote")
@dataclass(frozen=True, slots=True, kw_only=True)
class Vote(ServiceOperation):
    """Cast this queen's vote on an open proposal. `proposal` is a prefix of its id.

    Without a quorum it is refused. With `keep`, the node stores it until there is one.
    """

    proposal: Annotated[str, _PROPOSAL]
    choice: Annotated[str, one_of("approve", "reject", "abstain")]
    reason: str = ""
    keep: bool = False


@operation("members")
@dataclass(frozen=True, slots=True, kw_only=True)
class GetMembers(ServiceOperation):
    """The current and former members, their weights, and whether a quorum is reachable."""


@operation("proposals")
@dataclass(frozen=True, slots=True, kw_only=True)
class GetProposals(ServiceOperation):
    """The open proposals and their ballots."""


@operation("decisions")
@dataclass(frozen=True, slots=True, kw_only=True)
class GetDecisions(ServiceOperation):
    """The decisions from height `since` on, or the newest `limit` of them.

    With `proposal` (the beginning of its id): that decision with its proof. While it is open, wait up to `wait_s`.
    """

    since: Annotated[int, rule("since is {value}: a height is 0 or more", ge=0)] = 0
    proposal: Annotated[str, _PROPOSAL] | None = None
    limit: Annotated[int, Meta(ge=1)] | None = None
    wait_s: Annotated[float, Meta(ge=0, le=8 * 24 * 3600)] = 0.0

    def patience_s(self) -> float:
        return self.wait_s


@operation("decisions/follow")
@dataclass(frozen=True, slots=True, kw_only=True)
class FollowDecisions(ServiceOperation):
    """The next decisions from height `since` on, without a gap. While there is none, wait up to `wait_s`."""

    since: Annotated[int, rule("since is {value}: a height is 0 or more", ge=0)] = 0
    wait_s: Annotated[float, Meta(ge=0, le=3600)] = 0.0

    def patience_s(self) -> float:
        return self.wait_s


@operation("leave")
@dataclass(frozen=True, slots=True, kw_only=True)
class Leave(ServiceOperation):
    """This swarm leaves the federation."""


@operation("resign")
@dataclass(frozen=True, slots=True, kw_only=True)
class Resign(ServiceOperation):
    """This swarm gives up its vote, and stays a member."""


@operation("renew")
@dataclass(frozen=True, slots=True, kw_only=True)
class Renew(ServiceOperation):
    """Replace this swarm's certificate by another of the current term (root-signed, in hex). It may name backups."""

    certificate: str


@operation("takeover/request")
@dataclass(frozen=True, slots=True, kw_only=True)
class DraftTakeover(ServiceOperation):
    """Draft the block by which the ready members take over from a lost creator. Their root keys must sign it."""


@operation("takeover/submit")
@dataclass(frozen=True, slots=True, kw_only=True)
class TakeOver(ServiceOperation):
    """Submit the takeover block and its signatures, in hex. Each is a swarm's id, then its root key's signature."""

    block: Annotated[str, at_most(MAX_BLOCK_DIGITS)]
    signatures: tuple[str, ...]


@operation("agents/reload")
@dataclass(frozen=True, slots=True, kw_only=True)
class ReloadAgents(ServiceOperation):
    """Read the pools of config.toml again. Running tasks go on."""


@operation("relays/reload")
@dataclass(frozen=True, slots=True, kw_only=True)
class ReloadRelays(ServiceOperation):
    """Read `relays` of config.toml again."""


@operation("relays/drop")
@dataclass(frozen=True, slots=True, kw_only=True)
class DropRelay(ServiceOperation):
    """Stop using a relay, by HOST:PORT or peer id. All nodes stop once most members with a vote have dropped it."""

    relay: str


@operation("reach")
@dataclass(frozen=True, slots=True, kw_only=True)
class CheckReach(ServiceOperation):
    """Ask up to three relays or members to dial this node back, at the address that they see."""
