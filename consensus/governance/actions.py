"""The actions that queens can propose. Each has a subject, a layout for its details, and an effect.

    ACTIONS[name] = Action(subject, layout, effect)

An action's details are its arguments, as a map with text keys. Details are shown to users as JSON, and are encoded in
a signed proposal as deterministic CBOR. Swarms are identified by their hex IDs.

Details are validated against the layout when a proposal is created or received, and against the chain state when the
proposal is approved. An action may have become impossible by then, for example because the member that it affects was
expelled. The state is then left unchanged, and the proposal's outcome gives the reason.

A proposal with the subject CUSTOM carries a user-defined action, whose details are any JSON object. This module
applies no effect for such an action.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import MISSING, dataclass, fields
from enum import StrEnum
from functools import lru_cache
from typing import Annotated, Any, Literal, get_args, get_origin, get_type_hints

import msgspec
from msgspec import Meta

from consensus.certificates import parse_member_cert
from consensus.fields import NAME_RULE, Natural, is_name
from consensus.genesis import Params
from consensus.governance import autopilot, custom
from consensus.governance.autopilot import ExpireWorkers, ReadmitWorkers, ReplaceVoter, RestoreMajority
from consensus.governance.custom import Custom
from consensus.governance.proposals import MAX_DETAILS, ProposalBody, Subject
from consensus.governance.state import (
    AUTOPILOT,
    BOUND_INVITATIONS,
    CUSTOM_ACTIONS,
    NON_VOTERS,
    WRITE_POLICY,
    Directive,
    GovernanceState,
    Policy,
    check_version,
)
from consensus.invitations import with_invitees
from consensus.membership import VOTING, FleetState, Member, Membership, MemberState
from consensus.quorum import QuorumSetting
from wire import cbor, keys
from wire.errors import DecodeError, ProtocolViolation, UsageError
from wire.ids import SwarmId

MAX_POSITIONS = 200  # because proposal details are limited to 1024 CBOR items
_DAY_MS = 24 * 3600 * 1000
# fields, and the rules versions that add them
_LATER = {"with_invited": BOUND_INVITATIONS, "positions": WRITE_POLICY, "no_vote": NON_VOTERS, "fleet": AUTOPILOT}

SwarmHex = Annotated[str, Meta(pattern=r"^[0-9a-f]{32}\Z")]
Hex = Annotated[str, Meta(pattern=r"^([0-9a-f][0-9a-f])+\Z", max_length=40_000)]
Reason = Annotated[str, Meta(max_length=512)]
Type = Annotated[str, Meta(min_length=1, max_length=64)]
Duration = Annotated[int, Meta(ge=1, le=30 * _DAY_MS)]


class Priority(StrEnum):
    """The priority of an allocation, a task, a lease or a swarm."""

    LOW = "low"
    NORMAL = "normal"
    HIGH = "high"
    CRITICAL = "critical"


@dataclass(frozen=True, slots=True, kw_only=True)
class AllocateAgents:
    """Allocate `count` agents of one type from `lender` to `borrower` for `duration_ms`."""

    lender: SwarmHex
    borrower: SwarmHex
    agent_type: Type
    count: Annotated[int, Meta(ge=1, le=1000)]
    duration_ms: Duration
    priority: Priority = Priority.NORMAL


@dataclass(frozen=True, slots=True, kw_only=True)
class PreemptLease:
    """End a lease before it expires."""

    lease: Hex
    reason: Reason = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class SetPriority:
    """Set the priority of a task, a lease, or all the work of a swarm."""

    kind: Literal["task", "lease", "swarm"]
    target: Annotated[str, Meta(min_length=1, max_length=128)]
    priority: Priority


@dataclass(frozen=True, slots=True, kw_only=True)
class Admit:
    """Admit a swarm as a learner. `certificate` identifies the swarm, and `inviter` is the member vouching for it.

    `fleet` is true if the swarm has proven that it knows the fleet's shared secret. Such a member can later be
    removed for being unreachable (see `consensus.governance.autopilot`).
    """

    certificate: Hex
    inviter: SwarmHex | None = None
    no_vote: bool = False
    fleet: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Expel:
    """Expel a member. If `with_invited` is true, also expel everyone that it invited, directly or indirectly."""

    swarm: SwarmHex
    reason: Reason
    with_invited: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Reinstate:
    """Readmit a suspended, quarantined or expelled member as a learner."""

    swarm: SwarmHex
    reason: Reason


@dataclass(frozen=True, slots=True, kw_only=True)
class SetWeight:
    """Set a member's uncapped voting weight. A swarm with weight 0 remains a member but cannot vote."""

    swarm: SwarmHex
    weight: Annotated[int, Meta(ge=0, le=1_000_000)]


@dataclass(frozen=True, slots=True, kw_only=True)
class SetParameter:
    """Change a federation parameter."""

    name: Type
    value: int | str


@dataclass(frozen=True, slots=True, kw_only=True)
class SetPolicy:
    """Limit what a swarm may request from other members.

    If `swarm` is omitted, the action sets the default policy. Setting a limit to None disables that limit.
    """

    swarm: SwarmHex | None = None
    max_agents: Annotated[int, Meta(ge=0, le=100_000)] | None = None
    max_duration_ms: Duration | None = None
    allowed_types: Annotated[tuple[Type, ...], Meta(max_length=64)] | None = None
    read: bool = True
    write: bool = True
    positions: Annotated[
        tuple[tuple[SwarmHex, Natural, Natural], ...], Meta(max_length=MAX_POSITIONS)
    ] = ()  # see `Policy`


@dataclass(frozen=True, slots=True, kw_only=True)
class SetProtocolVersion:
    """Raise the version of the federation's rules."""

    version: Annotated[int, Meta(ge=1, le=1 << 31)]


Details = (
    AllocateAgents
    | PreemptLease
    | SetPriority
    | Admit
    | Expel
    | Reinstate
    | SetWeight
    | SetParameter
    | SetPolicy
    | SetProtocolVersion
    | ReplaceVoter
    | ExpireWorkers
    | ReadmitWorkers
    | RestoreMajority
    | Custom
)


@dataclass(frozen=True, slots=True, kw_only=True)
class ActionContext:
    """The inputs of an approved action: the current state, the proposal and the block's time."""

    membership: Membership
    standing: GovernanceState
    proposal: bytes
    time_ms: int
    federation: bytes
    creator: SwarmId
    verify: keys.Verify


Changed = tuple[Membership, GovernanceState]


@dataclass(frozen=True, slots=True)
class Action:
    """One row of `ACTIONS`. `effect` returns the state after the action, or raises RemoteError with the reason."""

    subject: Subject
    layout: type[Details]
    effect: Callable[[ActionContext, Any], Changed]


def _directive(context: ActionContext, details: AllocateAgents | PreemptLease) -> Changed:
    if isinstance(details, AllocateAgents):
        for swarm in (details.lender, details.borrower):
            _member(context, swarm)
    directive = Directive(action=type(details).__name__, details=encode_details(details), time_ms=context.time_ms)
    return context.membership, context.standing.directed(context.proposal, directive)


def _priority(context: ActionContext, details: SetPriority) -> Changed:
    return context.membership, context.standing.prioritized((details.kind, details.target), details.priority.value)


def _admit(context: ActionContext, details: Admit) -> Changed:
    cert = parse_member_cert(bytes.fromhex(details.certificate), context.federation, context.verify)
    if cert.body.not_after_ms <= context.time_ms:
        raise ProtocolViolation("the certificate has expired: make a new one with `zenmesh join`")
    inviter = None if details.inviter is None else SwarmId(bytes.fromhex(details.inviter))
    weight = int(not details.no_vote) if context.standing.bounds_invitations else None
    joined = context.membership.join(cert, MemberState.LEARNER, inviter, None, weight)
    if details.fleet:
        joined = joined.in_fleet(cert.swarm, FleetState.MACHINE)
    return joined.reweigh(cert.swarm, 0) if details.no_vote else joined, context.standing


def _expel(context: ActionContext, details: Expel) -> Changed:
    if not details.with_invited:
        return context.membership.expel(SwarmId(bytes.fromhex(details.swarm))), context.standing
    if details.swarm == context.creator.hex():
        raise ProtocolViolation("the creator brought in the first members: expel it alone, or them one by one")
    group = _expelled_with(context, details)
    if not group:
        raise ProtocolViolation(f"neither {details.swarm} nor anybody whom it brought in is a member")
    voting = [member for member in group if member.state in VOTING]
    membership = context.membership
    for member in [member for member in group if member not in voting] + voting[:1]:
        membership = membership.expel(member.swarm)
    return membership, context.standing


def _expelled_with(context: ActionContext, details: Expel) -> list[Member]:
    """Return the target of an expulsion, then its direct and indirect invitees.

    The result contains only current members and expired workers. Expired workers must be expelled too, because they
    could otherwise be readmitted later.
    """
    first = SwarmId(bytes.fromhex(details.swarm))
    group = with_invitees(context.membership, first, context.creator)
    membership = context.membership
    found = [swarm for swarm in sorted(group) if membership.member(swarm) or membership.has_expired(swarm)]
    return sorted((membership.everyone[swarm] for swarm in found), key=lambda member: member.swarm != first)


def continues_next_block(context: ActionContext, details: Details) -> bool:
    """Whether an approved action has more work to do in the next block.

    Each block removes only one voter, so expelling a member together with its invitees can take several blocks.
    """
    return isinstance(details, Expel) and details.with_invited and bool(_expelled_with(context, details))


def _reinstate(context: ActionContext, details: Reinstate) -> Changed:
    known = context.membership.everyone.get(SwarmId(bytes.fromhex(details.swarm)))
    if known is None or known.state not in (MemberState.SUSPENDED, MemberState.QUARANTINED, MemberState.EXPELLED):
        raise ProtocolViolation("only a member that was suspended, quarantined or expelled is reinstated")
    return context.membership.readmit(known.swarm), context.standing


def _weight(context: ActionContext, details: SetWeight) -> Changed:
    return context.membership.reweigh(_member(context, details.swarm).swarm, details.weight), context.standing


def _parameter(context: ActionContext, details: SetParameter) -> Changed:
    params = parameter_changed(context.standing.params, details)
    membership = context.membership
    if details.name == "quorum":
        membership = membership.reset_quorum(QuorumSetting(params.quorum))
    return membership, context.standing.parametrized(params)


def _policy(context: ActionContext, details: SetPolicy) -> Changed:
    swarm = None if details.swarm is None else _member(context, details.swarm).swarm
    policy = Policy(
        max_agents=details.max_agents,
        max_duration_ms=details.max_duration_ms,
        allowed_types=details.allowed_types,
        read=details.read,
        write=details.write,
        positions=tuple((bytes.fromhex(named), term, seq) for named, term, seq in details.positions),
    )
    return context.membership, context.standing.ruled(swarm, policy)


def _version(context: ActionContext, details: SetProtocolVersion) -> Changed:
    if details.version <= context.standing.protocol_version:
        raise ProtocolViolation(f"the rules are of version {context.standing.protocol_version} already")
    return context.membership, context.standing.upgraded(details.version)


def _replace_voter(context: ActionContext, details: ReplaceVoter) -> Changed:
    return autopilot.replace_voter(context.membership, details, context.time_ms), context.standing


def _expire_workers(context: ActionContext, details: ExpireWorkers) -> Changed:
    return autopilot.expire_workers(context.membership, details), context.standing


def _readmit_workers(context: ActionContext, details: ReadmitWorkers) -> Changed:
    return autopilot.readmit_workers(context.membership, details), context.standing


def _restore_majority(context: ActionContext, details: RestoreMajority) -> Changed:
    return autopilot.restore_majority(context.membership, details), context.standing


# Custom actions may use any other name, and existing chains contain such proposals. A new built-in action therefore
# needs a name that `is_name` rejects, such as `zenmesh:rotate`, or those blocks would become invalid.
ACTIONS: Mapping[str, Action] = {
    "allocate_agents": Action(Subject.RESOURCE_ALLOCATION, AllocateAgents, _directive),
    "preempt_lease": Action(Subject.RESOURCE_ALLOCATION, PreemptLease, _directive),
    "set_priority": Action(Subject.PRIORITY_CHANGE, SetPriority, _priority),
    "admit": Action(Subject.FEDERATION_POLICY, Admit, _admit),
    "expel": Action(Subject.FEDERATION_POLICY, Expel, _expel),
    "reinstate": Action(Subject.FEDERATION_POLICY, Reinstate, _reinstate),
    "set_weight": Action(Subject.FEDERATION_POLICY, SetWeight, _weight),
    "set_parameter": Action(Subject.FEDERATION_POLICY, SetParameter, _parameter),
    "set_policy": Action(Subject.FEDERATION_POLICY, SetPolicy, _policy),
    "set_protocol_version": Action(Subject.FEDERATION_POLICY, SetProtocolVersion, _version),
    autopilot.REPLACE_VOTER: Action(Subject.FEDERATION_POLICY, ReplaceVoter, _replace_voter),
    autopilot.EXPIRE_WORKERS: Action(Subject.FEDERATION_POLICY, ExpireWorkers, _expire_workers),
    autopilot.READMIT_WORKERS: Action(Subject.FEDERATION_POLICY, ReadmitWorkers, _readmit_workers),
    autopilot.RESTORE_MAJORITY: Action(Subject.FEDERATION_POLICY, RestoreMajority, _restore_majority),
}


def take_effect(context: ActionContext, action: str, details: Details) -> Changed:
    """Apply an approved action, and return the new state. Raises RemoteError with the reason if it is impossible."""
    if isinstance(details, Custom):
        return context.membership, context.standing
    return ACTIONS[action].effect(context, details)


def full_name(body: ProposalBody) -> str:
    """Return the name of a proposal's action in voting rules: `expel`, or `custom:deploy`."""
    return custom.PREFIX + body.action if body.subject is Subject.CUSTOM else body.action


def from_full_name(name: str) -> tuple[Subject, str]:
    """Parse a name returned by `full_name` into its subject and action. Raises UsageError."""
    if name.startswith(custom.PREFIX):
        _check_custom_name(action := name.removeprefix(custom.PREFIX))
        return Subject.CUSTOM, action
    if name not in ACTIONS:
        raise UsageError(f"unknown action {name!r}: expected one of {', '.join(ACTIONS)}, or {custom.PREFIX}NAME")
    return ACTIONS[name].subject, name


def _check_custom_name(action: str) -> None:
    """Validate a custom action name. Built-in names are rejected, so that the two cannot be confused."""
    if action in ACTIONS:
        raise UsageError(
            f"{action} is a built-in {ACTIONS[action].subject.value} action: choose another name for your custom"
            " action"
        )
    if not is_name(action):
        raise UsageError(f"invalid action name {action!r}: it must consist of {NAME_RULE}")


def check_details(subject: Subject, action: str, details: Mapping[str, object]) -> Details:
    """Validate an action's details, and convert them to the action's dataclass.

    Raises a UsageError that names the invalid field.
    """
    if subject is Subject.CUSTOM:
        _check_custom_name(action)
        return Custom.of(details)
    row = ACTIONS.get(action)
    if row is None:
        known = ", ".join(ACTIONS)
        raise UsageError(
            f"unknown action {action!r}: expected one of {known}. For a custom action, use the subject CUSTOM"
        )
    if row.subject is not subject:
        raise UsageError(f"{action} requires the subject {row.subject.value}, not {subject.value}")
    unknown = sorted(set(details) - {field.name for field in fields(row.layout)})
    if unknown:
        raise UsageError(
            f"unknown field {unknown[0]!r} in the details of {action}: valid fields are"
            f" {_describe_fields(row.layout)}"
        )
    try:
        typed: Details = msgspec.convert(dict(details), row.layout)
    except msgspec.ValidationError as error:
        raise UsageError(
            f"invalid details for {action}: {error}; valid fields are {_describe_fields(row.layout)}"
        ) from error
    if isinstance(typed, SetParameter):
        parameter_changed(Params(), typed)
    return typed


def _describe_fields(layout: type[Details]) -> str:
    """List a layout's fields for the user, with their allowed values. Optional fields are in brackets."""
    hints = get_type_hints(layout)
    described = {field.name: field.name + _allowed_values(hints[field.name]) for field in fields(layout)}
    optional = {field.name for field in fields(layout) if field.default is not MISSING}
    return ", ".join(f"[{text}]" if name in optional else text for name, text in described.items())


def _allowed_values(hint: Any) -> str:
    """Return ` (low, normal, high)` for a field with a fixed set of values, else an empty string."""
    words = list(hint) if isinstance(hint, type) and issubclass(hint, StrEnum) else []
    words = list(get_args(hint)) if get_origin(hint) is Literal else words
    return f" ({', '.join(words)})" if words else ""


def read_details(subject: Subject, action: str, raw: bytes) -> Details:
    """Decode the details of a received proposal. Raises DecodeError if they are invalid for the action."""
    try:
        if subject is Subject.CUSTOM:  # never re-encode the JSON text, because that could change its size
            _check_custom_name(action)
            custom.parse(raw)
            return Custom(raw)
        return check_details(subject, action, plain_details(subject, raw))
    except UsageError as error:
        raise DecodeError(str(error)) from error


def plain_details(subject: Subject, raw: bytes) -> dict[str, object]:
    """Return a proposal's details as JSON values.

    Raises DecodeError or UsageError if they are invalid, which is never the case for a proposal on the chain.
    """
    details = custom.parse(raw) if subject is Subject.CUSTOM else cbor.decode(raw, MAX_DETAILS)
    if not isinstance(details, dict):
        raise DecodeError("proposal details must be a map")
    return details


@lru_cache(maxsize=4096)
def read_directive(directive: Directive) -> AllocateAgents | PreemptLease:
    """Decode the details of a directive, so that the affected swarm can carry it out."""
    details = cbor.decode(directive.details, MAX_DETAILS)
    if directive.action == AllocateAgents.__name__:
        return msgspec.convert(details, AllocateAgents)
    return msgspec.convert(details, PreemptLease)


def excluded_voter(body: ProposalBody) -> SwarmId | None:
    """Return the member that is excluded from voting on a proposal: the target of an expulsion, or None."""
    if body.action != "expel":
        return None
    details = read_details(body.subject, body.action, body.details)
    assert isinstance(details, Expel), "expulsion details should have been validated when proposed"
    return SwarmId(bytes.fromhex(details.swarm))


def encode_details(details: Details) -> bytes:
    """Encode details for a proposal. Fields added in later rules versions are included only if they are set."""
    if isinstance(details, Custom):
        return details.text
    built: dict[str, object] = msgspec.to_builtins(details)
    return cbor.encode({name: value for name, value in built.items() if name not in _LATER or value})


def check_rules(body: ProposalBody, version: int) -> None:
    """Raise ProtocolViolation if the proposal uses a feature that rules version `version` does not support."""
    if body.subject is Subject.CUSTOM:
        check_version("a custom action", CUSTOM_ACTIONS, version)
        return
    if body.action in autopilot.AUTOPILOT_ACTIONS:
        check_version(body.action, AUTOPILOT, version)
    given = plain_details(body.subject, body.details)
    for name, since in _LATER.items():
        if name in given:
            check_version(name, since, version)
    if given.get("weight") == 0:
        check_version("removing a vote", NON_VOTERS, version)


def parameter_changed(params: Params, change: SetParameter) -> Params:
    """Return `params` with `change` applied. Raises UsageError if the parameter or its value is invalid."""
    names = [name for name in Params.__struct_fields__ if name != "profile"]
    if change.name not in names:
        raise UsageError(
            f"parameter {change.name!r} is unknown or cannot be changed: expected one of {', '.join(names)}"
        )
    values = {name: getattr(params, name) for name in Params.__struct_fields__} | {change.name: change.value}
    try:
        return msgspec.convert(list(values.values()), Params)
    except msgspec.ValidationError as error:
        what, rule = str(error).partition(" - at ")[0], _allowed_values(get_type_hints(Params)[change.name])
        raise UsageError(f"invalid value {change.value!r} for {change.name}: {what}{rule}") from error


def _member(context: ActionContext, swarm: str) -> Member:
    member = context.membership.member(SwarmId(bytes.fromhex(swarm)))
    if member is None:
        raise ProtocolViolation(f"no member has the id {swarm}")
    return member
