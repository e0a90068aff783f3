"""The actions of a scenario. Each is a small JSON object with `do` and `at_ms`.

Times are virtual milliseconds from the start of the faults. Hosts are named by swarm (`s1`, `s2`, …); a twin of `s2`
is `s2'`. A role (`chaos.scenarios.roles`) can be used in place of a host. An action that does not apply, such as
crashing a stopped host, has no effect and is reported as skipped. Any subset of a scenario's actions is therefore a
valid scenario, which the minimizer relies on.

A field that is `UNSET` is omitted from the JSON, so adding such a field does not change existing files or digests.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Annotated, Any

from msgspec import UNSET, Meta, Struct, UnsetType

from consensus.governance.actions import Priority

Count = Annotated[int, Meta(ge=0)]
Millis = Annotated[int, Meta(ge=0)]
Probability = Annotated[float, Meta(ge=0, le=1)]
Name = Annotated[str, Meta(min_length=1, max_length=64)]
Detail = Any  # a JSON value


class Action(Struct, frozen=True, kw_only=True, tag_field="do", forbid_unknown_fields=True):
    """The base class of scenario actions. `at_ms` is the virtual time at which the action is performed."""

    at_ms: Millis


class Left(StrEnum):
    """What a crash does to writes that have not been synced (see `chaos.simulator.disk`)."""

    KILL = "kill"
    POWER_CUT = "power-cut"
    TEAR = "tear"


class Crash(Action, frozen=True, kw_only=True, tag="crash"):
    """Crash a host's process.

    `steps` is the number of disk calls and effects that the process performs before it crashes, so 0 crashes it
    immediately. If `for_ms` is set, the process restarts after that time.
    """

    host: str
    leaves: Left = Left.KILL
    steps: Count = 0
    for_ms: Millis | UnsetType = UNSET


class Start(Action, frozen=True, kw_only=True, tag="start"):
    """Start a process that is down."""

    host: str


class Stop(Action, frozen=True, kw_only=True, tag="stop"):
    """Stop a process cleanly."""

    host: str


class Pause(Action, frozen=True, kw_only=True, tag="pause"):
    """Freeze a process, as SIGSTOP or a VM migration does. Incoming events are queued."""

    host: str
    for_ms: Millis


class Lag(Action, frozen=True, kw_only=True, tag="lag"):
    """Simulate a busy machine by delaying every event on the host by `ms` milliseconds."""

    host: str
    ms: Millis
    for_ms: Millis


class Cut(Action, frozen=True, kw_only=True, tag="cut"):
    """Block traffic from `sources` to `targets`, and in both directions if `both` is set."""

    sources: tuple[str, ...]
    targets: tuple[str, ...]
    for_ms: Millis
    both: bool = True


class Clog(Action, frozen=True, kw_only=True, tag="clog"):
    """Hold back all traffic from `sources` to `targets`, then deliver it in order in a single burst."""

    sources: tuple[str, ...]
    targets: tuple[str, ...]
    for_ms: Millis


class Link(Action, frozen=True, kw_only=True, tag="link"):
    """Degrade the links between `sources` and `targets`, in both directions. Probabilities are per message.

    `corrupt` breaks the connection, as a failed integrity check does. `duplicate` and `reorder` apply only to gossip,
    because streams are reliable and ordered.
    """

    sources: tuple[str, ...]
    targets: tuple[str, ...]
    for_ms: Millis
    delay_ms: Millis = 1
    jitter_ms: Millis = 0
    bytes_per_s: Annotated[int, Meta(ge=1)] | None = None
    loss: Probability = 0.0
    corrupt: Probability = 0.0
    duplicate: Probability = 0.0
    reorder: Probability = 0.0


class Hangup(Action, frozen=True, kw_only=True, tag="hangup"):
    """Break the connection between two hosts. They can reconnect immediately."""

    host: str
    other: str


class Roam(Action, frozen=True, kw_only=True, tag="roam"):
    """Change a host's address, as a new VPN or Wi-Fi does. Its connections die silently."""

    host: str


class DiskFault(StrEnum):
    """The kinds of disk fault."""

    FULL = "full"
    FSYNC_ERROR = "fsync-error"
    BIT_ROT = "bit-rot"
    LOST = "lost"
    ROLLBACK = "rollback"
    SHARED_ARCHIVE = "shared-archive"


class Disk(Action, frozen=True, kw_only=True, tag="disk"):
    """Inject a disk fault.

    `full` and `fsync-error` end after `for_ms`, and the other faults are permanent. `rollback` restores the disk to
    its state at the host's last start. `lost` and `rollback` apply only to a host that is down.
    """

    host: str
    fault: DiskFault
    for_ms: Millis = 5_000


class Restore(Action, frozen=True, kw_only=True, tag="restore"):
    """Export a host's home. After `after_ms`, restore that archive, and begin a new term."""

    host: str
    after_ms: Millis = 10_000


class Clock(Action, frozen=True, kw_only=True, tag="clock"):
    """Inject a clock fault.

    The wall clock is offset by `skew_ms` and may be `frozen`. Both the wall clock and the monotonic clock run
    `drift_ppm` too fast. The clocks are corrected after `for_ms`, or never if `for_ms` is None.
    """

    host: str
    skew_ms: int = 0
    drift_ppm: Annotated[int, Meta(ge=-500_000, le=1_000_000)] = 0
    frozen: bool = False
    for_ms: Millis | None = None


class Twin(Action, frozen=True, kw_only=True, tag="twin"):
    """Start a twin: a second host with the keys of `host` and a copy of its disk, as if its home were copied."""

    host: str


class Silence(Action, frozen=True, kw_only=True, tag="silence"):
    """A host deliberately stops sending messages to the hosts in `towards`."""

    host: str
    towards: tuple[str, ...]
    for_ms: Millis


class Lie(Action, frozen=True, kw_only=True, tag="lie"):
    """A host corrupts, replays or inflates its outgoing messages. `rate` is the probability for each message."""

    host: str
    rate: Probability
    for_ms: Millis


class ByzantineFault(StrEnum):
    """The kinds of Byzantine fault of a queen (see `chaos.faults.byzantine`)."""

    TWO_BLOCKS = "two-blocks"
    TWO_VOTES = "two-votes"
    TWO_BALLOTS = "two-ballots"
    HEAVY_BALLOTS = "heavy-ballots"
    NO_CERTIFICATES = "no-certificates"
    NO_BODIES = "no-bodies"
    FALSE_LOCK = "false-lock"
    DENIED_LOCK = "denied-lock"
    FALSE_BASE = "false-base"
    OLD_VIEW = "old-view"
    UNBOUND_VIEW = "unbound-view"
    ACCUSES = "accuses"
    LONG_CHAIN = "long-chain"
    LONG_LOG = "long-log"
    LARGE_BLOCKS = "large-blocks"
    JUST_IN_TIME = "just-in-time"
    EMPTY_PROMISES = "empty-promises"
    TWO_PROPOSALS = "two-proposals"


class Deceive(Action, frozen=True, kw_only=True, tag="deceive"):
    """A queen sends false but validly signed messages of one kind.

    `rate` is the probability that a message is falsified, and applies to each recipient separately.
    """

    host: str
    lie: ByzantineFault
    for_ms: Millis
    rate: Probability = 1.0


class Trick(StrEnum):
    """The kinds of forged message about tasks (see `chaos.faults.forged_work`)."""

    FALSE_RESULTS = "false-results"
    STOLEN_EFFECTS = "stolen-effects"
    FOREIGN_LEASES = "foreign-leases"
    FALSE_MOVES = "false-moves"
    PUSHED_AGENTS = "pushed-agents"
    FALSE_CHECKPOINTS = "false-checkpoints"
    FALSE_WORDS = "false-words"


class Cheat(Action, frozen=True, kw_only=True, tag="cheat"):
    """A member forges messages about other members' tasks."""

    host: str
    trick: Trick
    for_ms: Millis


class Write(Action, frozen=True, kw_only=True, tag="write"):
    """A user writes a value of `size` bytes to the federation's memory."""

    host: str
    key: str
    size: Annotated[int, Meta(ge=0, le=1_048_576)] = 32


class Remove(Action, frozen=True, kw_only=True, tag="remove"):
    """A user removes a key from the federation's memory."""

    host: str
    key: str


class Publish(Action, frozen=True, kw_only=True, tag="publish"):
    """A program publishes `count` messages of about `size` bytes each."""

    host: str
    topic: Name = "events"
    count: Annotated[int, Meta(ge=1, le=10_000)] = 1
    size: Annotated[int, Meta(ge=0, le=65_536)] = 32


class Subscribe(Action, frozen=True, kw_only=True, tag="subscribe"):
    """A program reads all messages on the topics that start with `prefix`.

    The program pauses for `pause_ms` milliseconds after each response from the node.
    """

    host: str
    prefix: str = ""
    pause_ms: Millis = 0


class Task(Action, frozen=True, kw_only=True, tag="task"):
    """A user submits a task. If set, `targets` restricts the task's lenders and `budget` limits its cost.

    `type` selects one of the scenario's `pools`. Such a task also accepts the keyword arguments of `Client.submit`.
    In a file they are fields of the action itself, and `load` collects them in `arguments`.
    """

    host: str
    priority: Priority = Priority.NORMAL
    targets: tuple[str, ...] = ()
    budget: Annotated[int, Meta(ge=0, le=1_000_000)] | None = None
    type: Name | UnsetType = UNSET
    arguments: dict[str, Any] | UnsetType = UNSET

    def __post_init__(self) -> None:
        if self.type is UNSET and self.arguments:
            raise ValueError(
                f"options such as {next(iter(self.arguments))} require an agent type"
                " that is defined in the scenario's `pools`"
            )


class Batch(Task, frozen=True, kw_only=True, tag="batch"):
    """A user submits `count` tasks in one call.

    Most of the tasks take only milliseconds, so they are queued on the lenders.
    """

    count: Annotated[int, Meta(ge=1, le=1_000)] = 50


class Pay(Task, frozen=True, kw_only=True, tag="pay"):
    """A user submits a task whose agent makes a slow payment with `task.once`.

    When the task is retried, the agent checks whether an earlier attempt has already paid.
    """

    takes_ms: Millis = 10_000  # from the grant until the payment takes effect
    timeout_ms: Millis = 0  # of the action; 0: none
    order: Name | UnsetType = UNSET  # the task's key. Tasks with the same order make the same payment
    cancel_ms: Millis | UnsetType = UNSET  # from the submission until the user cancels the task of the order


class Ask(Task, frozen=True, kw_only=True, tag="ask"):
    """A user submits a task whose agent calls `task.ask`. Later, the user gives several different answers."""

    after_ms: Millis = 5_000  # from the submission until the first answer
    timeout_ms: Millis = 20_000  # of the question; 0: none


class Send(Task, frozen=True, kw_only=True, tag="send"):
    """A user submits a task whose agent calls `task.receive` in a loop, and sends each message twice with one key."""

    count: Annotated[int, Meta(ge=1, le=100)] = 4
    every_ms: Millis = 2_000  # between two messages. The first is sent immediately
    listens_ms: Millis = 15_000  # how long the agent receives messages


class Chat(Task, frozen=True, kw_only=True, tag="chat"):
    """A user sends messages to a new session, and repeats each with its key. In a fleet, the tasks are shared."""

    count: Annotated[int, Meta(ge=1, le=100)] = 4
    every_ms: Millis = 500  # between two messages
    takes_ms: Millis = 2_000  # the duration of each attempt
    interrupts: bool = False  # every other message cancels the unfinished tasks


class Workflow(Task, frozen=True, kw_only=True, tag="workflow"):
    """A user submits a task whose agent stores each of its steps with `task.step`. The last step is once-only."""

    steps: Annotated[int, Meta(ge=1, le=100)] = 5
    step_ms: Millis = 1_000  # the time to compute a step that is not stored yet


class Turn(Task, frozen=True, kw_only=True, tag="turn"):
    """A user sends the next turn of a conversation to a coding agent, as soon as the previous turn has ended."""

    conversation: Name = "talk"
    takes_ms: Millis = 2_000  # the duration of each attempt
    asks: bool = False  # the user is attached, and the agent asks before it ends
    max_tokens: Annotated[int, Meta(ge=1, le=1_000_000)] | None = None  # each step of its agent spends 100
    inherits: bool = False  # unless it is the first turn, the user does not repeat `targets` and `budget`
    project: Name | UnsetType = UNSET  # its agent asks the project of this host a question


class Say(Action, frozen=True, kw_only=True, tag="say"):
    """A user answers the agent's open question, or sends a steering message if no question is open."""

    host: str
    conversation: Name = "talk"


class Cancel(Action, frozen=True, kw_only=True, tag="cancel"):
    """A user cancels the last turn of a conversation."""

    host: str
    conversation: Name = "talk"


class MoveConversations(Action, frozen=True, kw_only=True, tag="hand-on"):
    """An operator moves the conversations of the coding agents on `host`, either during a turn or between turns."""

    host: str


class Step(Action, frozen=True, kw_only=True, tag="step"):
    """A user submits a task that depends on the earlier steps named in `after`.

    If `other` is set, the task makes a change to the project of that host. The simulated agent spends tokens only if
    `max_tokens` is set.
    """

    host: str
    name: Name = "step"
    other: str | None = None
    after: tuple[Name, ...] = ()
    max_tokens: int | None = None


class Amend(Action, frozen=True, kw_only=True, tag="amend"):
    """A user sends a message to a step's agent. The step's change may already be waiting for review."""

    host: str
    name: Name = "step"


class Verdict(StrEnum):
    """The decisions that a project's owner can make on a change."""

    ACCEPT = "accept"
    REJECT = "reject"
    SEND_BACK = "send-back"


class Judge(Action, frozen=True, kw_only=True, tag="judge"):
    """A project's owner decides on the oldest pending review, waiting a few seconds if none is pending yet.

    If `cancel_ms` is set, the requester cancels the request that many milliseconds after the decision. A negative
    value makes the cancellation come first.
    """

    host: str
    verdict: Verdict = Verdict.ACCEPT
    cancel_ms: int | None = None


class Book(Action, frozen=True, kw_only=True, tag="book"):
    """A user books agents for a time window.

    The window starts `in_ms` milliseconds from now, or up to `within_s` seconds after that. If `other` is set, it
    names the host that must provide the agents.
    """

    host: str
    other: str | None = None
    count: Annotated[int, Meta(ge=1, le=1_000)] = 1
    in_ms: Millis = 0
    within_s: Annotated[int, Meta(ge=0, le=86_400)] = 0
    for_s: Annotated[int, Meta(ge=1, le=86_400)] = 10


class Unbook(Action, frozen=True, kw_only=True, tag="unbook"):
    """A user releases the earliest of the host's bookings."""

    host: str


class Move(Action, frozen=True, kw_only=True, tag="move"):
    """An operator moves an agent away from `host`, as soon as one of the host's agents is busy.

    If `other` is set, that host is the destination.
    """

    host: str
    other: str | None = None


class Propose(Action, frozen=True, kw_only=True, tag="propose"):
    """An operator proposes the governance action `action`.

    `other` is the swarm that the proposal concerns, if any. `details` contains the proposal's remaining fields. If
    `subject` is omitted, it is derived from `action`. To propose a custom action, set `action` to `custom:NAME`.
    """

    host: str
    action: str
    other: str | None = None
    details: dict[str, Detail] = {}
    deadline_s: int = 20
    subject: str | UnsetType = UNSET

    def __hash__(self) -> int:
        return hash((self.at_ms, self.host, self.action, self.other, self.deadline_s, repr(self.details)))


class Ballot(StrEnum):
    """The choices that an operator has when voting on a proposal."""

    APPROVE = "approve"
    REJECT = "reject"
    ABSTAIN = "abstain"


class Vote(Action, frozen=True, kw_only=True, tag="vote"):
    """An operator votes on the oldest open proposal that the operator's swarm has not voted on yet."""

    host: str
    choice: Ballot = Ballot.APPROVE


class Leave(Action, frozen=True, kw_only=True, tag="leave"):
    """An operator makes the swarm on `host` leave the federation."""

    host: str


class Decide(Action, frozen=True, kw_only=True, tag="decide"):
    """An operator submits proposals repeatedly until one is decided.

    The run fails if the running hosts form a quorum but decide nothing within `for_ms`. Use this action only while
    links and disks are healthy.
    """

    host: str
    for_ms: Millis = 30_000


class Failing(StrEnum):
    """How a refund agent fails. Only EARLY fails before the payment."""

    EARLY = "early"
    LATE = "late"
    PERMANENT = "permanent"  # with `retry=False`
    DECLINED = "declined"  # like PERMANENT, but the caller may read the error


class Refund(Action, frozen=True, kw_only=True, tag="refund"):
    """A user submits a task for the agent type that the hosts in `Scenario.hosted` own, and follows it to its end."""

    host: str
    key: Name = "order"
    targets: tuple[str, ...] = ()
    shared: bool = False  # in a fleet: submit it as a shared task, on random hosts
    takes_ms: Millis = 1_000
    calls: bool = False  # the agent calls the owner's private agent
    asks_owner: bool = False  # the agent, and its subtask, each ask the owner a question
    asks_caller_ms: Millis = 0  # the timeout of a question for the caller; 0: it asks none
    failures: Count = 0  # how many times the agent fails before it succeeds
    failing: Failing = Failing.LATE
    retries: Annotated[int, Meta(ge=0, le=10)] = 0  # as in `task/submit`
    reruns: Count = 0  # how many times the user runs `task retry`
    cancel_ms: Millis | None = None  # from the submission until the user cancels the task
    owner_ms: Millis | None = None  # from the first run until the owner cancels it, or retries it if it has ended
    session: str = ""
    removes: bool = False  # the user first removes the session, unless it is busy
    messages: Count = 0  # how many the agent waits for. The user sends more
    tokens: Count = 0  # that each run uses
    starts: bool = False  # the agent starts a task on the owner's private agent
    resubmits: bool = True  # if the node loses the task. Otherwise the user gives up


class Refusal(StrEnum):
    """Why the owner of a hosted agent refuses new requests."""

    DRAIN = "drain"
    DAILY_LIMIT = "daily-limit"


class Refuse(Action, frozen=True, kw_only=True, tag="refuse"):
    """The owner of a hosted agent drains its node, or limits each caller to one request per day."""

    host: str
    for_ms: Millis
    reason: Refusal = Refusal.DRAIN


class Shuffle(Action, frozen=True, kw_only=True, tag="shuffle"):
    """Lose, delay or repeat a share of the host's requests to hosted agents, and of its reports on them."""

    host: str
    for_ms: Millis
    rate: Annotated[float, Meta(ge=0, le=1)] = 0.3


class Forge(Action, frozen=True, kw_only=True, tag="forge"):
    """Make a host a lying caller of hosted agents (see `chaos.faults.forged_requests`)."""

    host: str
    for_ms: Millis


AnyAction = (
    Crash
    | Start
    | Stop
    | Pause
    | Lag
    | Cut
    | Clog
    | Link
    | Hangup
    | Roam
    | Disk
    | Restore
    | Clock
    | Twin
    | Silence
    | Lie
    | Deceive
    | Cheat
    | Write
    | Remove
    | Publish
    | Subscribe
    | Task
    | Batch
    | Pay
    | Ask
    | Send
    | Chat
    | Workflow
    | Turn
    | Say
    | Cancel
    | MoveConversations
    | Step
    | Amend
    | Judge
    | Book
    | Unbook
    | Move
    | Propose
    | Vote
    | Leave
    | Decide
    | Refund
    | Refuse
    | Shuffle
    | Forge
)
