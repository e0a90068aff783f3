"""The checkers that verify a run's invariants, one per module. A new checker must be added to `ALL`.

    replication/   the replicated logs and published messages
    consensus/     PBFT and governance
    federation/    failover, fleets, rollouts, penalties and resource limits
    tasks/         leases, tasks, moves and takeovers
    workers/       steps, once-only actions, answers, messages, sessions, shared tasks and hosted agents

The checkers for coding agents are in `chaos.coding.checkers`.

A checker inspects the nodes' state and output, never their status reports. `base` defines the hooks of a checker, and
`panel` calls them. The first line of each module names the properties that it checks. Safety properties (`S`) must
always hold, and liveness properties (`L`) must hold eventually:

    S1   honest nodes decide the same blocks
    S2   a decided block is valid and signed by a quorum
    S3   an honest queen never equivocates, not even after a restart
    S4   a message is sent only after the data that it depends on is durable
    S5   a COMMIT is sent only after its block is durable
    S6   views, epochs, terms, sequence numbers and timestamps never decrease
    S7   votes are weighted according to their epoch
    S8   each height has one state, and outcomes are determined by the chain
    S9   no honest node is blamed or convicted
    S10  the same log always produces the same state
    S11  every record is signed by its owner
    S12  no records are accepted for a term that has ended
    S15  a node that cannot reach a quorum makes no commitment to other nodes
    S16  buffers stay within their limits
    L1   every submitted transaction is decided
    L2   every proposal is closed
    L3   replicas converge
    L4   a backup replaces a lost queen
    L6   a node that is behind, or lost its disk, catches up
    L7   a queen that equivocated is convicted

The "core" is the set of hosts that are healed when the faults end, and that must then converge. The "ledger" is the
simulator's reference chain (`chaos.simulator.reference_chain`).
"""

from __future__ import annotations

from chaos.checkers.base import Checker, Violation
from chaos.checkers.consensus.certified import Certified
from chaos.checkers.consensus.convicted import Convicted
from chaos.checkers.consensus.decided import Decided
from chaos.checkers.consensus.membership import OneChain
from chaos.checkers.consensus.minority import MinorityRefuses
from chaos.checkers.consensus.monotonic_views import MonotonicViews
from chaos.checkers.consensus.one_vote import OneVote
from chaos.checkers.consensus.progress import Progress
from chaos.checkers.consensus.tallied import Tallied
from chaos.checkers.consensus.view_change import ViewChangeSafety
from chaos.checkers.consensus.vote_first import VoteFirst
from chaos.checkers.federation.bounds import Bounds
from chaos.checkers.federation.fenced import Fenced
from chaos.checkers.federation.no_false_blame import NoFalseBlame
from chaos.checkers.federation.relay_places import RelayPlaces
from chaos.checkers.federation.succession import Succession
from chaos.checkers.panel import OWN_INVARIANTS, Broken, Panel
from chaos.checkers.replication.agreement import Agreement
from chaos.checkers.replication.authenticity import Authentic
from chaos.checkers.replication.clock_isolation import ClockIsolation
from chaos.checkers.replication.convergence import Convergence, converged
from chaos.checkers.replication.durability import Acknowledged, DurableFirst
from chaos.checkers.replication.durable_acks import DurableAcks
from chaos.checkers.replication.durable_reads import DurableReads
from chaos.checkers.replication.messages import Delivered
from chaos.checkers.replication.monotone import Monotone
from chaos.checkers.replication.once import Once
from chaos.checkers.tasks.bookings import Booked
from chaos.checkers.tasks.demands import Demands
from chaos.checkers.tasks.departures import NothingKept
from chaos.checkers.tasks.lending import Finished, Lent
from chaos.checkers.tasks.limits import Budgeted, Confined
from chaos.checkers.tasks.moves import Moved
from chaos.checkers.tasks.offers import OffersKnown
from chaos.checkers.tasks.parties import Authorized
from chaos.checkers.tasks.takeovers import Inherited, Survives
from chaos.checkers.workers.answers import AnswersFinal
from chaos.checkers.workers.effects import ChargedOnce
from chaos.checkers.workers.mailboxes import ReceivedOnce
from chaos.checkers.workers.sessions import SessionsOrdered
from chaos.checkers.workers.steps import StepsKept
from chaos.coding.checkers.conversations import Continued
from chaos.coding.checkers.questions import PaidOnce
from chaos.coding.checkers.requests import RequestsAgree
from chaos.coding.checkers.reviews import Reviewed
from chaos.coding.checkers.steering import Heard

ALL: tuple[type[Checker], ...] = (
    DurableReads,
    Agreement,
    Authentic,
    Monotone,
    Once,
    ClockIsolation,
    DurableFirst,
    DurableAcks,
    Certified,
    Decided,
    Tallied,
    OneChain,
    OneVote,
    Fenced,
    VoteFirst,
    MonotonicViews,
    ViewChangeSafety,
    Convicted,
    MinorityRefuses,
    NoFalseBlame,
    Bounds,
    RelayPlaces,
    Acknowledged,
    Lent,
    ChargedOnce,
    StepsKept,
    Booked,
    Moved,
    Authorized,
    Demands,
    Confined,
    Budgeted,
    PaidOnce,
    AnswersFinal,
    ReceivedOnce,
    SessionsOrdered,
    Continued,
    Heard,
    Reviewed,
    RequestsAgree,
    NothingKept,
    Finished,
    Inherited,
    Survives,
    Progress,
    Succession,
    Convergence,
    OffersKnown,
    Delivered,
)

__all__ = ["ALL", "OWN_INVARIANTS", "Broken", "Checker", "Panel", "Violation", "converged"]
