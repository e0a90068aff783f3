"""Generates scenarios from seeds by swarm testing (Groce et al., "Swarm Testing", ISSTA 2012).

Many runs that each omit some kinds of fault find more bugs than runs that include every kind. Each seed therefore
enables a random subset of the fault kinds, gives each a random weight, and generates actions from that subset. Users
write throughout the run. In most seeds the queens govern and swarms lend agents, as in most real federations. Some
seeds model home and office networks, where some hosts cannot be dialled and addresses change.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from chaos.coding.workloads.output import STEP_TOKENS
from chaos.coding.workloads.reviews import steps
from chaos.scenarios.actions import (
    AnyAction,
    Ask,
    Batch,
    Cancel,
    Cheat,
    Clock,
    Clog,
    Crash,
    Cut,
    Disk,
    DiskFault,
    Hangup,
    Lag,
    Left,
    Lie,
    Link,
    Move,
    MoveConversations,
    Pause,
    Pay,
    Remove,
    Roam,
    Say,
    Send,
    Silence,
    Start,
    Stop,
    Task,
    Trick,
    Turn,
    Twin,
    Workflow,
    Write,
)
from chaos.scenarios.fault_schedule import lies, moments, restarts, successions, work_in_flight
from chaos.scenarios.governance_schedule import GovernanceFields, governance_fields, motions
from chaos.scenarios.scenario import COST, Scenario, in_order, spares_of
from chaos.workloads.bookings import bookings
from consensus.governance.actions import Priority
from consensus.quorum import SMALL_FEDERATION
from lending.protocol.borrower.scheduling.reports import FETCHES
from lending.protocol.transfers.service import PATIENCE
from mesh.protocol.config import ProfileName
from wire.rng import Rng
from wire.time import SECOND

NAME = "random"
MEAN_PAUSE_MS = 1_500  # between two faults
WRITES_PER_S = 2
KEYS = 12  # per swarm; few, so that writes collide
MEMOLESS = 16  # one seed in this many runs without the shared signature cache
WITH_AGENTS = 0.98  # the share of seeds in which swarms lend agents to each other
TASKS_PER_S = 0.5
DEMANDING_PER_S = 0.2  # tasks that name their lenders, or a budget
BATCHES_PER_S = 0.05  # at most
BATCH_LEAD_MS = 400  # the longest time by which a batch precedes a fault
MAX_WORKFLOWS = 2
MAX_PAYMENTS = 2
MAX_PAYMENT_MS = 20_000
COSTLY = 0.3  # the share of lenders whose agents have a cost
MOST_MOVES_PER_S = 1.0
WITH_CODERS = 0.7  # the share of seeds with agents that also have coding agents
WITH_OWNERS = 0.5  # the share of seeds with agents that also have steps and reviews
WITH_BOOKINGS = 0.5  # the share of seeds with agents in which users book some
PRIVATE = 0.25  # the share of hosts with coding agents that keep their histories private
MOST_CONVERSATIONS = 3
STEERED = 0.3  # the share of turns that a user steers
LIMITED = 0.3  # the share of turns with a limit of tokens
ASKS = 0.3  # the share of steered turns in which the agent asks a question
CANCELLED = 0.3  # the share of turns that a user cancels
LONG = 0.2  # the share of turns that may outlast the timeout for a lost lender
MOST_HAND_ONS = 12
GOVERNED = 0.95  # the share of seeds in which the queens govern
SCATTERED = 0.4  # the share of seeds with hosts that cannot be dialled, and addresses that change
WITH_RELAY = 0.5  # the share of those seeds that also have a relay
MOST_ADDRESSES = 4  # the most address changes of one host
SETTLE_S, GOVERNED_SETTLE_S = 60, 180  # failed views lengthen the later ones
_HOSTILE_SHARE = 3  # less than 1/N of the hosts are hostile

Draw = Callable[[Rng, list[str], int], list[AnyAction]]


def generate(
    seed: int,
    swarms: int,
    *,
    faults_s: int = 60,
    govern: bool | None = None,
    backups: tuple[str, ...] | None = None,
    agents: bool | None = None,
    scattered: bool | None = None,
) -> Scenario:
    """Generate the scenario for a seed.

    `govern`, `backups`, `agents` and `scattered` are chosen at random if they are None.
    """
    rng = Rng(seed).split("scenario")
    hosts = [f"s{number}" for number in range(1, swarms + 1)]
    kinds = [kind for kind in KINDS if rng.random() < 0.5] or [rng.choice(list(KINDS))]
    weighted = [kind for kind in kinds for _ in range(1 + rng.randbelow(4))]
    governance = rng.split("council")
    governed = governance.random() < GOVERNED if govern is None else govern
    fields = governance_fields(governance.split("way"), hosts) if governed else GovernanceFields()
    if backups is not None:
        fields = {**fields, "handover": False, "backups": backups}
    late, backed = fields.get("late", ()), fields.get("backups", ())
    everyone = [*hosts, *(spare for spares in spares_of(backed).values() for spare in spares)]
    groups = {
        "hostile": rng.sample(hosts, rng.randbelow((swarms - 1) // _HOSTILE_SHARE + 1)),
        "frail": rng.sample(hosts, (swarms - 1) // 2),
    }
    groups["robbed"] = groups["frail"]
    if governed:
        groups = few(governance.split("groups"), hosts, swarms - len(late))
    actions: list[AnyAction] = []
    at = 0
    while (at := at + rng.randbelow(2 * MEAN_PAUSE_MS)) < faults_s * 1_000:
        kind = rng.choice(weighted)
        among = groups.get(AMONG.get(kind, ""), everyone)
        if among:
            actions += KINDS[kind](rng.split(f"{kind}/{at}"), among, at)
    faults = list(actions)
    actions += users(rng.split("users"), hosts, faults_s)
    if governed:
        failures = moments(governance.split("moments"), backed, faults_s)
        actions += motions(governance.split("motions"), hosts, late, faults_s, [at for _, at in failures])
        actions += lies(governance.split("lies"), groups["hostile"], faults_s)
        if "crash" in kinds or "storm" in kinds:
            actions += restarts(governance.split("restarts"), hosts, faults_s)
        actions += successions(governance.split("successions"), hosts, backed, failures, faults_s)
    lending = Rng(seed).split("agents")
    lenders: tuple[str, ...] = ()
    costly: tuple[str, ...] = ()
    if lending.random() < WITH_AGENTS if agents is None else agents:
        lenders = tuple(sorted(lending.sample(hosts, 1 + lending.randbelow(len(hosts)))))
        actions += tasks(lending, hosts, faults_s)
        costly = tuple(host for host in lenders if lending.random() < COSTLY)
        actions += demanding_tasks(lending.split("demands"), hosts, lenders, faults_s)
        actions += batches(lending.split("batches"), hosts, lenders, faults, faults_s)
        actions += payments(Rng(seed).split("payments"), hosts, faults)
        actions += workflows(Rng(seed).split("workflows"), hosts, faults)
        actions += cheats(lending.split("cheats"), groups["hostile"], faults_s)
        if len(lenders) > 1:
            actions += moves(lending.split("moves"), lenders, faults_s)
    talking = Rng(seed).split("conversations")
    coders = lenders if talking.random() < WITH_CODERS else ()
    if coders:
        turns = conversations(talking, hosts, coders, faults_s)
        turns = limited(Rng(seed).split("limits"), turns)
        actions += steered(Rng(seed).split("steering"), turns, groups["hostile"], faults_s)
    if governed and lenders:
        in_flight = work_in_flight(Rng(seed).split("takeovers"), backed, failures, coders)
        actions += [action for action in in_flight if action.at_ms < faults_s * 1_000]
    asking = Rng(seed).split("reviews")
    owners = tuple(sorted(asking.sample(lenders, min(2, len(lenders))))) if asking.random() < WITH_OWNERS else ()
    if owners:
        actions += steps(asking, hosts, owners, [fault.at_ms for fault in faults], faults_s * 1_000)
    planning = Rng(seed).split("bookings")
    # A request altered by a Byzantine host could book an agent beyond the end of the run.
    if lenders and planning.random() < WITH_BOOKINGS:
        bookers = [host for host in hosts if host not in groups["hostile"]]
        actions += bookings(planning, bookers, lenders, faults_s * 1_000)
    network = Rng(seed).split("network")
    closed: tuple[str, ...] = ()
    if swarms > 1 and (network.random() < SCATTERED if scattered is None else scattered):
        doubtful = {*late, *groups["hostile"], *groups["frail"]}
        meeting = network.choice([host for host in hosts if host not in doubtful])
        others = [host for host in everyone if host != meeting]
        closed = tuple(sorted(network.sample(others, 1 + network.randbelow(len(others)))))
        actions += moved(network.split("addresses"), others, faults_s)
    # A move waits 120 s for a silent destination, which may be outside the healed core.
    settle_s = GOVERNED_SETTLE_S if governed or coders or len(lenders) > 1 else SETTLE_S
    if set(lenders) & set(groups["hostile"]):  # a hostile lender can announce files and never serve them
        settle_s += FETCHES * PATIENCE // SECOND
    return Scenario(
        name=NAME,
        seed=seed,
        swarms=swarms,
        profile=ProfileName.LAN,
        faults_s=faults_s,
        settle_s=settle_s,
        memo=seed % MEMOLESS != 0,
        agents=lenders,
        costly=costly,
        coders=coders,
        private=tuple(host for host in coders if talking.random() < PRIVATE),
        owners=owners,
        closed=closed,
        relay=bool(closed) and Rng(seed).split("relay").random() < WITH_RELAY,
        actions=in_order(actions),
        **fields,
    )


def with_answers(seed: int, swarms: int, faults_s: int) -> Scenario:
    """Return the seed's random scenario, with tasks that call `task.ask`."""
    scenario, rng = generate(seed, swarms, faults_s=faults_s, agents=True), Rng(seed).split("answers")
    return scenario.with_actions(
        Ask(
            at_ms=rng.randbelow(scenario.faults_s * 1_000),
            host=rng.choice(list(scenario.hosts)),
            after_ms=rng.randbelow(rng.choice([2_000, 10_000])),
            timeout_ms=1 + rng.randbelow(15_000),
        )
        for _ in range(scenario.faults_s // 2)
    )


def with_mailboxes(seed: int, swarms: int, faults_s: int) -> Scenario:
    """Return the seed's random scenario, with tasks that call `task.receive`."""
    scenario, rng = generate(seed, swarms, faults_s=faults_s, agents=True), Rng(seed).split("mailboxes")
    return scenario.with_actions(
        Send(
            at_ms=rng.randbelow(scenario.faults_s * 1_000),
            host=rng.choice(list(scenario.hosts)),
            count=1 + rng.randbelow(6),
            every_ms=1 + rng.randbelow(rng.choice([300, 2_000, 6_000])),
            listens_ms=1 + rng.randbelow(20_000),
        )
        for _ in range(scenario.faults_s // 3)
    )


def with_questions(seed: int, swarms: int, faults_s: int) -> Scenario:
    """Return the seed's random scenario, with projects, and conversations whose agents send questions to them."""
    scenario = generate(seed, swarms, faults_s=faults_s, agents=True)
    rng, hosts = Rng(scenario.seed).split("projects"), list(scenario.hosts)
    coders, projects = scenario.coders or scenario.agents, sorted(rng.sample(hosts, min(2, len(hosts))))
    asking = [
        replace(action, conversation=f"ask-{action.conversation}") if isinstance(action, Turn | Cancel) else action
        for action in limited(rng, conversations(rng, hosts, coders, scenario.faults_s))
    ]
    asking = [replace(one, project=rng.choice(projects)) if isinstance(one, Turn) else one for one in asking]
    settle_s = max(scenario.settle_s, GOVERNED_SETTLE_S)
    return replace(scenario.with_actions(asking), coders=coders, projects=tuple(projects), settle_s=settle_s)


def few(rng: Rng, hosts: list[str], members: int) -> dict[str, list[str]]:
    """Randomly choose the hosts that may misbehave, and return them in three groups.

    - "hostile" hosts may be Byzantine.
    - "frail" hosts may have corrupted disks.
    - "robbed" hosts may lose their disks.

    The groups are kept small, so that the other members still form a quorum and a lost disk cannot lead to
    conflicting decisions.

    In a small federation, two quorums may have just one queen in common, so a single queen that lies or forgets its
    votes could break consensus. The "hostile" and "robbed" groups are therefore empty in a small federation.
    """
    small = members <= SMALL_FEDERATION
    spare = (members - 1) // 2 if small else (members - 1) // _HOSTILE_SHARE
    order = rng.sample(hosts, spare)
    hostile = 0 if small else rng.randbelow(spare + 1)
    frail = order[hostile:]
    return {"hostile": order[:hostile], "frail": frail, "robbed": [] if small else frail}


def users(rng: Rng, hosts: list[str], faults_s: int, per_s: int = WRITES_PER_S) -> list[AnyAction]:
    """Generate users' writes and occasional removals on random hosts."""
    actions: list[AnyAction] = []
    for _ in range(faults_s * per_s):
        at, host, key = rng.randbelow(faults_s * 1_000), rng.choice(hosts), f"k{rng.randbelow(KEYS)}"
        if rng.random() < 0.15:
            actions.append(Remove(at_ms=at, host=host, key=key))
        else:
            actions.append(Write(at_ms=at, host=host, key=key, size=2 + rng.randbelow(200)))
    return actions


def tasks(rng: Rng, hosts: list[str], faults_s: int, per_s: float = TASKS_PER_S) -> list[AnyAction]:
    return [
        Task(
            at_ms=rng.randbelow(faults_s * 1_000),
            host=rng.choice(hosts),
            priority=rng.choice([Priority.NORMAL, Priority.HIGH]),
        )
        for _ in range(round(faults_s * per_s))
    ]


def payments(rng: Rng, hosts: list[str], faults: Sequence[AnyAction]) -> list[AnyAction]:
    """Generate slow payments that start shortly before faults.

    Every payment has a timeout. Without a timeout, a retry could wait for the first lender for longer than the run
    lasts.
    """
    return [
        Pay(
            at_ms=max(0, fault.at_ms - rng.randbelow(4_000)),
            host=rng.choice(hosts),
            takes_ms=(takes_ms := 1 + rng.randbelow(MAX_PAYMENT_MS)),
            timeout_ms=takes_ms + 1_000,
        )
        for fault in rng.sample(list(faults), min(len(faults), rng.randbelow(MAX_PAYMENTS + 1)))
    ]


def workflows(rng: Rng, hosts: list[str], faults: Sequence[AnyAction]) -> list[AnyAction]:
    """Generate tasks with durable steps that start shortly before faults."""
    return [
        Workflow(
            at_ms=max(0, fault.at_ms - rng.randbelow(3_000)), host=rng.choice(hosts), step_ms=rng.randbelow(1_500)
        )
        for fault in rng.sample(list(faults), min(len(faults), rng.randbelow(MAX_WORKFLOWS + 1)))
    ]


def demanding_tasks(rng: Rng, hosts: list[str], lenders: Sequence[str], faults_s: int) -> list[AnyAction]:
    """Generate tasks that are restricted to certain lenders or to a budget."""
    return [
        Task(
            at_ms=rng.randbelow(faults_s * 1_000),
            host=rng.choice(hosts),
            targets=tuple(rng.sample(lenders, min(len(lenders), rng.randbelow(3)))),
            budget=rng.choice([None, COST - 1, COST]),
        )
        for _ in range(round(faults_s * DEMANDING_PER_S))
    ]


def batches(
    rng: Rng, hosts: list[str], lenders: Sequence[str], faults: Sequence[AnyAction], faults_s: int
) -> list[AnyAction]:
    """Generate batches of tasks.

    Each batch starts just before a fault, so that its tasks are still running when the fault occurs.
    """
    times = [fault.at_ms for fault in faults if fault.at_ms < faults_s * 1_000]
    return [
        Batch(
            at_ms=max(0, at - rng.randbelow(BATCH_LEAD_MS)),
            host=rng.choice(hosts),
            priority=rng.choice([Priority.NORMAL, Priority.HIGH]),
            targets=tuple(rng.sample(lenders, rng.randbelow(2))),
        )
        for at in rng.sample(times, min(len(times), round(faults_s * BATCHES_PER_S * rng.random())))
    ]


def conversations(rng: Rng, hosts: list[str], coders: Sequence[str], faults_s: int) -> list[AnyAction]:
    """Generate conversations, and moves of those conversations between hosts.

    Some turns are cancelled, often with the next turn following immediately.
    """
    actions: list[AnyAction] = [
        MoveConversations(at_ms=rng.randbelow(faults_s * 1_000), host=rng.choice(coders))
        for _ in range(rng.randbelow(MOST_HAND_ONS + 1))
    ]
    for number in range(1 + rng.randbelow(MOST_CONVERSATIONS)):
        host, name, at = rng.choice(hosts), f"talk{number}", rng.randbelow(10_000)
        others = tuple(coder for coder in coders if coder != host)  # a host would prefer its own agents
        while at < faults_s * 1_000:
            takes = 100 + rng.randbelow(25_000 if rng.random() < LONG else 4_000)
            actions.append(Turn(at_ms=at, host=host, targets=others, conversation=name, takes_ms=takes))
            if rng.random() < CANCELLED:
                at += 1 + rng.randbelow(takes)
                actions.append(Cancel(at_ms=at, host=host, conversation=name))
                at += 1 + rng.choice([0, rng.randbelow(3_000)])
            else:
                at += takes + rng.randbelow(4_000)
    return [action for action in actions if action.at_ms < faults_s * 1_000]


def limited(rng: Rng, actions: list[AnyAction]) -> list[AnyAction]:
    """Return `actions`, with a token limit added to some of the conversation turns.

    Each limit is close to the turn's actual usage. In addition, about half of all turns are changed to inherit their
    allowed lenders from the previous turn.
    """

    def draw(turn: Turn) -> Turn:
        most = 1 + rng.randbelow(3 * STEP_TOKENS * (1 + turn.takes_ms // 1_000)) if rng.random() < LIMITED else None
        return replace(turn, max_tokens=most, inherits=rng.random() < 0.5)

    return [draw(action) if isinstance(action, Turn) else action for action in actions]


def steered(rng: Rng, actions: list[AnyAction], hostile: list[str], faults_s: int) -> list[AnyAction]:
    """Return `actions`, with steering messages and answers added to some of the conversation turns.

    Many of these messages are sent just as the turn ends.

    Hostile members also send forged steering messages.
    """
    drawn: list[AnyAction] = [
        Cheat(at_ms=rng.randbelow(faults_s * 1_000), host=host, trick=Trick.FALSE_WORDS, for_ms=rng.randbelow(30_000))
        for host in hostile
    ]
    for action in actions:
        if not isinstance(action, Turn) or rng.random() >= STEERED:
            drawn.append(action)
            continue
        drawn.append(replace(action, asks=rng.random() < ASKS))
        moments = {rng.randbelow(action.takes_ms), action.takes_ms + rng.randbelow(1_000)}
        drawn += [
            Say(at_ms=action.at_ms + 1 + at, host=action.host, conversation=action.conversation)
            for at in sorted(moments)
        ]
    return [action for action in drawn if action.at_ms < faults_s * 1_000]


def cheats(rng: Rng, hostile: list[str], faults_s: int) -> list[AnyAction]:
    """Generate forged task messages for each hostile member.

    Forged steering messages (FALSE_WORDS) are not included, because `steered()` generates them.
    """
    tricks = [trick for trick in Trick if trick is not Trick.FALSE_WORDS]
    return [
        Cheat(at_ms=rng.randbelow(faults_s * 1_000), host=host, trick=trick, for_ms=rng.randbelow(30_000))
        for host in hostile
        for trick in rng.sample(tricks, 1 + rng.randbelow(len(tricks)))
    ]


def moves(rng: Rng, lenders: Sequence[str], faults_s: int) -> list[AnyAction]:
    """Generate actions that move busy agents to other hosts.

    The number of actions depends on the seed. Some of the actions specify a destination.
    """
    return [
        Move(
            at_ms=rng.randbelow(faults_s * 1_000),
            host=rng.choice(lenders),
            other=rng.choice([None, None, rng.choice(lenders)]),
        )
        for _ in range(round(faults_s * MOST_MOVES_PER_S * rng.random()))
    ]


def moved(rng: Rng, hosts: Sequence[str], faults_s: int) -> list[AnyAction]:
    """Generate one or more address changes for a random subset of the hosts."""
    return [
        Roam(at_ms=rng.randbelow(faults_s * 1_000), host=host)
        for host in rng.sample(hosts, rng.randbelow(len(hosts) + 1))
        for _ in range(1 + rng.randbelow(MOST_ADDRESSES))
    ]


def _crash(rng: Rng, hosts: list[str], at: int) -> list[AnyAction]:
    host, steps = rng.choice(hosts), rng.choice([0, rng.randbelow(30)])
    crash = Crash(at_ms=at, host=host, leaves=rng.choice(list(Left)), steps=steps)
    return [crash, Start(at_ms=at + 10 + rng.randbelow(10_000), host=host)]


def _restart(rng: Rng, hosts: list[str], at: int) -> list[AnyAction]:
    host = rng.choice(hosts)
    return [Stop(at_ms=at, host=host), Start(at_ms=at + 1 + rng.randbelow(5_000), host=host)]


def _storm(rng: Rng, hosts: list[str], at: int) -> list[AnyAction]:
    host, times = rng.choice(hosts), range(at, at + 5_000, 1_000)
    return [
        action
        for time in times
        for action in (Crash(at_ms=time, host=host, leaves=Left.TEAR), Start(at_ms=time + 300, host=host))
    ]


def _pause(rng: Rng, hosts: list[str], at: int) -> list[AnyAction]:
    return [Pause(at_ms=at, host=rng.choice(hosts), for_ms=100 + rng.randbelow(15_000))]


def _lag(rng: Rng, hosts: list[str], at: int) -> list[AnyAction]:
    return [Lag(at_ms=at, host=rng.choice(hosts), ms=1 + rng.randbelow(400), for_ms=rng.randbelow(10_000))]


def _partition(rng: Rng, hosts: list[str], at: int) -> list[AnyAction]:
    order = rng.shuffled(hosts)
    size = 1 + rng.randbelow(max(1, len(order) - 1))
    one, other = tuple(order[:size]), tuple(order[size:])
    return [Cut(at_ms=at, sources=one, targets=other, for_ms=500 + rng.randbelow(20_000), both=rng.random() < 0.7)]


def _bridge(rng: Rng, hosts: list[str], at: int) -> list[AnyAction]:
    """Partition the hosts into two groups, leaving one host that can reach both groups."""
    order = rng.shuffled(hosts)
    half = len(order) // 2
    one, other = tuple(order[:half]), tuple(order[half + 1 :])
    return [Cut(at_ms=at, sources=one, targets=other, for_ms=500 + rng.randbelow(20_000))]


def _flapping(rng: Rng, hosts: list[str], at: int) -> list[AnyAction]:
    one, rest = rng.choice(hosts), tuple(hosts)
    return [Cut(at_ms=at + 600 * number, sources=(one,), targets=rest, for_ms=300) for number in range(6)]


def _clog(rng: Rng, hosts: list[str], at: int) -> list[AnyAction]:
    """Hold back one host's messages to a random set of hosts, then deliver them in a single burst."""
    targets = tuple(rng.sample(hosts, 1 + rng.randbelow(len(hosts))))
    return [Clog(at_ms=at, sources=(rng.choice(hosts),), targets=targets, for_ms=200 + rng.randbelow(12_000))]


def _bad_link(rng: Rng, hosts: list[str], at: int) -> list[AnyAction]:
    return [
        Link(
            at_ms=at,
            sources=tuple(rng.sample(hosts, 1 + rng.randbelow(len(hosts)))),
            targets=tuple(rng.sample(hosts, 1 + rng.randbelow(len(hosts)))),
            for_ms=500 + rng.randbelow(20_000),
            delay_ms=rng.choice([1, 20, 300]),
            jitter_ms=rng.choice([0, 5, 200]),
            bytes_per_s=rng.choice([None, 2_000, 100_000]),
            loss=rng.choice([0.0, 0.02, 0.3]),
            corrupt=rng.choice([0.0, 0.0, 0.01]),
            duplicate=rng.choice([0.0, 0.3]),
            reorder=rng.choice([0.0, 0.3]),
        )
    ]


def _hangup(rng: Rng, hosts: list[str], at: int) -> list[AnyAction]:
    return [Hangup(at_ms=at, host=rng.choice(hosts), other=rng.choice(hosts))]


def _disk(rng: Rng, hosts: list[str], at: int) -> list[AnyAction]:
    host = rng.choice(hosts)
    fault = rng.choice([DiskFault.FULL, DiskFault.FSYNC_ERROR])
    return [
        Disk(at_ms=at, host=host, fault=fault, for_ms=rng.randbelow(8_000)),
        *_crash(rng, [host], at + rng.randbelow(5_000)),
    ]


def _rot(rng: Rng, hosts: list[str], at: int) -> list[AnyAction]:
    host = rng.choice(hosts)
    return [Disk(at_ms=at, host=host, fault=DiskFault.BIT_ROT), *_crash(rng, [host], at + rng.randbelow(5_000))]


def _robbed(rng: Rng, hosts: list[str], at: int) -> list[AnyAction]:
    host = rng.choice(hosts)
    fault = rng.choice([DiskFault.LOST, DiskFault.ROLLBACK])
    return [
        Crash(at_ms=at, host=host, leaves=Left.POWER_CUT),
        Disk(at_ms=at + 1, host=host, fault=fault),
        Start(at_ms=at + 1_000, host=host),
    ]


def _clock(rng: Rng, hosts: list[str], at: int) -> list[AnyAction]:
    return [
        Clock(
            at_ms=at,
            host=rng.choice(hosts),
            skew_ms=rng.randbelow(20_001) - 10_000,
            drift_ppm=rng.randbelow(20_001) - 10_000,
            frozen=rng.random() < 0.2,
            for_ms=500 + rng.randbelow(30_000),
        )
    ]


def _twin(rng: Rng, hosts: list[str], at: int) -> list[AnyAction]:
    """Return actions that start a copy of a random host and write to the copy, so that the swarm's log forks."""
    host = rng.choice(hosts)
    times = [at + 100 + rng.randbelow(10_000) for _ in range(rng.randbelow(6))]
    return [
        Twin(at_ms=at, host=host),
        *(Write(at_ms=time, host=f"{host}'", key=f"k{rng.randbelow(KEYS)}", size=20) for time in times),
    ]


def _silence(rng: Rng, hosts: list[str], at: int) -> list[AnyAction]:
    host = rng.choice(hosts)
    return [Silence(at_ms=at, host=host, towards=tuple(hosts), for_ms=rng.randbelow(20_000))]


def _lie(rng: Rng, hosts: list[str], at: int) -> list[AnyAction]:
    return [Lie(at_ms=at, host=rng.choice(hosts), rate=rng.choice([0.02, 0.3]), for_ms=rng.randbelow(20_000))]


KINDS: dict[str, Draw] = {
    "crash": _crash,
    "restart": _restart,
    "storm": _storm,
    "pause": _pause,
    "lag": _lag,
    "partition": _partition,
    "bridge": _bridge,
    "flapping": _flapping,
    "clog": _clog,
    "bad link": _bad_link,
    "hangup": _hangup,
    "disk": _disk,
    "rot": _rot,
    "robbed": _robbed,
    "clock": _clock,
    "twin": _twin,
    "silence": _silence,
    "lie": _lie,
}
# The faults that are limited to a group of hosts. Fewer than a third are ever hostile, and fewer than half ever lose
# stored data: data cannot be recovered once all its holders have lost it.
AMONG = {"twin": "hostile", "silence": "hostile", "lie": "hostile", "rot": "frail", "robbed": "robbed"}
