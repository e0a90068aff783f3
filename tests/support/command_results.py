"""Types of the JSON results that commands build without an API operation. `api_reference` generates their schemas."""

from typing import Annotated, Any, Literal, NotRequired, TypedDict

from msgspec import Meta

from frontends.cli.maintenance.doctor_checks import State
from mesh.protocol.commands import FailureKind
from mesh.protocol.lifecycle import Lifecycle
from zenmesh.results import Attempt, Backup, Ballot, Hash, Id, PeerId, Subject, Tally, TaskState


def _object(name: str, /, *bases: Any, **fields: Any) -> Any:
    """Return a TypedDict with the fields of `bases` and `fields`. Each field is a type and its description."""
    hints = {key: hint for base in bases for key, hint in base.__annotations__.items()}
    for key, field in fields.items():
        hints[key.rstrip("_")] = _about(*field) if type(field) is tuple else field
    return TypedDict(name, hints)


def _about(kind: Any, description: str) -> Any:
    return Annotated[kind, Meta(description=description)]


_HOME = "The path of the node's home."
_SWARM = "The swarm's name."
_PEER_ID = "The node's peer ID."
_CHECKER = "The name of the checker that found the violation."
_WHAT = "A human-readable description of the violation."

_Error = _object(
    "Error",
    kind=(
        Literal[*(kind.name.lower() for kind in FailureKind)],
        "The category of the error. Each category has its own exit code.",
    ),
    code=(Annotated[int, Meta(ge=1, le=int(max(FailureKind)))], "The command's exit code."),
    message=(str, "A human-readable explanation of what failed, why, and what to do."),
    error_code=(str, "A machine-readable code for the error."),
    retry_after_s=(float | None, "How many seconds to wait before retrying; null if there is no estimate."),
)
Failed = _object("Failed", error=(_Error, "The error that ended the command."))

_Grant = _object(
    "Grant",
    name=(str, "The name that identifies the grant."),
    scope=(Literal["read", "tasks", "admin"], "The scope, which determines the operations that the grant allows."),
    expires_ms=(int, "When the grant expires."),
    expired=(bool, "Whether the grant has expired."),
)
_Federation = _object(
    "Federation", federation_id=(Hash, "The federation's ID."), federation_name=(str, "The federation's name.")
)
_FormerMember = _object(
    "FormerMember",
    swarm=(str, _SWARM),
    own_entries=(int, "The number of its per-swarm entries, which return only if it joins the new federation."),
    last_write_ms=(int | None, "The time of its last write that reached this node; null if none did."),
)
_StoredTasks = _object(
    "StoredSharedTasks",
    open=(int, "The number of open shared tasks, including subtasks."),
    finished=(int | None, "The number of finished shared tasks; null if their archive is missing or damaged."),
    newest_ms=(int | None, "The time of the newest record; null if there is none."),
)
_ImportedTasks = _object(
    "ImportedSharedTasks",
    _StoredTasks,
    complete=(bool, "Whether no change was lost. If false, the open tasks fail with `restored`."),
    read=(list[str], "The nodes whose copies were compared."),
    missing=(list[str], "The voters whose copies could not be compared."),
)
_STORED_TASKS = _StoredTasks | None, "The home's shared tasks; null if it has no readable copy of them."
_Recovery = _object(
    "Recovery",
    federation_id=(Hash, "The new federation's ID."),
    abandoned=(str, "The abandoned federation's name."),
    values=(int, "The number of imported shared values."),
    sets=(int, "The number of imported sets."),
    counters=(int, "The number of imported counters."),
    decisions=(int, "The number of decisions, which were not imported."),
    open_proposals=(int, "The number of open proposals, which were not imported."),
    policies=(list[str], "The swarms whose policies no longer apply; `*` is the default policy."),
    members=(list[_FormerMember], "The other members of the abandoned federation, voters first."),
    shared_tasks=(_ImportedTasks | None, "The imported shared tasks; null if none were found."),
)
_Message = _object("Message", jsonrpc=(Any, "The JSON-RPC version, `2.0`."))
_LINES = "Each line is one {} Protocol message. --json only affects how a startup error is reported."
_Backups = _object(
    "Backups",
    swarm=(str, _SWARM),
    term=(int, "The current queen's term."),
    queen=(PeerId, "The peer ID of the queen's node."),
    backups=(list[Backup], "The nodes that may take over if the queen fails, in failover order."),
)
_Running = _object(
    "Running",
    home=(str, _HOME),
    pid=(int, "The node's process ID."),
    swarm=(str, _SWARM),
    peer_id=(PeerId, _PEER_ID),
    addresses=(list[str], "The node's multiaddrs, each ending in /p2p/PEER_ID."),
    lifecycle=(Literal[*(state.value for state in Lifecycle)], "The node's lifecycle state."),
)
_Service = _object(
    "Service",
    home=(str, _HOME),
    name=(str, "The service's name in the system's service manager."),
    file=(str, "The path of the file that defines the service."),
    state=(
        Literal["not installed", "running", "starting", "restarting", "stopped", "failed"],
        "The service's state.",
    ),
    pid=(int | None, "The process ID; null if no process is running."),
    exit_code=(int | None, "The exit code of the service's last process; null if unknown."),
    lingering=(bool | None, "Whether it runs while you are logged out; null if the system has no such setting."),
)
_Home = _object(
    "Home",
    home=(str, _HOME),
    swarm=(str, _SWARM),
    swarm_id=(Id, "The swarm's ID."),
    project=(str, "The name of the swarm's project."),
    profile=(Literal["lan", "wan", "spec"], "The network profile, which determines the timeouts."),
    peer_id=(PeerId, _PEER_ID),
    root_key=NotRequired[_about(str, "The root key file, to be stored offline. Omitted for a backup.")],
    request=NotRequired[_about(str, "A backup's request file, for `zenmesh backup add`.")],
)
_Recovered = _object(
    "Recovered",
    home=(str, _HOME),
    swarm=(str, _SWARM),
    term=(int, "The new term. 0 for a new home with an existing root key, until it joins and learns the term."),
    waiting=(bool, "Whether an earlier `recover` had already prepared this term."),
    ordered=(bool, "With --alone: whether the term has started."),
    confirmable=(bool, "Whether this home knows another member that can confirm the term."),
    shared_tasks=_STORED_TASKS,
)
_Relay = _object(
    "Relay",
    pid=(int, "The relay's process ID."),
    peer_id=(PeerId, "The relay's peer ID."),
    addresses=(list[str], "The relay's multiaddrs, without the peer ID and token."),
    metrics=(list[str], "The addresses that serve metrics, as HOST:PORT."),
    address_file=(str, "The file that lists the relay's secret addresses, one per line."),
)
_Found = _object(
    "Found",
    peer_id=(str, _PEER_ID),
    addresses=(list[str], "The multiaddrs that the node announces."),
    zenmesh=(bool, "False for other libp2p programs."),
    federation_id=(str | None, "The ID of the node's federation; null if it announces none."),
    federation_name=(str | None, "The name of the node's federation; null if it announces none."),
    swarm=(str | None, "The name of the node's swarm; null if it announces none."),
    project=(str | None, "The name of the swarm's project; null if it announces none."),
)
_Check = _object(
    "Check",
    name=(str, "What was checked, for example `disk` or `ports`. Several checks may share a name."),
    state=(State, "The outcome of the check."),
    found=(str, "A human-readable description of what the check found."),
    advice=(str, "What to do; empty if no action is needed."),
)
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
    valid=(Literal[True], "Always true. An invalid decision is reported as an error."),
    decision=(str, "The path of the file."),
    proposal=(Id, "The proposal's ID."),
    proposer_id=(Id, "The ID of the swarm that submitted the proposal."),
    subject=(Subject, "The proposal's category."),
    action=(str, "The name of the proposed action."),
    details=(dict[str, Any], "The action's parameters. Swarms are identified by ID."),
    created_ms=(int, "When the proposal was created, by the proposer's clock."),
    deadline_ms=(int, "The deadline for voting."),
    status=(Literal["APPROVED", "REJECTED", "EXPIRED"], "The outcome of the vote."),
    void=(str | None, "Why an approved action had no effect; otherwise null."),
    height=(int, "The height of the block that decided the proposal."),
    decided_ms=(int, "The time of that block."),
    tally=(Tally, "The totals of the votes."),
    votes=(list[Ballot] | None, "The votes cast before the decision; null if the proof omits their blocks."),
    proposer=(str, "The name of the swarm that submitted the proposal."),
    signers=(list[str], "The swarms whose queens certified the block."),
    blocks=(int, "The number of blocks in the proof."),
)
_DemoSwarm = _object(
    "DemoSwarm",
    swarm=(str, _SWARM),
    lifecycle=(str, "The node's lifecycle state."),
    state_root=(str, "A hash of the node's replicated state. Nodes that have converged report the same hash."),
    height=(int, "The height of the node's chain."),
    rss_bytes=(int, "The node's memory use, in bytes."),
    links=(int, "The number of peers in the node's status."),
)
_Demo = _object(
    "Demo",
    link=NotRequired[_about(str, "With --web: a single-use login link.")],
    review_link=NotRequired[_about(str, "With --web and a closed sandbox: a login link for the reviewing swarm.")],
    directory=(str | None, "The directory that contains the homes; null if they were removed."),
    steps=(
        list[_object("Step", step=(str, "The step's name."), seconds=(float, "How long the step took, in seconds."))],
        "The completed steps, in order.",
    ),
    swarms=(list[_DemoSwarm], "The final state of each swarm."),
)

# chaos

_CANARY = (str | None, "The injected bug; null if there is none.")
_PAGE = (str | None, "The path of the timeline page that --trace wrote.")
_Violation = _object(
    "Violation",
    checker=(str, _CHECKER),
    at_s=(float, "When it occurred, in simulated seconds."),
    host=(str | None, "The affected host; null if it is not specific to one."),
    what=(str, _WHAT),
)
_VIOLATIONS = (list[_Violation], "At most one entry, because a run stops at the first invariant violation.")
_Happened = _object(
    "Happened",
    tasks=(
        _object(
            "TaskCounts",
            submitted=(int, "The number of tasks that were submitted."),
            done=(int, "The number of tasks that succeeded."),
            failed=(int, "The number of tasks that failed."),
            cancelled=(int, "The number of tasks that were cancelled."),
            unfinished=(int, "The number of tasks that were still queued or running at the end."),
            lent=(int, "The number of tasks that ran on another swarm's agent."),
            retried=(int, "The number of tasks that were started more than once."),
        ),
        "The number of tasks, by outcome.",
    ),
    moves=(
        _object(
            "MoveCounts",
            done=(int, "The number of migrations that completed."),
            aborted=(int, "The number of migrations that were aborted."),
            unfinished=(int, "The number of migrations that were still in progress at the end."),
        ),
        "The number of migrations, by outcome.",
    ),
    decisions=(
        _object(
            "DecisionCounts",
            approved=(int, "The number of proposals that were approved."),
            rejected=(int, "The number of proposals that were rejected."),
            expired=(int, "The number of proposals that expired."),
        ),
        "The number of decided proposals, by outcome.",
    ),
    leaders=(
        list[
            _object(
                "Leader",
                at_ms=(int, "When the leader changed, in milliseconds since the start of the run."),
                swarm=(str, "The name of the leader's swarm."),
            )
        ],
        "The first leader that a majority of nodes reported, and each later change.",
    ),
    did_nothing=(
        list[
            _object(
                "SkippedAction",
                do=(str, "The action's `do` value in the scenario."),
                at_ms=(int, "When the action was scheduled, in milliseconds since the start of the run."),
                why=(str, "A human-readable reason."),
                generated=(bool, "Whether zenmesh generated the action. Skipping such an action is normal."),
            )
        ],
        "The scenario's actions that had no effect.",
    ),
)
_VERDICT = (
    Literal["passed", "failed", "inconclusive"],
    "Unless --no-strict is specified, a run without violations is inconclusive if `untested` is not empty.",
)
_UNTESTED = (list[str], "Descriptions of the actions that were skipped or did not achieve their purpose.")
_Run = _object(
    "Run",
    verdict=_VERDICT,
    untested=_UNTESTED,
    scenario=(str, "The scenario's name."),
    seed=(int, "The seed for the run's random choices."),
    swarms=(int, "The number of swarms."),
    canary=_CANARY,
    virtual_s=(float, "The simulated duration, in seconds."),
    settled_s=(float | None, "The seconds until the nodes converged after the faults ended; null if they did not."),
    events=(int, "The number of events that the simulator processed."),
    happened=(_Happened, "A summary of the run's tasks, migrations, decisions and leaders."),
    violations=_VIOLATIONS,
    trace_digest=(Id, "A hash of the trace. It is identical for the same scenario and code."),
    page=_PAGE,
    command=(str, "The command that repeats this run."),
    file=(str | None, "The scenario file that --save wrote."),
)
_Replay = _object(
    "Replay",
    _Run,
    file=(str, "The scenario file that was replayed."),
    recorded_digest=(str | None, "The original run's digest. It may differ if the code has changed."),
)
_FailedSeed = _object(
    "FailedSeed",
    seed=(int, "The seed that generated the failing scenario."),
    violations=_VIOLATIONS,
    trace_digest=(str, "A hash of the failing run's trace."),
    file=(str, "The file that contains the failing scenario."),
    replay=(str, "The command that replays it."),
    minimize=(str, "The command that minimizes it."),
)
_Fuzzed = _object(
    "Fuzzed",
    swarms=(int, "The number of swarms in each scenario."),
    from_=(int, "The first seed."),
    seeds=(int, "The number of seeds that were run."),
    virtual_s=(float, "The total simulated duration of all runs, in seconds."),
    events=(int, "The total number of events that the simulator processed."),
    failures=(list[_FailedSeed], "The seeds whose runs violated an invariant."),
    canary=_CANARY,
    govern=(bool | None, "Whether the queens govern; null if it depends on the seed."),
)
_Minimized = _object(
    "Minimized",
    file=(str, "The file that contains the minimized scenario."),
    swarms=(int, "The number of swarms in the minimized scenario."),
    actions=(int, "The number of actions in the minimized scenario."),
    actions_before=(int, "The number of actions in the original scenario."),
    faults_s=(int, "How long the minimized scenario's fault phase lasts, in simulated seconds."),
    runs=(int, "The number of scenario runs during the search."),
    least=(bool, "False if the search was stopped early."),
    violations=_VIOLATIONS,
    trace_digest=(str, "A hash of the minimized scenario's trace."),
    command=(str, "The command that runs the minimized scenario."),
)
_Canary = _object(
    "Canary",
    name=(str, "The injected bug's name, as accepted by --canary."),
    what=(str, "A description of the injected bug."),
    caught=(bool, "Whether a checker detected the bug."),
    seeds=(int | None, "The number of seeds needed to detect it; null if it was not detected."),
    checker=(str | None, "The checker that detected it."),
)
_Scenario = _object(
    "Scenario",
    name=(str, "The scenario's name."),
    swarms=(int, "The default number of swarms. --swarms overrides it."),
    what=(str, "A description of the scenario."),
)
_Twin = _object(
    "Twin",
    queen=(int, "The duplicated queen: 0 leads the first view, and 1 the next."),
    schedules=(int, "The number of schedules that were explored with this queen duplicated."),
    states=(int, "The number of distinct states that those schedules reach."),
    minds=(int, "The number of distinct states of individual processes."),
    violation=(
        _object("TwinViolation", checker=(str, _CHECKER), what=(str, _WHAT)) | None,
        "The invariant violation that was found; null if there was none.",
    ),
    path=(list[str], "Which messages were delivered in each step, up to the violation."),
)
_Twins = _object(
    "Twins",
    views=(int, "The number of consensus views that were explored."),
    grain=(Literal["view", "phase", "exchange"], "How often the network partition could change."),
    late=(bool, "Whether messages that cross a partition were delayed instead of dropped."),
    canary=_CANARY,
    schedules=(int, "The number of schedules that were explored."),
    states=(int, "The number of distinct states that they reach."),
    doubled=(list[_Twin], "The outcome for each queen that was duplicated."),
)
_Percentiles = (
    _object(
        "Percentiles", p50=(int, "The median, in milliseconds."), p99=(int, "The 99th percentile, in milliseconds.")
    )
    | None
)
_Latencies = _object(
    "Latencies",
    writes=(_Percentiles, "The time until a write was readable on every node; null if unknown."),
    allocation=(_Percentiles, "The time from a task's submission until its agent started."),
    tasks=(_Percentiles, "The time from a task's submission until its result arrived."),
)
_LiveSwarm = _object(
    "LiveSwarm",
    swarm=(str, _SWARM),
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
    id=(str, "The task's ID."),
    host=(str, "The host that submitted the task."),
    type=(str, "The agent type that the task requested."),
    input=(Any, "The task's input, which can be any JSON value."),
    state=(TaskState | None, "The task's state; null if its node did not respond."),
    result=(Any, "The task's result, which can be any JSON value; null if it has none."),
    error=(str | None, "Why the task failed; null if it did not."),
    reason=(str | None, "Why the task is waiting, or why it was restarted."),
    attempts=(list[Attempt], "Each attempt to run the task."),
)
_DisturbedTask = _object(
    "DisturbedTask",
    task=(Id, "The task ID."),
    retried=(bool, "Whether the borrower abandoned the disturbed attempt and started another."),
)
_Live = _object(
    "Live",
    verdict=_VERDICT,
    untested=_UNTESTED,
    scenario=(str, "The scenario's name."),
    seed=(int, "The seed for the run's random choices."),
    ground=(
        Literal["network namespaces", "loopback relays"],
        "How the nodes were connected so that network faults could be injected.",
    ),
    for_s=(float, "How long the faults and the load lasted, in seconds."),
    left_out=(list[str], "The actions that real processes or this network do not support, with reasons."),
    writes_per_minute=(int, "The rate of acknowledged writes across all swarms."),
    tasks_per_minute=(int, "The rate of completed tasks across all swarms."),
    tasks_lent=(int, "The number of tasks that ran on another swarm's agent."),
    faults=(
        list[
            _object(
                "LiveFault",
                at_ms=(int, "When the fault was injected, in milliseconds since the start of the run."),
                what=(str, "A human-readable description of the fault."),
                disturbed=(
                    list[_DisturbedTask],
                    "The queued or running tasks whose lender, borrower or connection the fault affected.",
                ),
            )
        ],
        "The injected faults, with roles resolved to hosts.",
    ),
    happened=(_Happened, "A summary of the run's tasks, migrations, decisions and leaders."),
    results=(list[_LiveTask], "The tasks that were submitted to the scenario's own pools."),
    file=(str | None, "The scenario file that --save wrote."),
    latency_ms=(_Latencies, "The measured latencies, in milliseconds."),
    swarms=(list[_LiveSwarm], "The measurements and final state of each swarm."),
    violations=(
        list[
            _object(
                "LiveViolation",
                checker=(str, _CHECKER),
                swarm=(str | None, "The affected swarm; null if it is not specific to one."),
                what=(str, _WHAT),
            )
        ],
        "The violations that the checks found; empty if the run passed.",
    ),
    directory=(str | None, "The directory with the homes, logs and traces, if they were kept."),
    page=_PAGE,
)

LOCAL_RESULTS: dict[str, Any] = {
    **dict.fromkeys(("up", "run"), _about(_Running, "Printed once, when the node starts listening.")),
    **dict.fromkeys(("backup add", "backup list", "backup rm"), _Backups),
    **dict.fromkeys(("service install", "service status"), _Service),
    "service logs": _object("Logs", lines=(list[str], "The most recent lines of the service's log.")),
    "down": _object("Stopped", home=(str, _HOME), stopped=(bool, "False if no node was running.")),
    "service uninstall": _object(
        "Uninstalled", home=(str, _HOME), removed=(bool, "False if no service was installed.")
    ),
    "access grant": _object("Granted", _Grant, file=(str, "The path of the file with the client's credentials.")),
    "access list": _object("Grants", grants=(list[_Grant], "The grants that this node has issued.")),
    "access revoke": _object("Revoked", name=(str, "The name of the grant that was revoked.")),
    "a2a": _object(
        "A2aServer",
        port=(int, "The port that the server is listening on."),
        agents=(dict[str, str], "The URL of each agent, by its type."),
    ),
    "a2a-token add": _object("A2aToken", name=(str, "The client's name."), token=(str, "Its bearer token.")),
    "a2a-token list": _object("A2aTokens", names=(list[str], "The names of the clients that have a token.")),
    "a2a-token revoke": _object("RevokedA2aToken", name=(str, "The client whose token was revoked.")),
    "acp": _about(_Message, _LINES.format("Agent Client")),
    "mcp": _about(_Message, _LINES.format("Model Context")),
    "web": _object("Web", link=(str, "A single-use login link."), api=(str, "The API's URL.")),
    "memory get": _about(dict[str, Any], "Values by swarm. With --swarm or --shared: the value alone, any JSON."),
    "notify": _object("Notifies", command=(list[str], "The program and its arguments; empty if none is configured.")),
    "init": _Home,
    "project init": _object(
        "ProjectProposal",
        file=(str, "The path of the project's settings file."),
        written=(bool, "False with --dry-run, or if the file already existed."),
        text=(str, "The proposed contents of the file."),
        files=(list[str], "The files that the settings were derived from."),
        image=(str, "The dev container's image; empty if there is no usable one."),
        tools=(list[str], "The programs that the sandbox requires; empty if there is an image."),
        hosts=(list[str], "The hosts that the lock files refer to."),
    ),
    "recover": _Recovered,
    "home export": _object(
        "Exported",
        home=(str, _HOME),
        file=(str, "The path of the archive that was written. It contains keys, so keep it secret."),
        files=(int, "The number of files in the archive."),
        with_root_key=(bool, "Whether the archive includes the root key."),
        shared_tasks=_STORED_TASKS,
    ),
    "home restore": _object(
        "Restored",
        home=(str, _HOME),
        file=(str, "The path of the archive that was restored."),
        restored=(Literal[True], "Always true. A failure is reported as an error."),
        shared_tasks=_STORED_TASKS,
    ),
    "federation create": _object(
        "Created",
        _Federation,
        home=(str, _HOME),
        admission=(
            Literal["ticket", "vote", "open"],
            "How new swarms are admitted: by ticket, by ticket or vote, or open to all.",
        ),
        genesis=(str, "The path of the file."),
        recovery=(_Recovery | None, "What --abandon imported and what it could not; otherwise null."),
    ),
    "federation genesis": _object(
        "Genesis",
        _Federation,
        created_ms=(int, "When the federation was created."),
        genesis=(str, "The contents of the genesis file to distribute."),
        file=(str | None, "The path that the genesis was written to; null if it was only printed."),
    ),
    "federation secret": _object(
        "Secret",
        file=(str | None, "The path that the secret was written to; null if the file is `-`."),
        secret=(str | None, "The secret. Only included if the file is `-`."),
    ),
    "join": _object(
        "Joined",
        home=(str, _HOME),
        state=(
            Literal["kept", "asking", "pending", "admitted"],
            "`kept` means saved for the node's next start; `pending`, waiting for approval.",
        ),
        reason=(str, "A human-readable explanation of `state`."),
    ),
    "relay": _about(_Relay, "Printed once, when the relay starts listening."),
    "discover": _object("Discovered", found=(list[_Found], "The nodes that were discovered on the local network.")),
    "doctor": _object("Checks", checks=(list[_Check], "The checks that were run.")),
    "takeover sign": _Signed,
    "verify": _Verified,
    "version": _object(
        "Version",
        version=(str, "The zenmesh version."),
        python=(str, "The Python version."),
        home_format=(int, "The version of the home's storage format that this release writes."),
        protocols=(list[str], "The libp2p protocol IDs that this release supports."),
        commit=NotRequired[_about(str | None, "The commit that this version was built from; null if unknown.")],
    ),
    "demo": _Demo,
    "chaos list": _object("Scenarios", scenarios=(list[_Scenario], "The built-in scenarios.")),
    "chaos run": _Run,
    "chaos replay": _Replay,
    "chaos fuzz": _Fuzzed,
    "chaos minimize": _Minimized,
    "chaos canaries": _object("Canaries", canaries=(list[_Canary], "The outcome for each injected bug.")),
    "chaos twins": _Twins,
    "chaos timeline": _object(
        "Timeline",
        nodes=(
            list[
                _object(
                    "Lane",
                    name=(str, "The node's name on the timeline."),
                    records=(int, "The number of trace records that were read for the node."),
                    clock_ahead_ms=(int, "The clock offset that the timeline subtracts from this node's times."),
                )
            ],
            "The nodes that the timeline shows.",
        ),
        page=(str, "The path of the HTML page that was written."),
    ),
    "chaos live": _Live,
}
