"""The named scenarios. Each works for any length and seed, and for a range of federation sizes.

    scenario = named("partition", seed=7, swarms=5, faults_s=60)
    again(scenario)          # the command that reproduces this run

The faults follow a fixed script. The seed determines the writes, proposals, votes and delays. Consensus is disabled
if one of only three swarms is hostile, because only the shared memory can tolerate that. At the end, all hosts that
are not hostile are healed and must converge. The `random` scenario has no script: it is the scenario that fuzzing
generates for the seed.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Sequence
from dataclasses import dataclass

import msgspec

from chaos.scenarios import custom_decisions, hosted, messaging, month, rollout, sessions, shared_tasks, takeovers
from chaos.scenarios import founding as fleet
from chaos.scenarios.actions import AnyAction, Crash, Cut, Left, Lie, Link, Silence, Start, Task, Twin
from chaos.scenarios.generator import (
    GOVERNED_SETTLE_S,
    NAME,
    SETTLE_S,
    generate,
    tasks,
    users,
    with_answers,
    with_mailboxes,
    with_questions,
)
from chaos.scenarios.governance_schedule import questions
from chaos.scenarios.scenario import MAX_SWARMS, Policy, Scenario, in_order
from consensus.quorum import SMALL_FEDERATION
from wire.errors import UsageError
from wire.rng import Rng

FAULTS_S = 60
LOAD_PER_S = 20  # writes and removals of all users together
TASKS_PER_S = 1_000 / 60
BUSY_AGENTS = 10  # of each swarm under high load
_MOST_CUT_OFF = 2

Story = Callable[[Rng, list[str], int], list[AnyAction]]  # takes a generator, the hosts and the length in ms


@dataclass(frozen=True, slots=True, kw_only=True)
class Named:
    """A named scenario: its description, its default number of swarms, and its script."""

    what: str
    swarms: int
    least: int = 1
    story: Story | None = None  # None: drawn by the seed
    build: Callable[[int, int, int], Scenario] | None = None  # replaces `story`; takes the seed, swarms and faults_s
    per_s: int = 2
    tasks_per_s: float = 0.5  # in total over all users
    hostile: int = 0  # how many of the last hosts are hostile
    faults_s: int = FAULTS_S
    agents_each: int = 2


def named(
    name: str,
    *,
    seed: int = 1,
    swarms: int | None = None,
    faults_s: int | None = None,
    canary: str | None = None,
    govern: bool | None = None,
) -> Scenario:
    """Return the named scenario. `govern` applies only to `random`; if it is None, the seed decides.

    Raises UsageError for an unknown name or an unsupported number of swarms.
    """
    entry = NAMED.get(name)
    if entry is None:
        raise UsageError(
            f"unknown scenario {name!r}: expected one of {', '.join(NAMED)}. To run a file, use `zenmesh chaos"
            " replay`"
        )
    count = entry.swarms if swarms is None else swarms
    faults_s = entry.faults_s if faults_s is None else faults_s
    if not entry.least <= count <= MAX_SWARMS:
        raise UsageError(f"{name} requires between {entry.least} and {MAX_SWARMS} swarms, got {count}")
    if entry.build is not None:
        drawn = entry.build(seed, count, faults_s)
    elif entry.story is None:
        drawn = generate(seed, count, faults_s=faults_s, govern=govern)
    else:
        drawn = _scripted(name, seed, count, faults_s)
    return msgspec.structs.replace(drawn, name=name, canary=canary)


def again(scenario: Scenario) -> str:
    """Return the command line that runs a named scenario again."""
    planted = f" --canary {shlex.quote(scenario.canary)}" if scenario.canary else ""
    return (
        f"zenmesh chaos run {shlex.quote(scenario.name)} --swarms {scenario.swarms} --seed {scenario.seed}"
        f" --for {scenario.faults_s}s{planted}"
    )


def _scripted(name: str, seed: int, count: int, faults_s: int) -> Scenario:
    entry = NAMED[name]
    assert entry.story is not None, f"{name} must have a script"
    rng = Rng(seed).split(name)
    hosts = [f"s{number}" for number in range(1, count + 1)]
    actions = entry.story(rng.split("story"), hosts, faults_s * 1_000)
    actions += users(rng.split("users"), hosts, faults_s, entry.per_s)
    governed = not entry.hostile or count > SMALL_FEDERATION
    actions += tasks(rng.split("tasks"), hosts, faults_s, entry.tasks_per_s)
    if governed:
        actions += questions(rng.split("questions"), hosts, faults_s)
    return Scenario(
        name=name,
        seed=seed,
        swarms=count,
        faults_s=faults_s,
        settle_s=GOVERNED_SETTLE_S if governed else SETTLE_S,
        govern=governed,
        policy=Policy.DRAWN if governed else Policy.APPROVE,
        core=tuple(hosts[: count - entry.hostile]),
        agents=tuple(hosts) if entry.tasks_per_s else (),
        agents_each=entry.agents_each,
        actions=in_order(actions),
    )


def _month(seed: int, count: int, faults_s: int) -> Scenario:
    """Return the `month` scenario.

    Its user actions are scripted rather than random, because a user can only act while their laptop is online.
    """
    hosts, length = [f"s{number}" for number in range(1, count + 1)], faults_s * 1_000
    return Scenario(
        name="month",
        seed=seed,
        swarms=count,
        faults_s=faults_s,
        settle_s=GOVERNED_SETTLE_S,
        govern=True,
        late=tuple(hosts[-month.LATE :]),
        core=tuple(month.remaining(hosts, length)),
        agents=tuple(hosts[:2]),
        actions=in_order(month.month(Rng(seed).split("month"), hosts, length)),
    )


def exchange(hosts: Sequence[str], at_ms: int) -> list[AnyAction]:
    """Return actions in which each host submits one task that must run on the next host in the list."""
    lenders = [*hosts[1:], hosts[0]]
    return [Task(at_ms=at_ms, host=host, targets=(lender,)) for host, lender in zip(hosts, lenders, strict=True)]


def all_apart(hosts: Sequence[str], at_ms: int, for_ms: int) -> list[AnyAction]:
    """Return the actions that disconnect every host from every other host."""
    return [
        Cut(at_ms=at_ms, sources=(host,), targets=tuple(hosts[number:]), for_ms=for_ms)
        for number, host in enumerate(hosts[:-1], 1)
    ]


def _happy_path(rng: Rng, hosts: list[str], length: int) -> list[AnyAction]:
    return exchange(hosts, length // 4)


def _apart(rng: Rng, hosts: list[str], length: int) -> list[AnyAction]:
    """Cut every host off from all others for the middle half of the run."""
    return all_apart(hosts, length // 4, length // 2)


def _partition(rng: Rng, hosts: list[str], length: int) -> list[AnyAction]:
    """Cut off a minority of at most two hosts for the middle half of the run."""
    size = min(_MOST_CUT_OFF, max(1, (len(hosts) - 1) // 2))
    away = set(rng.sample(hosts, size))
    one, other = (tuple(host for host in hosts if (host in away) is cut_off) for cut_off in (True, False))
    return [Cut(at_ms=length // 4, sources=one, targets=other, for_ms=length // 2)]


def _byzantine(rng: Rng, hosts: list[str], length: int) -> list[AnyAction]:
    """Make the last swarm corrupt messages throughout, ignore some peers for a while, and finally start a twin."""
    liar, others = hosts[-1], hosts[:-1]
    deaf = tuple(rng.sample(others, 1 + len(others) // 3))
    return [
        Lie(at_ms=0, host=liar, rate=0.3, for_ms=length),
        Silence(at_ms=length // 4, host=liar, towards=deaf, for_ms=length // 4),
        Twin(at_ms=3 * length // 4, host=liar),
    ]


def _high_load(rng: Rng, hosts: list[str], length: int) -> list[AnyAction]:
    """Make all links slow and lossy."""
    everyone = tuple(hosts)
    return [Link(at_ms=0, sources=everyone, targets=everyone, for_ms=length, delay_ms=20, jitter_ms=30, loss=0.005)]


def _recovery(rng: Rng, hosts: list[str], length: int) -> list[AnyAction]:
    """Crash all processes simultaneously, twice, by SIGKILL, a power cut or torn writes. Restart them one by one."""
    actions: list[AnyAction] = []
    for at in (length // 3, 2 * length // 3):
        for number, host in enumerate(rng.shuffled(hosts)):
            leaves = rng.choice(list(Left))
            actions.append(Crash(at_ms=at, host=host, leaves=leaves))
            actions.append(Start(at_ms=at + 1_000 + number * length // (20 * len(hosts)), host=host))
    return actions


NAMED: dict[str, Named] = {
    "happy-path": Named(what="users write and borrow agents, with no faults", swarms=3, story=_happy_path),
    "partition": Named(
        what="one or two swarms are partitioned off for half of the run; both sides keep writing",
        swarms=7,
        least=2,
        story=_partition,
    ),
    "apart": Named(
        what="every swarm is isolated for half of the run; each keeps writing and running tasks",
        swarms=3,
        least=2,
        story=_apart,
    ),
    "byzantine": Named(
        what="one swarm sends garbage, replays messages, forks its log and ignores some peers",
        swarms=4,
        least=3,
        story=_byzantine,
        hostile=1,
    ),
    "high-load": Named(
        what=f"1000 tasks and {60 * LOAD_PER_S} writes a minute, {BUSY_AGENTS} agents per swarm, over degraded links",
        swarms=10,
        story=_high_load,
        per_s=LOAD_PER_S,
        tasks_per_s=TASKS_PER_S,
        agents_each=BUSY_AGENTS,
    ),
    "recovery": Named(
        what="all processes are killed together, twice, some by a power cut; they recover from disk",
        swarms=5,
        story=_recovery,
    ),
    "month": Named(
        what=(
            "simulates a month with a server and laptops that go offline for nights, weekends and a holiday; one"
            " member joins, one is reinstalled and one leaves without notice"
        ),
        swarms=6,
        least=3 + month.LATE,
        build=_month,
        faults_s=month.MONTH_S,
    ),
    fleet.NAME: Named(
        what="machines with a shared secret create a federation despite crashes, partitions and lost disks",
        swarms=5,
        build=fleet.founding,
        faults_s=fleet.FAULTS_S,
    ),
    rollout.NAME: Named(
        what="autopilot replaces every voter in a fleet twice, despite random faults and a Byzantine voter",
        swarms=6,
        least=rollout.LEAST_SWARMS,
        build=rollout.rollout,
        faults_s=rollout.FAULTS_S,
    ),
    shared_tasks.NAME: Named(
        what="customers repeat shared tasks on a fleet, despite random faults and the replacement of its voters",
        swarms=4,
        build=shared_tasks.shared_tasks,
        faults_s=shared_tasks.FAULTS_S,
    ),
    shared_tasks.DAMAGE: Named(
        what="like `shared`, but every swarm votes, and the voters' archives of finished tasks are damaged",
        swarms=3,
        least=3,
        build=shared_tasks.damaged_archives,
        faults_s=shared_tasks.FAULTS_S,
    ),
    hosted.NAME: Named(
        what="swarms call hosted agents, despite refusals, retries, random faults and a lying caller",
        swarms=4,
        least=hosted.LEAST_SWARMS,
        build=hosted.hosted_requests,
        faults_s=hosted.FAULTS_S,
    ),
    takeovers.NAME: Named(
        what="users make payments while backups fall behind and take over",
        swarms=3,
        least=takeovers.LEAST_SWARMS,
        build=takeovers.lagging_takeovers,
    ),
    "answers": Named(what="workers wait for answers, under random faults", swarms=4, build=with_answers),
    "mailboxes": Named(what="workers receive messages, under random faults", swarms=4, build=with_mailboxes),
    sessions.NAME: Named(what="users chat in sessions, under random faults", swarms=4, build=sessions.sessions),
    sessions.SHARED: Named(
        what="like `shared`, but users also chat in shared sessions",
        swarms=3,
        build=sessions.shared_sessions,
        faults_s=shared_tasks.FAULTS_S,
    ),
    "projects": Named(what="coding agents query other projects, under random faults", swarms=4, build=with_questions),
    custom_decisions.NAME: Named(
        what="queens vote on custom actions, under random faults", swarms=4, build=custom_decisions.decisions
    ),
    messaging.NAME: Named(
        what="programs publish and subscribe, under random faults", swarms=4, build=messaging.messaging
    ),
    NAME: Named(what="the random faults that fuzzing generates for the seed", swarms=5),
}
