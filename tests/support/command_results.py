"""Types of the JSON results that commands build without an API operation. `api_reference` generates their schemas."""

from typing import Annotated, Any, Literal, NotRequired, TypedDict

from msgspec import Meta

from frontends.cli.maintenance.doctor_checks import State
from mesh.protocol.commands import FailureKind
from mesh.protocol.lifecycle import Lifecycle
from zenmesh.results import Attempt, Backup, Ballot, Hash, Id, PeerId, Subject, Tally, TaskState


def _object(name: str, /, *bases: Any, **fields: Any) -> Any:
    """Return a TypedDict with the fields of `bases` and these. A field is a type, or a type and its description."""
    hints = {key: hint for base in bases for key, hint in base.__annotations__.items()}
    for key, field in fields.items():
        hints[key.rstrip("_")] = _about(*field) if type(field) is tuple else field
    return TypedDict(name, hints)


def _about(kind: Any, description: str) -> Any:
    return Annotated[kind, Meta(description=description)]


_Error = _object(
    "Error",
    kind=Literal[*(kind.name.lower() for kind in FailureKind)],
    code=(Annotated[int, Meta(ge=1, le=int(max(FailureKind)))], "The command's exit code."),
    message=(str, "A human-readable explanation of what failed, why, and what to do."),
    error_code=(str, "A machine-readable code for the error."),
    retry_after_s=(float | None, "How many seconds to wait before retrying; null if there is no estimate."),
)
Failed = _object("Failed", error=_Error)

_Grant = _object("Grant", name=str, scope=Literal["read", "tasks", "admin"], expires_ms=int, expired=bool)
_Federation = _object("Federation", federation_id=Hash, federation_name=str)
_Message = _object("Message", jsonrpc=Any)
_LINES = "Each line is one {} Protocol message. --json only affects how a startup error is reported."
_Backups = _object(
    "Backups",
    swarm=str,
    term=int,
    queen=(PeerId, "The peer ID of the queen's node."),
    backups=(list[Backup], "The nodes that may take over if the queen fails, in failover order."),
)
_Running = _object(
    "Running",
    home=str,
    pid=int,
    swarm=str,
    peer_id=PeerId,
    addresses=(list[str], "The node's multiaddrs, each ending in /p2p/PEER_ID."),
    lifecycle=Literal[*(state.value for state in Lifecycle)],
)
_Service = _object(
    "Service",
    home=str,
    name=str,
    file=str,
    state=Literal["not installed", "running", "starting", "restarting", "stopped", "failed"],
    pid=int | None,
    exit_code=int | None,
    lingering=bool | None,
)
_Home = _object(
    "Home",
    home=str,
    swarm=str,
    swarm_id=Id,
    project=str,
    profile=Literal["lan", "wan", "spec"],
    peer_id=PeerId,
    root_key=NotRequired[_about(str, "The root key file, to be stored offline. Omitted for a backup.")],
    request=NotRequired[_about(str, "A backup's request file, for `zenmesh backup add`.")],
)
_Recovered = _object(
    "Recovered",
    home=str,
    swarm=str,
    term=(int, "The new term. 0 for a new home with an existing root key, until it joins and learns the term."),
    waiting=(bool, "Whether an earlier `recover` had already prepared this term."),
    ordered=(bool, "With --alone: whether the term has started."),
    confirmable=(bool, "Whether this home knows another member that can confirm the term."),
)
_Relay = _object(
    "Relay",
    pid=int,
    peer_id=PeerId,
    addresses=(list[str], "The relay's multiaddrs, without the peer ID and token."),
    metrics=(list[str], "The addresses that serve metrics, as HOST:PORT."),
    address_file=(str, "The file that lists the relay's secret addresses, one per line."),
)
_Found = _object(
    "Found",
    peer_id=str,
    addresses=list[str],
    zenmesh=(bool, "False for other libp2p programs."),
    **dict.fromkeys(("federation_id", "federation_name", "swarm", "project"), str | None),
)
_Check = _object("Check", name=str, state=State, found=str, advice=(str, "What to do; empty if no action is needed."))
_Signed = _object(
    "Signed",
    _Federation,
    height=(int, "The height of the takeover block."),
    parent=(Hash, "The hash of the previous block."),
    hash=(Hash, "The takeover block's hash. It is the same on every node, given the same supporters."),
    supporters=(list[str], "The swarms that govern after the takeover."),
    learners=(list[str], "The swarms that have no vote until their nodes are seen to be alive."),
    swarm=(str, "The swarm whose root key signed."),
    file=(str, "The path of the signature file."),
)
_Verified = _object(
    "Verified",
    _Federation,
    valid=Literal[True],
    decision=(str, "The path of the file."),
    proposal=Id,
    proposer_id=Id,
    subject=Subject,
    action=str,
    details=(dict[str, Any], "The action's parameters. Swarms are identified by ID."),
    created_ms=(int, "When the proposal was created, by the proposer's clock."),
    deadline_ms=int,
    status=Literal["APPROVED", "REJECTED", "EXPIRED"],
    void=(str | None, "Why an approved action had no effect; otherwise null."),
    height=(int, "The height of the block that decided the proposal."),
    decided_ms=(int, "The time of that block."),
    tally=Tally,
    votes=(list[Ballot] | None, "The votes cast before the decision; null if the proof omits their blocks."),
    proposer=str,
    signers=(list[str], "The swarms whose queens certified the block."),
    blocks=(int, "The number of blocks in the proof."),
)
_DemoSwarm = _object("DemoSwarm", swarm=str, lifecycle=str, state_root=str, height=int, rss_bytes=int, links=int)
_Demo = _object(
    "Demo",
    link=NotRequired[_about(str, "With --web: a single-use login link.")],
    review_link=NotRequired[_about(str, "With --web and a closed sandbox: a login link for the reviewing swarm.")],
    directory=(str | None, "The directory that contains the homes; null if they were removed."),
    steps=(list[_object("Step", step=str, seconds=float)], "The completed steps, in order."),
    swarms=(list[_DemoSwarm], "The final state of each swarm."),
)

# chaos

_CANARY = (str | None, "The injected bug; null if there is none.")
_PAGE = (str | None, "The path of the timeline page that --trace wrote.")
_Violation = _object(
    "Violation",
    checker=str,
    at_s=(float, "When it occurred, in simulated seconds."),
    host=(str | None, "The affected host; null if it is not specific to one."),
    what=str,
)
_VIOLATIONS = (list[_Violation], "At most one entry, because a run stops at the first invariant violation.")
_Happened = _object(
    "Happened",
    tasks=_object(
        "TaskCounts",
        **dict.fromkeys(("submitted", "done", "failed", "cancelled", "unfinished"), int),
        lent=(int, "The number of tasks that ran on another swarm's agent."),
        retried=(int, "The number of tasks that were started more than once."),
    ),
    moves=_object("MoveCounts", done=int, aborted=int, unfinished=int),
    decisions=_object("DecisionCounts", approved=int, rejected=int, expired=int),
    leaders=(
        list[_object("Leader", at_ms=int, swarm=str)],
        "The first leader that a majority of nodes reported, and each later change.",
    ),
    did_nothing=list[_object("SkippedAction", do=str, at_ms=int, why=(str, "A human-readable reason."))],
)
_Run = _object(
    "Run",
    scenario=str,
    seed=int,
    swarms=int,
    canary=_CANARY,
    virtual_s=(float, "The simulated duration, in seconds."),
    settled_s=(float | None, "The seconds until the nodes converged after the faults ended; null if they did not."),
    events=int,
    happened=_Happened,
    violations=_VIOLATIONS,
    trace_digest=(Id, "A hash of the trace. It is identical for the same scenario and code."),
    page=_PAGE,
    command=(str, "The command that repeats this run."),
    file=(str | None, "The scenario file that --save wrote."),
)
_Replay = _object(
    "Replay",
    _Run,
    file=str,
    recorded_digest=(str | None, "The original run's digest. It may differ if the code has changed."),
)
_FailedSeed = _object(
    "FailedSeed",
    seed=int,
    violations=_VIOLATIONS,
    trace_digest=str,
    file=(str, "The file that contains the failing scenario."),
    replay=(str, "The command that replays it."),
    minimize=(str, "The command that minimizes it."),
)
_Fuzzed = _object(
    "Fuzzed",
    swarms=int,
    from_=(int, "The first seed."),
    seeds=(int, "The number of seeds that were run."),
    virtual_s=float,
    events=int,
    failures=list[_FailedSeed],
    canary=_CANARY,
    govern=(bool | None, "Whether the queens govern; null if it depends on the seed."),
)
_Minimized = _object(
    "Minimized",
    file=(str, "The file that contains the minimized scenario."),
    **dict.fromkeys(("swarms", "actions", "actions_before", "faults_s"), int),
    runs=(int, "The number of scenario runs during the search."),
    least=(bool, "False if the search was stopped early."),
    violations=_VIOLATIONS,
    trace_digest=str,
    command=(str, "The command that runs the minimized scenario."),
)
_Canary = _object(
    "Canary",
    name=str,
    what=(str, "A description of the injected bug."),
    caught=bool,
    seeds=(int | None, "The number of seeds needed to detect it; null if it was not detected."),
    checker=(str | None, "The checker that detected it."),
)
_Scenario = _object(
    "Scenario", name=str, swarms=(int, "The default number of swarms. --swarms overrides it."), what=str
)
_Twin = _object(
    "Twin",
    queen=(int, "The duplicated queen: 0 leads the first view, and 1 the next."),
    schedules=int,
    states=int,
    minds=(int, "The number of distinct states of individual processes."),
    violation=_object("TwinViolation", checker=str, what=str) | None,
    path=(list[str], "Which messages were delivered in each step, up to the violation."),
)
_Twins = _object(
    "Twins",
    views=int,
    grain=Literal["view", "phase", "exchange"],
    late=bool,
    canary=_CANARY,
    schedules=(int, "The number of schedules that were explored."),
    states=(int, "The number of distinct states that they reach."),
    doubled=list[_Twin],
)
_Percentiles = _object("Percentiles", p50=int, p99=int) | None
_Latencies = _object(
    "Latencies",
    writes=(_Percentiles, "The time until a write was readable on every node; null if unknown."),
    allocation=(_Percentiles, "The time from a task's submission until its agent started."),
    tasks=(_Percentiles, "The time from a task's submission until its result arrived."),
)
_LiveSwarm = _object(
    "LiveSwarm",
    swarm=str,
    lifecycle=(str | None, "The final lifecycle state; null if the node did not respond."),
    height=(int | None, "The final chain height."),
    hostile=(bool, "Whether the swarm is Byzantine, and so exempt from the checks."),
    acknowledged=(int, "The number of writes that it acknowledged as durable."),
    lag_median_ms=(int | None, "The median time until its writes were readable on all nodes; null if unknown."),
    lag_longest_ms=(int | None, "The longest such time, including partitions and restarts; null if unknown."),
    converged=(bool, "Whether it responds, matches the other nodes, and has every acknowledged write."),
    rss_bytes=(int, "The peak memory use observed for its node, in bytes."),
    cpu=(float | None, "Its node's average CPU use since the last start, in cores."),
)
_LiveTask = _object(
    "LiveTask",
    id=str,
    host=(str, "The host that submitted the task."),
    type=str,
    input=Any,
    state=(TaskState | None, "The task's state; null if its node did not respond."),
    result=Any,
    error=str | None,
    reason=(str | None, "Why the task is waiting, or why it was restarted."),
    attempts=list[Attempt],
)
_Live = _object(
    "Live",
    scenario=str,
    seed=int,
    ground=Literal["network namespaces", "loopback relays"],
    for_s=(float, "How long the faults and the load lasted, in seconds."),
    left_out=(list[str], "The actions that real processes or this network do not support, with reasons."),
    writes_per_minute=(int, "The rate of acknowledged writes across all swarms."),
    tasks_per_minute=(int, "The rate of completed tasks across all swarms."),
    tasks_lent=(int, "The number of tasks that ran on another swarm's agent."),
    faults=(list[_object("LiveFault", at_ms=int, what=str)], "The injected faults, with roles resolved to hosts."),
    happened=_Happened,
    results=(list[_LiveTask], "The tasks that were submitted to the scenario's own pools."),
    file=(str | None, "The scenario file that --save wrote."),
    latency_ms=_Latencies,
    swarms=list[_LiveSwarm],
    violations=list[
        _object(
            "LiveViolation",
            checker=str,
            swarm=(str | None, "The affected swarm; null if it is not specific to one."),
            what=str,
        )
    ],
    directory=(str | None, "The directory with the homes, logs and traces, if they were kept."),
    page=_PAGE,
)

LOCAL_RESULTS: dict[str, Any] = {
    **dict.fromkeys(("up", "run"), _about(_Running, "Printed once, when the node starts listening.")),
    **dict.fromkeys(("backup add", "backup list", "backup rm"), _Backups),
    **dict.fromkeys(("service install", "service status"), _Service),
    "service logs": _object("Logs", lines=list[str]),
    "down": _object("Stopped", home=str, stopped=(bool, "False if no node was running.")),
    "service uninstall": _object("Uninstalled", home=str, removed=bool),
    "access grant": _object("Granted", _Grant, file=str),
    "access list": _object("Grants", grants=list[_Grant]),
    "access revoke": _object("Revoked", name=str),
    "acp": _about(_Message, _LINES.format("Agent Client")),
    "mcp": _about(_Message, _LINES.format("Model Context")),
    "web": _object("Web", link=(str, "A single-use login link."), api=(str, "The API's URL.")),
    "memory get": _about(dict[str, Any], "Values by swarm. With --swarm or --shared: the value alone, any JSON."),
    "notify": _object("Notifies", command=(list[str], "The program and its arguments; empty if none is configured.")),
    "init": _Home,
    "project init": _object(
        "ProjectProposal",
        file=str,
        written=(bool, "False with --dry-run, or if the file already existed."),
        text=str,
        files=(list[str], "The files that the settings were derived from."),
        image=(str, "The dev container's image; empty if there is no usable one."),
        tools=(list[str], "The programs that the sandbox requires; empty if there is an image."),
        hosts=(list[str], "The hosts that the lock files refer to."),
    ),
    "recover": _Recovered,
    "home export": _object("Exported", home=str, file=str, files=int, with_root_key=bool),
    "home restore": _object("Restored", home=str, file=str, restored=Literal[True]),
    "federation create": _object(
        "Created",
        _Federation,
        home=str,
        admission=Literal["ticket", "vote", "open"],
        genesis=(str, "The path of the file."),
    ),
    "federation genesis": _object(
        "Genesis",
        _Federation,
        created_ms=int,
        genesis=(str, "The contents of the genesis file to distribute."),
        file=str | None,
    ),
    "federation secret": _object(
        "Secret", file=str | None, secret=(str | None, "The secret. Only included if the file is `-`.")
    ),
    "join": _object(
        "Joined",
        home=str,
        state=(
            Literal["kept", "asking", "pending", "admitted"],
            "`kept` means saved for the node's next start; `pending`, waiting for approval.",
        ),
        reason=str,
    ),
    "relay": _about(_Relay, "Printed once, when the relay starts listening."),
    "discover": _object("Discovered", found=list[_Found]),
    "doctor": _object("Checks", checks=list[_Check]),
    "takeover sign": _Signed,
    "verify": _Verified,
    "version": _object(
        "Version", version=str, python=str, home_format=int, protocols=list[str], commit=NotRequired[str | None]
    ),
    "demo": _Demo,
    "chaos list": _object("Scenarios", scenarios=list[_Scenario]),
    "chaos run": _Run,
    "chaos replay": _Replay,
    "chaos fuzz": _Fuzzed,
    "chaos minimize": _Minimized,
    "chaos canaries": _object("Canaries", canaries=list[_Canary]),
    "chaos twins": _Twins,
    "chaos timeline": _object(
        "Timeline",
        nodes=list[
            _object(
                "Lane",
                name=str,
                records=int,
                clock_ahead_ms=(int, "The clock offset that the timeline subtracts from this node's times."),
            )
        ],
        page=str,
    ),
    "chaos live": _Live,
}
