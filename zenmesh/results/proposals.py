"""Proposals, votes and decisions."""

from typing import Any, Literal, NotRequired, TypedDict

from zenmesh.results.common import Hash, Hex, Id

Subject = Literal["RESOURCE_ALLOCATION", "PRIORITY_CHANGE", "FEDERATION_POLICY", "CUSTOM"]
Choice = Literal["APPROVE", "REJECT", "ABSTAIN"]


class Tally(TypedDict):
    """The votes on a proposal, summed by voting weight."""

    approve: int
    """The weight that voted to approve."""
    reject: int
    """The weight that voted to reject."""
    abstain: int
    """The weight that abstained."""
    total: int
    """The weight of all eligible voters. The target of an expulsion is not counted."""


class Ballot(TypedDict):
    """One queen's vote on a proposal."""

    voter: NotRequired[str]
    """The voter's name. Omitted in a decision with a proof, which contains only IDs."""
    voter_id: Id
    """The voter's swarm ID."""
    choice: Choice
    """How the queen voted."""
    reason: str | None
    """The reason that the voter gave; null if there is none."""


class _Proposal(TypedDict):
    proposal: Id
    """The proposal ID."""
    proposer_id: Id
    """The ID of the swarm that made the proposal."""
    subject: Subject
    """The category of the proposal."""
    action: str
    """The proposed action. With the subject `CUSTOM`, a name that the proposer chose."""
    details: dict[str, Any]
    """The action's parameters. Swarms are identified by ID."""
    created_ms: int
    """When the proposal was created, by the proposer's clock."""
    deadline_ms: int
    """When voting closes."""
    tally: Tally
    """The weighted vote count."""


class OpenProposal(_Proposal):
    """A proposal that is open for voting."""

    proposer: str
    """The name of the swarm that made the proposal."""
    left_s: float
    """The seconds until voting closes, by the chain's clock."""
    status: Literal["OPEN"]
    """Always `OPEN`."""
    height: int
    """The height of the block that opened the proposal."""
    ballots: dict[str, Choice]
    """The votes so far, by swarm name."""
    waits_for: list[str]
    """The voters that have not voted yet."""
    votes: NotRequired[list[Ballot]]
    """The votes so far, with their reasons."""
    adopts_rules: NotRequired[int]
    """The newer rules version that the federation adopts if it approves this proposal."""


class Proposals(TypedDict):
    """The result of `proposals`."""

    proposals: list[OpenProposal]
    """The proposals that are open for voting."""


class Proposed(TypedDict):
    """Confirmation that a proposal was recorded in the federation's chain."""

    proposal: Id
    """The proposal ID."""
    height: int
    """The height of the block that opened the proposal."""
    adopts_rules: NotRequired[int]
    """The newer rules version that the federation adopts if it approves this proposal."""


class _Decided(_Proposal):
    status: Literal["APPROVED", "REJECTED", "EXPIRED"]
    """The outcome. `EXPIRED` means that the deadline passed without a decision."""
    void: str | None
    """Why an approved action had no effect; otherwise null."""
    height: int
    """The height of the block that decided the proposal."""
    decided_ms: int
    """The time of that block."""
    votes: list[Ballot] | None
    """The votes cast before the decision; null if their blocks are unavailable."""


class Decision(_Decided):
    """A proposal that was decided."""

    proposer: str
    """The name of the swarm that made the proposal."""
    certificate: Hex | None
    """The quorum certificate of the block, in hex; null if this node skipped that block."""
    custom_proposal: NotRequired[Hex]
    """The ID of the custom proposal that was rejected or expired together with this rules upgrade."""


class Decisions(TypedDict):
    """A list of decisions."""

    decisions: list[Decision]
    """The matching decisions among the last 1,024, oldest first."""


class FollowedDecision(Decision):
    """A decision with its position in the chain. Decisions are ordered by `height`, then by `index`."""

    index: int
    """The decision's position within its block, starting at 0."""


class FollowedDecisions(TypedDict):
    """The next page of decisions, for a client that is following them as they are made."""

    decisions: list[FollowedDecision]
    """Every decision in those blocks, in order."""
    next: int
    """The height to pass as `since` in the next request."""


class ProofStep(TypedDict):
    """One block in the proof of a decision."""

    block: Hex
    """The encoded block, in hex."""
    certificate: Hex
    """The block's quorum certificate, in hex."""
    state: NotRequired[Hex]
    """The encoded state before this block, in hex. It replaces the blocks that the proof omits."""


class CertifiedDecision(_Decided):
    """A decision, with the quorum certificate of the block that contains it."""

    federation_id: Hash
    """The federation's ID, in hex."""
    federation_name: str
    """The federation's display name."""
    certificate: Hex
    """The quorum certificate of the block, in hex."""


class ProvenDecision(CertifiedDecision):
    """A decision with its proof, which `zenmesh verify` can check against the federation's genesis."""

    proof: list[ProofStep]
    """The certified blocks that link the genesis to the decision."""


class Voted(TypedDict):
    """Confirmation of this queen's vote on a proposal."""

    proposal: Id
    """The proposal ID."""
    choice: Choice
    """How this queen voted."""
    reason: str | None
    """The reason given with the vote; null if there is none."""
    kept: NotRequired[bool]
    """With `keep`: whether the vote is stored until a quorum is reachable."""
    adopts_rules: NotRequired[int]
    """The newer rules version that the federation adopts if it approves this proposal."""


class WaitingProposal(TypedDict):
    """An open proposal, with the votes that are still missing."""

    proposal: Id
    """The proposal ID."""
    proposer: str
    """The name of the swarm that made the proposal."""
    subject: Subject
    """The category of the proposal."""
    action: str
    """The proposed action. With the subject `CUSTOM`, a name that the proposer chose."""
    details: dict[str, Any]
    """The action's parameters. Swarms are identified by ID."""
    waits_for: list[str]
    """The voters that have not voted yet."""
    left_s: float
    """The seconds until voting closes, by the chain's clock."""
    own_vote: Literal["due", "kept", "counted", "none"]
    """The status of this node's vote. `due` means not cast yet; `kept`, cast but not yet on the chain."""
    adopts_rules: NotRequired[int]
    """The newer rules version that the federation adopts if it approves this proposal."""
