"""Injected bugs ("canaries") that the harness must detect. Each is a `Rules` subclass that breaks one guarantee.

Injected bugs live entirely outside the product code. `Scenario.canary` selects one, and the simulator uses that bug's
rules in place of the correct ones. A real bug that breaks the same guarantee would be detected in the same way.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from msgspec.structs import replace

from chaos.canaries.answers import AnswerNotPersisted
from chaos.canaries.archive_repair import RepairLosesRecords
from chaos.canaries.autopilot import ReplacesOnHearsay
from chaos.canaries.booking import BookedAgentLent, BookedTwice
from chaos.canaries.departures import ReviewOutlivesMembership
from chaos.canaries.durability import SendBeforePersist, TornTailAccepted, UnwrittenRecords
from chaos.canaries.fleet_clock import LeaderTrustsOwnClock
from chaos.canaries.founding import PledgeEndsWithTheLink
from chaos.canaries.hosted import (
    CallerAnswersForOwner,
    LostTurnKept,
    PrivateErrorReported,
    RefusedRetryLeaves,
    ReportSentOnce,
    UnknownSessionErased,
)
from chaos.canaries.lending import (
    AgentLentTwice,
    GrantedAgain,
    LateCheckpointWins,
    RetryIgnoresHolder,
    RunningTasksLost,
    StepNotPersisted,
    WaitsForDeadLender,
)
from chaos.canaries.limits import NothingReserved, TurnForgetsLenders
from chaos.canaries.liveness import LostWakeUp
from chaos.canaries.mailboxes import MessageKeyForgotten
from chaos.canaries.memory import UnboundedBuffer
from chaos.canaries.messages import SilentGap
from chaos.canaries.moving import HandoffBeforeFsync, OldEpochAccepted, StaleChunk, StartedBeforeHandoff
from chaos.canaries.network import (
    CarrierNeverReplaced,
    DirectVotesOnly,
    KeepsDeadLink,
    OneStagingArea,
    ProbesBehindData,
)
from chaos.canaries.offers import OffersSentOnce
from chaos.canaries.parties import AnySender, AnySteerer, NoPermit, OpenPermit
from chaos.canaries.questions import RetryAsksAgain
from chaos.canaries.relays import PlaceOutlivesMembership, RelayForgetsMembers
from chaos.canaries.reliance import BlamesUnknownBallot, ClaimsBindForever
from chaos.canaries.sessions import CancelledStateKept, SessionOrderLost
from chaos.canaries.shared_log import AcknowledgesAlone, SuccessorTrustsOwnLog
from chaos.canaries.state import DedupeMissing, MergeForgetsRemove
from chaos.canaries.succession import (
    BackupNotAwaited,
    NoSuccessor,
    OldTermAfterFailover,
    StalledBackupStaysEligible,
    WorkLeftBehind,
)
from chaos.canaries.tallying import BallotAfterDeadline, WeightFromMessage
from chaos.canaries.trust import ClockFromTheFuture, SignatureNotChecked, VectorIgnoresHash
from chaos.canaries.voting import (
    CertificateOfAnotherEpoch,
    CommitAfterLeaving,
    NewViewIgnoresPrepared,
    QuorumLessOne,
    QuorumOfTheReachable,
    TimerNeverResets,
    VoteBeforeFsync,
)
from chaos.coding.canaries import BranchBeforeRecord, CancellationWins, RevisionPaidTwice, SentBackCounts
from chaos.scenarios import founding as fleet
from chaos.scenarios import rollout, shared_tasks
from chaos.scenarios.actions import (
    AnyAction,
    Ask,
    Book,
    ByzantineFault,
    Chat,
    Cheat,
    Crash,
    Cut,
    Deceive,
    Judge,
    Lie,
    Link,
    Move,
    Pay,
    Propose,
    Publish,
    Refund,
    Refusal,
    Refuse,
    Restore,
    Say,
    Send,
    Shuffle,
    Silence,
    Start,
    Step,
    Subscribe,
    Task,
    Trick,
    Turn,
    Twin,
    Verdict,
    Workflow,
    Write,
)
from chaos.scenarios.generator import generate
from chaos.scenarios.hosted import OWNERS, hosted_requests
from chaos.scenarios.messaging import burst
from chaos.scenarios.scenario import Policy, Scenario
from chaos.scenarios.takeovers import lagging_takeovers
from chaos.simulator.rules import Rules
from wire.rng import Rng

FEWEST = 3  # the smallest federation that can show a bug
WITH_A_LIAR, WITH_A_FORK = 4, 5  # the sizes that tolerate a hostile swarm
WITH_MUCH_TO_SAY = 10  # swarms; corruption rarely hits a batch's signature, so that bug needs heavy traffic
HOSTED_S = 10  # the length of a `hosted` scenario
TAKEOVERS_S = 45
HOSTILE = (Cheat, Deceive, Lie, Silence, Twin)  # actions whose host must not be in the core
REPLACED: tuple[AnyAction, ...] = (  # a queen is cut off, keeps writing, is replaced, and comes back
    Cut(at_ms=8_000, sources=("s1",), targets=("s2", "s3", "s1b"), for_ms=25_000),
    *(Write(at_ms=8_500 + 500 * number, host="s1", key=f"late{number}") for number in range(4)),
)
ALL_BOOKED: tuple[AnyAction, ...] = (  # s1 books every agent, and uses few of them
    Book(at_ms=5_000, host="s1", count=6, within_s=20, for_s=30),
)
BOASTED: tuple[AnyAction, ...] = (  # s4 claims longer logs than exist; s1 restarts, then the quorum needs it
    Deceive(at_ms=0, host="s4", lie=ByzantineFault.LONG_LOG, for_ms=60_000),
    Write(at_ms=40_000, host="s1", key="known"),
    Crash(at_ms=50_000, host="s1"),
    Cut(at_ms=50_500, sources=("s1",), targets=("s3",), for_ms=9_000),
    Start(at_ms=51_000, host="s1"),
    Crash(at_ms=59_000, host="s4"),
)
TWO_FACED: tuple[AnyAction, ...] = (  # s4 repeatedly submits two proposals with the same ID
    Deceive(at_ms=0, host="s4", lie=ByzantineFault.TWO_PROPOSALS, for_ms=60_000, rate=0.5),
    *(
        Propose(
            at_ms=2_000 * number,
            host="s4",
            action="set_priority",
            details={"kind": "task", "target": f"two{number}", "priority": "high"},
        )
        for number in range(1, 29)
    ),
)
MOVED: tuple[AnyAction, ...] = (  # agents move between swarms all the time, and every node restarts
    *(Move(at_ms=2_000 + 400 * number, host=f"s{1 + number % 3}") for number in range(100)),
    *(Crash(at_ms=10_000 + 5_000 * number, host=f"s{1 + number % 3}") for number in range(9)),
    *(Start(at_ms=10_500 + 5_000 * number, host=f"s{1 + number % 3}") for number in range(9)),
)
BUSY: tuple[AnyAction, ...] = (  # a write of s1 occupies the link to s3 for ten seconds
    Link(at_ms=20_000, sources=("s1",), targets=("s3",), for_ms=30_000, bytes_per_s=1_500),
    Write(at_ms=21_000, host="s1", key="large", size=16_000),
)
AWAY: tuple[AnyAction, ...] = (  # s3 starts late and fetches a long log from two peers, over slow links
    Crash(at_ms=0, host="s3"),
    *(Write(at_ms=1_000 + 300 * number, host="s1", key=f"large{number % 5}", size=16_000) for number in range(11)),
    Link(at_ms=5_000, sources=("s1", "s2"), targets=("s3",), for_ms=20_000, bytes_per_s=20_000),
    Start(at_ms=6_000, host="s3"),
)
EXPELLED: tuple[AnyAction, ...] = (  # s4 is expelled early
    Propose(at_ms=5_000, host="s1", action="expel", other="s4", details={"reason": "planted"}),
)
OUTLIVED: tuple[AnyAction, ...] = (  # a long turn resumes at s3, and then its first lender comes back
    Crash(at_ms=0, host="s3"),
    Turn(at_ms=4_000, host="s1", takes_ms=50_000),
    Crash(at_ms=8_000, host="s2"),
    Start(at_ms=8_000, host="s3"),
    Start(at_ms=45_000, host="s2"),
)
SAID_LATER: tuple[AnyAction, ...] = (  # the only permitted lender is gone when the next turn is submitted
    Turn(at_ms=4_000, host="s1", targets=("s2",)),
    Crash(at_ms=8_000, host="s2"),
    Say(at_ms=9_000, host="s1"),
)
SPENT_UNSEEN: tuple[AnyAction, ...] = (  # a lender keeps working while it is partitioned, and the turn restarts at s3
    Crash(at_ms=0, host="s3"),
    Turn(at_ms=4_000, host="s1", takes_ms=50_000, max_tokens=2_000),
    Cut(at_ms=6_000, sources=("s2",), targets=("s1", "s3"), for_ms=90_000),
    Start(at_ms=6_000, host="s3"),
)
# s2 is cut off during a slow payment, and the task is retried at s3.
PAID_UNSEEN: tuple[AnyAction, ...] = (
    Crash(at_ms=0, host="s3"),
    Pay(at_ms=4_000, host="s1", takes_ms=45_000),
    Cut(at_ms=7_000, sources=("s2",), targets=("s1", "s3"), for_ms=50_000),
    Start(at_ms=7_000, host="s3"),
)
RESUMED: tuple[AnyAction, ...] = (  # the borrower is killed during a workflow, and then the lender is
    Workflow(at_ms=4_000, host="s1", targets=("s2",), steps=20),
    Crash(at_ms=8_000, host="s1"),
    Start(at_ms=8_500, host="s1"),
    Crash(at_ms=12_000, host="s2"),
    Start(at_ms=12_500, host="s2"),
)
# A lender is killed after its agent has asked a question, and the turn is retried.
ASKED_AGAIN: tuple[AnyAction, ...] = (
    Turn(at_ms=4_000, host="s1", targets=("s2",), conversation="asks", takes_ms=15_000, project="s3"),
    Crash(at_ms=10_000, host="s2"),
    Start(at_ms=11_000, host="s2"),
)
REVIEWED: tuple[AnyAction, ...] = (  # a change is sent back; the owner's node is killed during `git branch`
    Step(at_ms=4_000, host="s1", name="api", other="s2"),
    Step(at_ms=4_500, host="s1", name="client", other="s2", after=("api",)),
    Judge(at_ms=7_000, host="s2", verdict=Verdict.SEND_BACK),
    Judge(at_ms=11_000, host="s2"),
    Crash(at_ms=11_400, host="s2"),
    Start(at_ms=12_000, host="s2"),
)
REVISED: tuple[AnyAction, ...] = (  # a change is sent back twice, and then a cancellation crosses its acceptance
    Step(at_ms=4_000, host="s1", name="api", other="s2", max_tokens=100_000),
    Judge(at_ms=7_000, host="s2", verdict=Verdict.SEND_BACK),
    Judge(at_ms=8_000, host="s2", verdict=Verdict.SEND_BACK),
    Judge(at_ms=14_000, host="s2", cancel_ms=0),
)
REQUESTER_EXPELLED: tuple[AnyAction, ...] = (  # s4 is expelled while its change waits and the owner is down
    Step(at_ms=4_000, host="s4", name="api", other="s2"),
    Crash(at_ms=7_000, host="s2"),
    Propose(at_ms=8_000, host="s1", action="expel", other="s4", details={"reason": "planted"}),
    Start(at_ms=14_000, host="s2"),
)
RETRY_REFUSED: tuple[AnyAction, ...] = (  # a request fails, and has used up the daily limit of its owner
    *(Refuse(at_ms=1_000, host=owner, reason=Refusal.DAILY_LIMIT, for_ms=8_000) for owner in OWNERS),
    Refund(at_ms=1_500, host="s3", key="again", targets=OWNERS, takes_ms=100, failures=1, retries=1),
)
REPORTS_LOST: tuple[AnyAction, ...] = (  # requests end while their owner's messages are unreliable
    *(Refund(at_ms=4_000, host="s3", key=f"lost-{number}", targets=("s2",)) for number in range(3)),
    Shuffle(at_ms=4_500, host="s2", rate=1.0, for_ms=5_000),
)


def turn_after_restore(messages: int) -> tuple[AnyAction, ...]:
    """Return a session whose caller is restored after the first turn, which waits for this many messages."""
    turn = Refund(at_ms=2_000, host="s3", key="before", targets=("s2",), takes_ms=100, session="cart")
    first = replace(turn, messages=messages, resubmits=False)
    return Restore(at_ms=0, host="s3", after_ms=7_000), first, replace(turn, at_ms=9_000, key="after")


KILLED: tuple[AnyAction, ...] = (Crash(at_ms=59_000, host="s1"),)


@dataclass(frozen=True, slots=True, kw_only=True)
class Canary:
    """An injected bug: its description (`what`), its `rules`, and the settings of the scenarios that expose it."""

    name: str
    what: str
    rules: Callable[[Rng], Rules]
    swarms: int = FEWEST
    govern: bool = False
    # Actions added to the random ones; if there are any, s1 gets a backup unless `plain` is set.
    plot: tuple[AnyAction, ...] = ()
    core: tuple[str, ...] | None = None  # the hosts to heal; None: drawn by the seed
    agents: bool | None = None  # whether swarms lend agents; None: drawn by the seed
    lenders: tuple[str, ...] = ()  # with `agents=False`: hosts whose agents get only the tasks in `plot`
    coders: tuple[str, ...] = ()  # the hosts with coding agents; empty: drawn by the seed
    owners: tuple[str, ...] = ()  # the hosts that review changes; empty: drawn by the seed
    projects: tuple[str, ...] = ()  # the hosts that answer questions
    scattered: bool = False  # some hosts cannot be dialled, and addresses change
    plain: bool = False  # all swarms are members from the start, none has a backup, and every queen approves
    relay: bool = False  # the scenario includes a relay
    fleet: bool = False  # use the `founding` scenario instead of random faults
    autopilot: bool = False  # use the `rollout` scenario instead of random faults
    shared: bool = False  # use the `shared` scenario instead of random faults
    damage: bool = False  # use the `damage` scenario instead of random faults
    hosted: bool = False  # use the `hosted` scenario instead of random faults
    takeovers: bool = False  # use the `takeovers` scenario instead of random faults

    def scenario(self, seed: int) -> Scenario | None:
        """Return the scenario that tests this bug with the given seed, or None if the seed is unusable.

        The hosts in `self.core` must converge at the end of the run, so a seed that makes one of them hostile is
        unusable.
        """
        if self.hosted:
            short = hosted_requests(seed, self.swarms, HOSTED_S)
            if (short.expect or short.backups) and any(isinstance(action, Restore) for action in self.plot):
                return None
            actions = sorted([*short.actions, *self.plot], key=lambda action: action.at_ms)
            return replace(short, canary=self.name, actions=tuple(actions), settle_s=60)
        if self.takeovers:
            return replace(lagging_takeovers(seed, self.swarms, TAKEOVERS_S), canary=self.name)
        if self.damage:
            return replace(shared_tasks.damaged_archives(seed, self.swarms), canary=self.name)
        if self.shared:
            return replace(shared_tasks.shared_tasks(seed, self.swarms), canary=self.name)
        if self.autopilot:
            return replace(rollout.rollout(seed, self.swarms), canary=self.name)
        if self.fleet:
            return replace(fleet.founding(seed, self.swarms), canary=self.name)
        backups = () if self.plain else ("s1",) if self.plot else None
        drawn = generate(
            seed, self.swarms, govern=self.govern, backups=backups, agents=self.agents, scattered=self.scattered
        )
        if {*(self.core or ())} & {action.host for action in drawn.actions if isinstance(action, HOSTILE)}:
            return None
        actions = sorted([*drawn.actions, *self.plot], key=lambda action: action.at_ms)
        planted = replace(drawn, canary=self.name, actions=tuple(actions), core=self.core, relay=self.relay)
        planted = replace(planted, projects=self.projects, agents=self.lenders or drawn.agents)
        planted = replace(planted, coders=self.coders, private=()) if self.coders else planted
        planted = replace(planted, owners=self.owners) if self.owners else planted
        return replace(planted, late=(), policy=Policy.APPROVE) if self.plain else planted


def cheating(trick: Trick) -> tuple[AnyAction, ...]:
    """Return the actions that make host s4 forge one kind of message for the whole run."""
    return (Cheat(at_ms=0, host="s4", trick=trick, for_ms=60_000),)


CANARIES: dict[str, Canary] = {
    canary.name: canary
    for canary in (
        Canary(
            name="send-before-persist",
            what="messages are sent before their records are durable",
            rules=SendBeforePersist,
        ),
        Canary(
            name="unwritten-records",
            what="records are reported as durable, but never written",
            rules=UnwrittenRecords,
        ),
        Canary(name="torn-tail-accepted", what="a damaged journal is treated as complete", rules=TornTailAccepted),
        Canary(name="lost-wake-up", what="a node never requests the batches that it missed", rules=LostWakeUp),
        Canary(name="merge-forgets-remove", what="removals in a batch are ignored", rules=MergeForgetsRemove),
        Canary(name="dedupe-missing", what="a duplicate batch is applied again", rules=DedupeMissing),
        Canary(
            name="unbounded-buffer",
            what="a connection's old clock samples are never discarded",
            rules=UnboundedBuffer,
        ),
        Canary(
            name="clock-from-the-future",
            what="the clock accepts timestamps far in the future",
            rules=ClockFromTheFuture,
        ),
        Canary(
            name="version-vector-ignores-hash",
            what="two logs of the same length are assumed to have the same contents",
            rules=VectorIgnoresHash,
            swarms=WITH_A_LIAR,
        ),
        Canary(
            name="signature-not-checked",
            what="every signature is accepted",
            rules=SignatureNotChecked,
            swarms=WITH_MUCH_TO_SAY,
        ),
        Canary(
            name="vote-before-fsync",
            what="votes are sent before they are durable",
            rules=VoteBeforeFsync,
            govern=True,
        ),
        Canary(
            name="new-view-ignores-prepared",
            what="a new view ignores the prepared block",
            rules=NewViewIgnoresPrepared,
            swarms=WITH_A_FORK,
            govern=True,
        ),
        Canary(
            name="quorum-less-one", what="the quorum threshold is one vote too low", rules=QuorumLessOne, govern=True
        ),
        Canary(
            name="commit-after-leaving",
            what="COMMIT is sent in an abandoned view",
            rules=CommitAfterLeaving,
            swarms=WITH_A_LIAR,
            govern=True,
        ),
        Canary(
            name="certificate-of-another-epoch",
            what="a certificate from the previous epoch is accepted",
            rules=CertificateOfAnotherEpoch,
            govern=True,
        ),
        Canary(
            name="quorum-of-the-reachable",
            what="the quorum counts only reachable members",
            rules=QuorumOfTheReachable,
            swarms=WITH_A_LIAR,
            govern=True,
        ),
        Canary(
            name="ballot-after-the-deadline",
            what="ballots are counted after the deadline",
            rules=BallotAfterDeadline,
            swarms=WITH_A_FORK,
            govern=True,
        ),
        Canary(
            name="weight-from-the-message",
            what="a ballot is counted with the weight that it claims",
            rules=WeightFromMessage,
            govern=True,
        ),
        Canary(
            name="timer-never-resets",
            what="the view timeout is never reset",
            rules=TimerNeverResets,
            swarms=WITH_A_LIAR,
            govern=True,
        ),
        Canary(
            name="old-term-after-failover",
            what="a replaced queen's writes are still accepted",
            rules=OldTermAfterFailover,
            swarms=WITH_A_LIAR,
            govern=True,
            plot=REPLACED,
        ),
        Canary(
            name="successor-never-comes",
            what="a backup never takes over",
            rules=NoSuccessor,
            govern=True,
            plot=KILLED,
            core=("s2", "s3", "s1b"),
        ),
        Canary(
            name="work-left-behind",
            what="a backup takes over as queen but loses the previous queen's tasks",
            rules=WorkLeftBehind,
            govern=True,
            agents=True,
            plot=(Task(at_ms=58_900, host="s1"), *KILLED),
            core=("s2", "s3", "s1b"),
        ),
        Canary(
            name="backup-not-awaited",
            what="a queen acknowledges a change that an eligible backup lacks",
            rules=BackupNotAwaited,
            takeovers=True,
        ),
        Canary(
            name="stalled-backup-stays-eligible",
            what="a backup that lacks acknowledged changes takes over",
            rules=StalledBackupStaysEligible,
            takeovers=True,
        ),
        Canary(
            name="result-of-a-bystander",
            what="any member can submit the result of a task",
            rules=AnySender,
            swarms=WITH_A_LIAR,
            agents=True,
            plot=cheating(Trick.FALSE_RESULTS),
            plain=True,
        ),
        Canary(
            name="effect-for-a-bystander",
            what="any member can get permission to run a task's once-only actions",
            rules=AnySender,
            swarms=WITH_A_LIAR,
            agents=True,
            plot=cheating(Trick.STOLEN_EFFECTS),
            plain=True,
        ),
        Canary(
            name="words-of-a-bystander",
            what="any member can steer a task's agent",
            rules=AnySteerer,
            swarms=WITH_A_LIAR,
            agents=False,
            coders=("s2", "s3"),
            plot=(*cheating(Trick.FALSE_WORDS), Turn(at_ms=4_000, host="s1", takes_ms=20_000)),
            plain=True,
        ),
        Canary(
            name="move-without-a-permit",
            what="any member can move an agent to another swarm",
            rules=NoPermit,
            swarms=WITH_A_LIAR,
            agents=True,
            plot=cheating(Trick.PUSHED_AGENTS),
            plain=True,
        ),
        Canary(
            name="move-ignores-demands",
            what="an agent moves to a swarm that its borrower did not allow",
            rules=OpenPermit,
            swarms=WITH_A_LIAR,
            agents=True,
            plot=MOVED,
            plain=True,
        ),
        Canary(
            name="agent-lent-twice",
            what="a lender forgets that an agent is already leased",
            rules=AgentLentTwice,
            agents=True,
        ),
        Canary(
            name="booked-agent-lent",
            what="a booked agent is lent to another borrower",
            rules=BookedAgentLent,
            agents=True,
            plot=ALL_BOOKED,
            plain=True,
        ),
        Canary(name="booked-twice", what="a lender books the same time window twice", rules=BookedTwice, agents=True),
        Canary(name="granted-again", what="effect grants are lost on restart", rules=GrantedAgain, agents=True),
        Canary(
            name="retry-ignores-holder",
            what="a retry repeats a once-only action while an earlier attempt is still running it",
            rules=RetryIgnoresHolder,
            agents=False,
            lenders=("s2", "s3"),
            plot=PAID_UNSEEN,
            plain=True,
        ),
        Canary(
            name="step-not-persisted",
            what="a step is acknowledged before it is durable",
            rules=StepNotPersisted,
            agents=False,
            lenders=("s2",),
            plot=RESUMED,
            plain=True,
        ),
        Canary(
            name="handoff-before-fsync",
            what="HANDOFF is sent before it is durable",
            rules=HandoffBeforeFsync,
            agents=True,
            plot=MOVED,
            plain=True,
        ),
        Canary(
            name="started-before-handoff",
            what="the destination starts an agent before HANDOFF",
            rules=StartedBeforeHandoff,
            agents=True,
            plot=MOVED,
            plain=True,
        ),
        Canary(
            name="late-checkpoint-wins",
            what="a lost lender's late checkpoint replaces a newer one",
            rules=LateCheckpointWins,
            govern=True,
            agents=False,
            coders=("s2", "s3"),
            plot=OUTLIVED,
            plain=True,
        ),
        Canary(
            name="turn-forgets-lenders",
            what="a turn from `task say` does not inherit --to",
            rules=TurnForgetsLenders,
            agents=False,
            coders=("s2", "s3"),
            plot=SAID_LATER,
            plain=True,
        ),
        Canary(
            name="nothing-reserved",
            what="a retry spends budget that an unreachable lender may already have used",
            rules=NothingReserved,
            agents=False,
            coders=("s2", "s3"),
            plot=SPENT_UNSEEN,
            plain=True,
        ),
        Canary(
            name="retry-asks-again",
            what="a retried turn repeats its question to another project and is charged twice",
            rules=RetryAsksAgain,
            agents=False,
            coders=("s2",),
            projects=("s3",),
            plot=ASKED_AGAIN,
            plain=True,
        ),
        Canary(
            name="answer-not-persisted",
            what="a borrower acknowledges the answer to a question before the answer is on disk",
            rules=AnswerNotPersisted,
            agents=True,
            plot=(
                Ask(at_ms=4_000, host="s1", after_ms=4_000),
                Crash(at_ms=8_050, host="s1"),
                Start(at_ms=9_000, host="s1"),
            ),
            plain=True,
        ),
        Canary(
            name="message-key-forgotten",
            what="a borrower stores a repeated message again after it has restarted",
            rules=MessageKeyForgotten,
            agents=True,
            plot=(
                Send(at_ms=4_000, host="s1", every_ms=4_000),
                Crash(at_ms=9_000, host="s1"),
                Start(at_ms=10_000, host="s1"),
            ),
            plain=True,
        ),
        Canary(
            name="cancelled-state-kept",
            what="a cancelled task changes the state of its session",
            rules=CancelledStateKept,
            agents=True,
            plot=(Chat(at_ms=4_000, host="s1", interrupts=True),),
            plain=True,
        ),
        Canary(
            name="session-order-lost",
            what="the waiting tasks of a session run in the wrong order",
            rules=SessionOrderLost,
            agents=True,
            plot=(Chat(at_ms=4_000, host="s1", every_ms=200),),
            plain=True,
        ),
        Canary(
            name="silent-gap",
            what="a subscriber is not told about the messages that it missed",
            rules=SilentGap,
            agents=False,
            plot=(
                Subscribe(at_ms=0, host="s2", pause_ms=10_000),
                Publish(at_ms=4_000, host="s1"),
                *burst("s1", 5_000),
            ),
            plain=True,
        ),
        Canary(
            name="sent-back-counts",
            what="a plan step starts even though the reviewer sent back the change that it depends on",
            rules=SentBackCounts,
            agents=False,
            owners=("s2",),
            plot=REVIEWED,
            plain=True,
        ),
        Canary(
            name="revision-paid-twice",
            what="a requester is charged for the same revision each time it is reported",
            rules=RevisionPaidTwice,
            agents=False,
            owners=("s2",),
            plot=REVISED,
            plain=True,
        ),
        Canary(
            name="cancellation-wins",
            what="a requester ignores an acceptance that was sent before its cancellation arrived",
            rules=CancellationWins,
            agents=False,
            owners=("s2",),
            plot=REVISED,
            plain=True,
        ),
        Canary(
            name="review-outlives-membership",
            what="a change remains in review after its borrower is expelled",
            rules=ReviewOutlivesMembership,
            swarms=5,
            govern=True,
            agents=False,
            owners=("s2",),
            plot=REQUESTER_EXPELLED,
            plain=True,
        ),
        Canary(
            name="branch-before-record",
            what="an acceptance is persisted only after its branch is created",
            rules=BranchBeforeRecord,
            agents=False,
            owners=("s2",),
            plot=REVIEWED,
            plain=True,
        ),
        Canary(
            name="stale-chunk",
            what="an incremental copy keeps a stale chunk",
            rules=StaleChunk,
            agents=True,
            plot=MOVED,
            plain=True,
        ),
        Canary(
            name="old-epoch-accepted",
            what="a restart resumes agents that had moved away",
            rules=OldEpochAccepted,
            agents=True,
            plot=MOVED,
            plain=True,
        ),
        Canary(
            name="tasks-under-way-lost", what="running tasks are lost on restart", rules=RunningTasksLost, agents=True
        ),
        Canary(
            name="waits-for-the-dead",
            what="a borrower waits forever for a lost lender",
            rules=WaitsForDeadLender,
            agents=True,
        ),
        Canary(
            name="claims-bind-for-ever",
            what="a queen stops signing because of a peer's unproven claim",
            rules=ClaimsBindForever,
            swarms=WITH_A_LIAR,
            govern=True,
            plot=BOASTED,
            core=("s1", "s2", "s3"),
            plain=True,
        ),
        Canary(
            name="blame-by-what-is-known",
            what="a ballot on an unknown proposal counts as an offence",
            rules=BlamesUnknownBallot,
            swarms=WITH_A_LIAR,
            govern=True,
            plot=TWO_FACED,
            plain=True,
        ),
        Canary(
            name="votes-over-direct-links",
            what="votes are not sent over relayed connections",
            rules=DirectVotesOnly,
            swarms=WITH_A_FORK,
            govern=True,
            scattered=True,
        ),
        Canary(
            name="connection-to-a-dead-link",
            what="a new connection does not replace a dead one",
            rules=KeepsDeadLink,
            swarms=WITH_A_LIAR,
            scattered=True,
        ),
        Canary(
            name="carrier-never-replaced",
            what="a relayed connection never switches to another relaying member",
            rules=CarrierNeverReplaced,
            swarms=WITH_A_FORK,
            scattered=True,
        ),
        Canary(
            name="relay-place-outlives-membership",
            what="a relay keeps serving a node whose swarm was expelled",
            rules=PlaceOutlivesMembership,
            swarms=WITH_A_LIAR,
            govern=True,
            plot=EXPELLED,
            plain=True,
            relay=True,
        ),
        Canary(
            name="relay-forgets-members",
            what="a restarted relay accepts an outdated membership",
            rules=RelayForgetsMembers,
            swarms=WITH_A_LIAR,
            govern=True,
            plot=EXPELLED,
            plain=True,
            relay=True,
        ),
        Canary(
            name="probes-behind-bulk-data",
            what="probes are queued behind bulk data",
            rules=ProbesBehindData,
            plot=BUSY,
            plain=True,
        ),
        Canary(
            name="founded-twice",
            what="a machine supports a second founder when the first is unreachable",
            rules=PledgeEndsWithTheLink,
            swarms=5,
            fleet=True,
        ),
        Canary(
            name="offers-sent-once",
            what="offers that arrive before the chain lists their sender are lost",
            rules=OffersSentOnce,
            swarms=5,
            fleet=True,
        ),
        Canary(
            name="replaced-on-hearsay",
            what="a voter approves the replacement of another voter without observing its failure",
            rules=ReplacesOnHearsay,
            swarms=6,
            autopilot=True,
        ),
        Canary(
            name="leader-trusts-own-clock",
            what="shared tasks expire by the leader's clock, whatever the other voters' clocks show",
            rules=LeaderTrustsOwnClock,
            shared=True,
        ),
        Canary(
            name="acknowledged-alone",
            what="the leader of the shared tasks replies before a majority has its entries",
            rules=AcknowledgesAlone,
            shared=True,
        ),
        Canary(
            name="successor-reads-no-majority",
            what="a new leader of the shared tasks continues from its own log",
            rules=SuccessorTrustsOwnLog,
            shared=True,
        ),
        Canary(
            name="repair-loses-records",
            what="the repair of a voter's archive restores the tasks, but not their once-only records",
            rules=RepairLosesRecords,
            swarms=3,
            damage=True,
        ),
        Canary(
            name="refused-retry-leaves",
            what="a retry that the owner of a hosted agent refuses goes to another owner",
            rules=RefusedRetryLeaves,
            plot=RETRY_REFUSED,
            hosted=True,
        ),
        Canary(
            name="private-error-reported",
            what="the caller of a hosted agent receives an error that was not written for it",
            rules=PrivateErrorReported,
            hosted=True,
        ),
        Canary(
            name="caller-answers-for-owner",
            what="the caller of a hosted agent can answer the owner's questions",
            rules=CallerAnswersForOwner,
            plot=(Refund(at_ms=2_000, host="s4", key="mine", targets=OWNERS, asks_owner=True),),
            swarms=WITH_A_LIAR,
            hosted=True,
        ),
        Canary(
            name="report-sent-once",
            what="the owner of a hosted agent does not repeat a lost report",
            rules=ReportSentOnce,
            plot=REPORTS_LOST,
            hosted=True,
        ),
        Canary(
            name="unknown-session-erased",
            what="a restored caller erases a hosted session that it has no record of",
            rules=UnknownSessionErased,
            plot=turn_after_restore(0),
            hosted=True,
        ),
        Canary(
            name="lost-turn-kept",
            what="a turn that its caller has lost blocks a hosted session forever",
            rules=LostTurnKept,
            plot=turn_after_restore(100),
            hosted=True,
        ),
        Canary(
            name="one-staging-area",
            what="entries from several peers share one staging area",
            rules=OneStagingArea,
            plot=AWAY,
            plain=True,
        ),
    )
}
