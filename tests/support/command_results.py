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
    code=(Annotated[int, Meta(ge=1, le=int(max(FailureKind)))], "the exit code"),
    message=(str, "what happened, why, and what to do"),
    error_code=(str, "the code of the message, for programs"),
    retry_after_s=(float | None, "when trying again may work"),
)
Failed = _object("Failed", error=_Error)

_Grant = _object("Grant", name=str, scope=Literal["read", "tasks", "admin"], expires_ms=int, expired=bool)
_Federation = _object("Federation", federation_id=Hash, federation_name=str)
_Message = _object("Message", jsonrpc=Any)
_LINES = "Each line is a message of the {} Protocol. --json only changes how a failure to start is told."
_Backups = _object(
    "Backups",
    swarm=str,
    term=int,
    queen=(PeerId, "the peer id of her node"),
    backups=(list[Backup], "who may take over when the queen has failed, the first in line first"),
)
_Running = _object(
    "Running",
    home=str,
    pid=int,
    swarm=str,
    peer_id=PeerId,
    addresses=(list[str], "multiaddrs that end with /p2p/PEER_ID"),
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
    root_key=NotRequired[_about(str, "the file of the root key, to be moved offline; a backup has none")],
    request=NotRequired[_about(str, "a backup's request file, for `zenmesh backup add`")],
)
_Recovered = _object(
    "Recovered",
    home=str,
    swarm=str,
    term=(int, "0 in a new home that has taken an old root key: it learns the term when it joins"),
    waiting=(bool, "an earlier recover had prepared this term already"),
    ordered=(bool, "--alone: the term has begun"),
    confirmable=(bool, "this home knows another member that may confirm the term"),
)
_Relay = _object(
    "Relay",
    pid=int,
    peer_id=PeerId,
    addresses=(list[str], "multiaddrs, without peer id and token"),
    metrics=(list[str], "HOST:PORT"),
    address_file=(str, "the file with its secret addresses, one a line"),
)
_Found = _object(
    "Found",
    peer_id=str,
    addresses=list[str],
    zenmesh=(bool, "false for other libp2p programs"),
    **dict.fromkeys(("federation_id", "federation_name", "swarm", "project"), str | None),
)
_Check = _object("Check", name=str, state=State, found=str, advice=(str, "what to do; empty when nothing"))
_Signed = _object(
    "Signed",
    _Federation,
    height=(int, "of the block by which they take over"),
    parent=(Hash, "the hash of the block before it"),
    hash=(Hash, "of that block: the same on every node, for the same supporters"),
    supporters=(list[str], "swarms that govern afterwards"),
    learners=(list[str], "swarms without a vote until their nodes prove alive"),
    swarm=(str, "whose root key signed"),
    file=(str, "where the signature is"),
)
_Verified = _object(
    "Verified",
    _Federation,
    valid=Literal[True],
    decision=(str, "the file"),
    proposal=Id,
    proposer_id=Id,
    subject=Subject,
    action=str,
    details=(dict[str, Any], "depends on the action; swarms by their ids"),
    created_ms=(int, "by the proposer's clock"),
    deadline_ms=int,
    status=Literal["APPROVED", "REJECTED", "EXPIRED"],
    void=(str | None, "why an approved action changed nothing, null when it did"),
    height=(int, "of the block that decided it"),
    decided_ms=(int, "the time of that block"),
    tally=Tally,
    votes=(list[Ballot] | None, "until it was decided; null if the proof lacks their blocks"),
    proposer=str,
    signers=(list[str], "swarms whose queens certified the block"),
    blocks=(int, "in the proof"),
)
_DemoSwarm = _object("DemoSwarm", swarm=str, lifecycle=str, state_root=str, height=int, rss_bytes=int, links=int)
_Demo = _object(
    "Demo",
    link=NotRequired[_about(str, "with --web: logs a browser in, once")],
    review_link=NotRequired[_about(str, "with --web and a closed sandbox: the same for the swarm that reviews")],
    directory=(str | None, "where the homes are; null when they were removed"),
    steps=(list[_object("Step", step=str, seconds=float)], "the finished steps, in order"),
    swarms=(list[_DemoSwarm], "their state at the end"),
)

# chaos

_CANARY = (str | None, "the fault that was planted, if any")
_PAGE = (str | None, "where the page of --trace is")
_Violation = _object(
    "Violation", checker=str, at_s=(float, "in simulated time"), host=(str | None, "null: no single host"), what=str
)
_VIOLATIONS = (list[_Violation], "at most one: a run ends with the first invariant that breaks")
_Happened = _object(
    "Happened",
    tasks=_object(
        "TaskCounts",
        **dict.fromkeys(("submitted", "done", "failed", "cancelled", "unfinished"), int),
        lent=(int, "an agent of another swarm had them"),
        retried=(int, "they began more than once"),
    ),
    moves=_object("MoveCounts", done=int, aborted=int, unfinished=int),
    decisions=_object("DecisionCounts", approved=int, rejected=int, expired=int),
    leaders=(
        list[_object("Leader", at_ms=int, swarm=str)],
        "the first leader that most nodes named, and each change",
    ),
    did_nothing=list[_object("SkippedAction", do=str, at_ms=int, why=(str, "for people"))],
)
_Run = _object(
    "Run",
    scenario=str,
    seed=int,
    swarms=int,
    canary=_CANARY,
    virtual_s=(float, "seconds of simulated time"),
    settled_s=(float | None, "how long the nodes took to agree after the faults ended; null if they did not"),
    events=int,
    happened=_Happened,
    violations=_VIOLATIONS,
    trace_digest=(Id, "equal for equal scenarios under equal code"),
    page=_PAGE,
    command=(str, "runs the same again"),
    file=(str | None, "where --save wrote the scenario"),
)
_Replay = _object(
    "Replay", _Run, file=str, recorded_digest=(str | None, "of the run that wrote the file; other code changes it")
)
_FailedSeed = _object(
    "FailedSeed",
    seed=int,
    violations=_VIOLATIONS,
    trace_digest=str,
    file=(str, "the scenario that failed"),
    replay=(str, "the command that runs it again"),
    minimize=(str, "the command that makes it smaller"),
)
_Fuzzed = _object(
    "Fuzzed",
    swarms=int,
    from_=(int, "the first seed"),
    seeds=(int, "how many were run"),
    virtual_s=float,
    events=int,
    failures=list[_FailedSeed],
    canary=_CANARY,
    govern=(bool | None, "whether the queens govern; null: each seed decides"),
)
_Minimized = _object(
    "Minimized",
    file=(str, "the smallest scenario"),
    **dict.fromkeys(("swarms", "actions", "actions_before", "faults_s"), int),
    runs=(int, "how often a scenario was run"),
    least=(bool, "false when the search was ended early"),
    violations=_VIOLATIONS,
    trace_digest=str,
    command=(str, "runs the result"),
)
_Canary = _object(
    "Canary",
    name=str,
    what=(str, "what is broken"),
    caught=bool,
    seeds=(int | None, "how many seeds it took; null when it survived"),
    checker=(str | None, "which checker caught it"),
)
_Scenario = _object("Scenario", name=str, swarms=(int, "how many unless --swarms says otherwise"), what=str)
_Twin = _object(
    "Twin",
    queen=(int, "0 leads the first view, 1 the next one"),
    schedules=int,
    states=int,
    minds=(int, "different states of single processes"),
    violation=_object("TwinViolation", checker=str, what=str) | None,
    path=(list[str], "who heard whom in each step, up to the violation"),
)
_Twins = _object(
    "Twins",
    views=int,
    grain=Literal["view", "phase", "exchange"],
    late=bool,
    canary=_CANARY,
    schedules=(int, "histories that were explored"),
    states=(int, "different states that they reach"),
    doubled=list[_Twin],
)
_Percentiles = _object("Percentiles", p50=int, p99=int) | None
_Latencies = _object(
    "Latencies",
    writes=(_Percentiles, "until a write was readable everywhere; null: unknown"),
    allocation=(_Percentiles, "from a task's submission until its agent began"),
    tasks=(_Percentiles, "from its submission until its result was there"),
)
_LiveSwarm = _object(
    "LiveSwarm",
    swarm=str,
    lifecycle=(str | None, "in the end; null when it did not answer"),
    height=(int | None, "of the chain, in the end"),
    hostile=(bool, "it is Byzantine, so nothing is expected of it"),
    acknowledged=(int, "writes that it said were durable"),
    lag_median_ms=(int | None, "until a write of it was readable at every other; null: unknown"),
    lag_longest_ms=(int | None, "the longest such time, cuts and restarts included; null: unknown"),
    converged=(bool, "it answers, and holds what the others hold and every acknowledged write"),
    rss_bytes=(int, "the most memory that its node was seen to take"),
    cpu=(float | None, "how many cores its node kept busy since its last start"),
)
_LiveTask = _object(
    "LiveTask",
    id=str,
    host=(str, "that submitted it"),
    type=str,
    input=Any,
    state=(TaskState | None, "null if its node did not answer"),
    result=Any,
    error=str | None,
    reason=(str | None, "why it waits, or why it began again"),
    attempts=list[Attempt],
)
_Live = _object(
    "Live",
    scenario=str,
    seed=int,
    ground=Literal["network namespaces", "loopback relays"],
    for_s=(float, "seconds that the faults and the load went on"),
    left_out=(list[str], "the actions that real processes or this network cannot do, and why"),
    writes_per_minute=(int, "acknowledged by all swarms together"),
    tasks_per_minute=(int, "done by all swarms together"),
    tasks_lent=(int, "tasks that agents of another swarm had"),
    faults=(list[_object("LiveFault", at_ms=int, what=str)], "as they were injected, with hosts in place of roles"),
    happened=_Happened,
    results=(list[_LiveTask], "the tasks for the scenario's own pools"),
    file=(str | None, "where --save wrote the scenario"),
    latency_ms=_Latencies,
    swarms=list[_LiveSwarm],
    violations=list[_object("LiveViolation", checker=str, swarm=(str | None, "null: no single swarm"), what=str)],
    directory=(str | None, "where homes, logs and traces are, if they were kept"),
    page=_PAGE,
)

LOCAL_RESULTS: dict[str, Any] = {
    **dict.fromkeys(("up", "run"), _about(_Running, "One object, once the node listens.")),
    **dict.fromkeys(("backup add", "backup list", "backup rm"), _Backups),
    **dict.fromkeys(("service install", "service status"), _Service),
    "service logs": _object("Logs", lines=list[str]),
    "down": _object("Stopped", home=str, stopped=(bool, "false if no node ran")),
    "service uninstall": _object("Uninstalled", home=str, removed=bool),
    "access grant": _object("Granted", _Grant, file=str),
    "access list": _object("Grants", grants=list[_Grant]),
    "access revoke": _object("Revoked", name=str),
    "acp": _about(_Message, _LINES.format("Agent Client")),
    "mcp": _about(_Message, _LINES.format("Model Context")),
    "web": _object("Web", link=(str, "logs a browser in, once"), api=(str, "the URL for programs")),
    "memory get": _about(dict[str, Any], "Values by swarm. With --swarm or --shared: the value alone, any JSON."),
    "notify": _object("Notifies", command=(list[str], "the program and its arguments; empty: none")),
    "init": _Home,
    "project init": _object(
        "ProjectProposal",
        file=str,
        written=(bool, "false with --dry-run, or if the file was there already"),
        text=str,
        files=(list[str], "from which it was made"),
        image=(str, "the image that the dev container names; empty if there is none that can be used"),
        tools=(list[str], "programs that a sandbox needs; empty with an image"),
        hosts=(list[str], "hosts that the lock files name"),
    ),
    "recover": _Recovered,
    "home export": _object("Exported", home=str, file=str, files=int, with_root_key=bool),
    "home restore": _object("Restored", home=str, file=str, restored=Literal[True]),
    "federation create": _object(
        "Created", _Federation, home=str, admission=Literal["ticket", "vote", "open"], genesis=(str, "the file")
    ),
    "federation genesis": _object(
        "Genesis", _Federation, created_ms=int, genesis=(str, "the text of the file to hand out"), file=str | None
    ),
    "federation secret": _object("Secret", file=str | None, secret=(str | None, "only with - as the file")),
    "join": _object(
        "Joined",
        home=str,
        state=(
            Literal["kept", "asking", "pending", "admitted"],
            "kept: for the next start; pending: undecided",
        ),
        reason=str,
    ),
    "relay": _about(_Relay, "One object, once the relay listens."),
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
            _object("Lane", name=str, records=int, clock_ahead_ms=(int, "the page shows its times this much earlier"))
        ],
        page=str,
    ),
    "chaos live": _Live,
}
