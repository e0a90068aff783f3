"""The governance state: open proposals with their ballots, outcomes, parameters and policies.

The governance state is immutable, and is part of the chain state that each block passes to the next. All its
collections are bounded. Eviction depends only on hashed data, so a node that starts from a snapshot
(`consensus.snapshot`) evicts the same entries as a node that replayed every block. Outcomes and directives are
evicted oldest first. Priorities are evicted in the sort order of their targets.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property
from itertools import takewhile

import msgspec

from consensus import genesis
from consensus.genesis import Params
from consensus.governance.proposals import Choice, Proposal, ProposalId
from consensus.governance.table import Table
from consensus.governance.tally import Status, Tally
from wire import cbor
from wire.errors import ProtocolViolation
from wire.ids import ZERO_DIGEST, Digest, SwarmId, tagged_hash

BOUND_INVITATIONS = 2  # from this rules version on, a joiner starts with weight 0: see `consensus.invitations`
RESTORED_MEMBERS = 3  # the rules version after one of two voters restored the other (`consensus.takeover`)
RESTORED_ALONE = 4  # the rules version after the only voter's root key restored it
WRITE_POLICY = 5  # from this rules version on, `write: false` in a policy takes effect
NON_VOTERS = 6  # from this rules version on, a ticket can be without a vote, and a member can lose its vote
CUSTOM_ACTIONS = 7  # from this rules version on, a proposal can have the subject CUSTOM
AUTOPILOT = 8  # from this rules version on, a fleet can replace voters and expire workers
ELIGIBLE_BACKUPS = 9  # from this rules version on, only a backup that its queen has declared eligible can take over
RULES = genesis.RULES
_VOID = "void"
MAX_OPEN = 1024
MAX_OPEN_OF_ONE = 16
MAX_OUTCOMES = 1024  # the state keeps the newest outcomes; older ones are only in the blocks
MAX_DIRECTIVES = 4096
MAX_PRIORITIES = 4096


@dataclass(frozen=True, slots=True, kw_only=True)
class OpenProposal:
    """An undecided proposal on the chain. `height` is the height of the block that contains the proposal."""

    proposal: Proposal
    height: int
    ballots: Mapping[SwarmId, Choice] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """The result of a proposal. `void` explains why an approved action had no effect, and is otherwise empty.

    The state hash depends on whether `void` is empty, but not on its text. The text is still stored in snapshots and
    decision files, and is recomputed when a decision file is verified. Do not reword an error that an action can
    raise: decision files that contain the old wording would then fail verification.
    """

    proposal: Proposal
    status: Status
    tally: Tally
    height: int
    time_ms: int
    void: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Policy:
    """Limits on what a swarm may request from other members."""

    max_agents: int | None = None
    max_duration_ms: int | None = None
    allowed_types: tuple[str, ...] | None = None
    read: bool = True
    write: bool = True
    # (swarm, term, batch): the last batch whose shared writes count
    positions: tuple[tuple[bytes, int, int], ...] = ()


_NO_LIMITS = Policy()


@dataclass(frozen=True, slots=True, kw_only=True)
class Directive:
    """An approved decision to allocate agents or pre-empt a lease. The affected swarms carry out the decision."""

    action: str
    details: bytes
    time_ms: int


def open_table(entries: Iterable[OpenProposal] = ()) -> Table[ProposalId, OpenProposal]:
    return Table(_open_row, ((entry.proposal.id, entry) for entry in entries))


def priority_table(entries: Iterable[tuple[tuple[str, str], str]] = ()) -> Table[tuple[str, str], str]:
    """Return a table of priorities, keyed by (kind, target)."""
    return Table(_priority_row, entries)


def directive_table(entries: Iterable[tuple[ProposalId, Directive]] = ()) -> Table[ProposalId, Directive]:
    """Return a table of directives, keyed by proposal ID, oldest first."""
    by_time = sorted(entries, key=lambda entry: entry[1].time_ms)
    return Table(_directive_row, by_time)


# These functions give each table's hashed rows. They are not lambdas, because they are copied along with a state.


def _open_row(_: ProposalId, entry: OpenProposal) -> object:
    return [entry.proposal.hash, entry.height, [[swarm, int(c)] for swarm, c in sorted(entry.ballots.items())]]


def _priority_row(target: tuple[str, str], priority: str) -> object:
    return [*target, priority]


def _directive_row(proposal: ProposalId, directive: Directive) -> object:
    return [proposal, directive.action, directive.details, directive.time_ms]


@dataclass(frozen=True, kw_only=True)
class GovernanceState:
    """The governance state: everything that the chain decides except the membership."""

    params: Params
    governed: bool = False  # True when the queens govern, False while the creator does
    protocol_version: int = 1
    open: Table[ProposalId, OpenProposal] = field(default_factory=open_table)
    outcomes: Mapping[ProposalId, Outcome] = field(default_factory=dict)
    history: Digest = ZERO_DIGEST  # a hash chain over all outcomes
    forgotten: Digest = ZERO_DIGEST  # that hash chain before the first entry of `outcomes`
    policies: Mapping[SwarmId | None, Policy] = field(default_factory=dict)
    priorities: Table[tuple[str, str], str] = field(default_factory=priority_table)
    directives: Table[ProposalId, Directive] = field(default_factory=directive_table)

    @cached_property
    def unsupported_rules_reason(self) -> str:
        """A message explaining that this release is too old for the federation's rules, or "" if it supports them."""
        return unknown_rules(self.protocol_version, RULES)

    @property
    def bounds_invitations(self) -> bool:
        """Whether the federation's rules version enforces invitation limits.

        If it does, a new member starts with voting weight 0, regardless of the weight in its certificate.
        """
        return self.protocol_version >= BOUND_INVITATIONS

    def open_of(self, proposer: SwarmId) -> int:
        return sum(1 for entry in self.open.values() if entry.proposal.proposer == proposer)

    def in_order(self) -> list[OpenProposal]:
        """Return the open proposals in the order in which every node tallies them: by height, then by ID."""
        return sorted(self.open.values(), key=lambda entry: (entry.height, entry.proposal.id))

    def policy_of(self, swarm: SwarmId) -> Policy:
        """Return a swarm's own policy, or else the default policy. If neither is set, return an unlimited policy."""
        return self.policies.get(swarm) or self.policies.get(None) or _NO_LIMITS

    def write_limit(self, swarm: SwarmId) -> tuple[int, int] | None:
        """Return the position in a swarm's log after which its shared writes are ignored, or None if unlimited.

        The position is a (term, sequence number) pair. A policy that revokes write permission stores each swarm's log
        position at that time in `positions`. A swarm that is not listed in `positions` joined after the policy was
        set, and all of its writes are ignored. A policy with no `positions` at all was created before write limits
        existed, and imposes no limit.
        """
        policy = self.policy_of(swarm)
        if policy.write or not policy.positions:
            return None
        return next(((term, seq) for named, term, seq in policy.positions if named == swarm), (0, 0))

    @cached_property
    def hash(self) -> Digest:
        """The hash of the governance state, equal on every node at the same height."""
        policies = [
            [swarm or b"", p.max_agents, p.max_duration_ms, p.allowed_types, p.read, p.write, *p.positions]
            for swarm, p in sorted(self.policies.items(), key=lambda item: item[0] or b"")
        ]
        rules = [self.governed, self.protocol_version, msgspec.to_builtins(self.params)]
        parts = [
            cbor.encode(rules),
            self.open.encoded(),
            cbor.encode(self.history),
            cbor.encode(policies),
            self.priorities.encoded(),
            self.directives.encoded(),
        ]
        return tagged_hash("zenmesh/standing", cbor.head(4, len(parts)), *parts)

    # changing

    def proposed(self, entry: OpenProposal) -> GovernanceState:
        return replace(self, open=self.open.put(entry.proposal.id, entry))

    def voted(self, proposal: ProposalId, voter: SwarmId, choice: Choice) -> GovernanceState:
        entry = self.open[proposal]
        ballots = {**entry.ballots, voter: choice}
        return self.proposed(OpenProposal(proposal=entry.proposal, height=entry.height, ballots=ballots))

    def closed(self, outcome: Outcome) -> GovernanceState:
        """Return the state with the proposal closed and its outcome recorded."""
        left = self.open.without(outcome.proposal.id) if outcome.proposal.id in self.open else self.open
        outcomes = {**self.outcomes, outcome.proposal.id: outcome}
        forgotten = self.forgotten
        if len(outcomes) > MAX_OUTCOMES:
            forgotten = _after(forgotten, outcomes.pop(next(iter(outcomes))))
        history = _after(self.history, outcome)
        return replace(self, open=left, outcomes=outcomes, history=history, forgotten=forgotten)

    def parametrized(self, params: Params) -> GovernanceState:
        return replace(self, params=params)

    def ruled(self, swarm: SwarmId | None, policy: Policy) -> GovernanceState:
        return replace(self, policies={**self.policies, swarm: policy})

    def prioritized(self, target: tuple[str, str], priority: str) -> GovernanceState:
        priorities = self.priorities
        if target not in priorities and len(priorities) >= MAX_PRIORITIES:
            priorities = priorities.without(priorities.least())
        return replace(self, priorities=priorities.put(target, priority))

    def directed(self, proposal: ProposalId, directive: Directive) -> GovernanceState:
        directives = self.directives
        if len(directives) >= MAX_DIRECTIVES:
            oldest = next(iter(directives.values())).time_ms
            same = takewhile(lambda one: directives[one].time_ms == oldest, directives)
            directives = directives.without(min(same))
        return replace(self, directives=directives.put(proposal, directive))

    def upgraded(self, version: int) -> GovernanceState:
        return replace(self, protocol_version=version)

    def activated(self) -> GovernanceState:
        return replace(self, governed=True)


def unknown_rules(decided: int, known: int) -> str:
    """Return a message for the operator if the rules version `decided` is above `known`, else an empty string."""
    if decided <= known:
        return ""
    what = f"the federation uses rules version {decided}, but this zenmesh only supports up to version {known}"
    return f"{what}: install a newer version of zenmesh and restart the node; no data has been lost"


def check_version(what: str, since: int, version: int) -> None:
    """Check that rules version `version` supports the feature `what`.

    `since` is the rules version that added the feature. Raises ProtocolViolation if `version` is older.
    """
    if version < since:
        raise ProtocolViolation(
            f"{what} requires rules version {since}, but the federation uses version {version}: run `zenmesh"
            " federation upgrade` to propose `set_protocol_version` first"
        )


def _after(history: Digest, outcome: Outcome) -> Digest:
    """Extend the hash chain of proposal outcomes with `outcome`. `history` is the chain's previous digest."""
    tally = outcome.tally
    row = [
        outcome.proposal.hash, outcome.status.value, tally.approve, tally.reject, tally.abstain, tally.total,
        outcome.height, outcome.time_ms, _VOID if outcome.void else "",
    ]  # fmt: skip
    return tagged_hash("zenmesh/outcome", history, cbor.encode(row))
