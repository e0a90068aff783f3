"""The invariants of a live run, as pure functions of the evidence.

A check yields a (swarm, message) pair for each violation. The swarm is "" if the violation concerns the whole
federation. To add a check, add an entry to `CHECKS`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

MAX_RSS = 100_000_000  # the memory limit of a node, in bytes
BLAME = ("banned", "fork_found", "damage")  # trace records that never occur if all nodes are honest

Status = Mapping[str, Any]
Finding = tuple[str, str]  # the swarm, and a description of the violation


@dataclass(frozen=True, slots=True, kw_only=True)
class Write:
    """A write that was acknowledged as durable."""

    swarm: str
    key: str
    value: object
    seq: int = 0  # of its batch in the swarm's log


@dataclass(frozen=True, slots=True, kw_only=True)
class Task:
    """An accepted task and its last observed state. `number` is the expected result."""

    swarm: str
    number: int
    row: Mapping[str, Any]  # as `zenmesh task show` returns it


@dataclass(frozen=True, slots=True, kw_only=True)
class Sighting:
    """One response to `zenmesh status` from a swarm."""

    swarm: str
    status: Status


@dataclass(frozen=True, slots=True, kw_only=True)
class Broken:
    """A violation that a check found."""

    check: str
    swarm: str
    what: str


@dataclass(slots=True, kw_only=True)
class Evidence:
    """Everything observed in a live run. `read` contains the final memory values, by reader, key and owner."""

    swarms: Sequence[str]
    sightings: list[Sighting] = field(default_factory=list)  # in order of time
    final: Mapping[str, Status] = field(default_factory=dict)  # a swarm that did not answer is missing
    written: Sequence[Write] = ()
    read: Mapping[str, Mapping[str, Mapping[str, object]]] = field(default_factory=dict)
    traced: Mapping[str, Sequence[Mapping[str, Any]]] = field(default_factory=dict)  # lines of the trace files
    tasks: Sequence[Task] = ()
    worked: Sequence[str] = ()  # a task's key for each time that an agent ran it
    hostile: tuple[str, ...] = ()  # Byzantine swarms, exempt from the checks
    ended: Sequence[Finding] = ()  # nodes that exited on their own
    stuck: Sequence[Finding] = ()  # waits that timed out
    left_out: Sequence[str] = ()  # faults that this network cannot inject
    writing_s: float = 0.0  # how long the writers ran
    working_s: float = 0.0  # how long the submitters ran
    began_ms: int = 0  # the wall time of the scenario's time 0
    own_tasks: Sequence[Mapping[str, Any]] = ()  # for the scenario's own pools
    verdict: Sequence[Finding] | None = None  # of the scenario's own check, if it has one
    isolated: list[tuple[str, int, int]] = field(default_factory=list)  # swarms that could reach no other, and when

    @property
    def honest(self) -> list[str]:
        return [swarm for swarm in self.swarms if swarm not in self.hostile]


def caught(status: Status) -> set[str]:
    """Return the swarms that have a negative peer score in a node's `status`."""
    return {row["swarm"] for row in status["peers"] if row["score"] < 0 and row["swarm"]}


def told(evidence: Evidence) -> Iterator[Finding]:
    """Check that the run never timed out while waiting for a condition."""
    yield from evidence.stuck


def alive(evidence: Evidence) -> Iterator[Finding]:
    """Check that no node exited unexpectedly, and that all honest nodes respond at the end."""
    yield from evidence.ended
    yield from ((swarm, "is not responding") for swarm in evidence.honest if swarm not in evidence.final)


def converged(evidence: Evidence) -> Iterator[Finding]:
    """Check that all honest nodes are operational and have the same state root at the end."""
    final = {swarm: status for swarm, status in evidence.final.items() if swarm in evidence.honest}
    for swarm, status in final.items():
        if status["lifecycle"] != "OPERATIONAL":
            yield swarm, f"finished in state {status['lifecycle']}: {status['lifecycle_reason']}"
    roots = {swarm: str(status["state_root"])[:12] for swarm, status in final.items()}
    if len(set(roots.values())) > 1:
        yield "", "states differ: " + ", ".join(f"{swarm} {root}" for swarm, root in roots.items())


def durable(evidence: Evidence) -> Iterator[Finding]:
    """Check that every acknowledged write is readable on every honest node at the end of the run."""
    written = [write for write in evidence.written if write.swarm in evidence.honest]
    for reader in evidence.honest:
        if reader not in evidence.read:
            continue
        memory = evidence.read[reader]
        lost = [w for w in written if memory.get(w.key, {}).get(w.swarm, _NOTHING) != w.value]
        if lost:
            first = f"{lost[0].key} of {lost[0].swarm}"
            yield reader, f"is missing {len(lost)} of {len(written)} acknowledged writes; the first is {first}"


def worked(evidence: Evidence) -> Iterator[Finding]:
    """Check that every accepted task ends with the right result. Tasks that a Byzantine swarm ran are exempt."""
    for swarm in evidence.honest:
        own = (task for task in evidence.tasks if task.swarm == swarm)
        tasks = [task for task in own if task.row.get("swarm") not in evidence.hostile]
        wrong = [task.row for task in tasks if not _is_right(task)]
        if wrong:
            row = wrong[0]
            state = f"{row.get('state')}, {row.get('error') or row.get('reason') or row.get('result')}"
            yield (
                swarm,
                f"{len(wrong)} of {len(tasks)} tasks have a wrong or missing result; the first is {row.get('id')}:"
                f" {state}",
            )


def finished(evidence: Evidence) -> Iterator[Finding]:
    """Check that each of the scenario's user-defined tasks ended in state DONE.

    If the scenario has its own check command, FAILED is also accepted, because that command decides whether a failure
    is acceptable.
    """
    allowed = ("DONE",) if evidence.verdict is None else ("DONE", "FAILED")
    if wrong := [task for task in evidence.own_tasks if task["state"] not in allowed]:
        task = wrong[0]
        first = f"{task['id']}: {task['state']}, {task['error'] or task['reason'] or 'after settle_s'}"
        yield task["host"], f"{len(wrong)} of {len(evidence.own_tasks)} tasks are not done; the first is {first}"


def approved(evidence: Evidence) -> Iterator[Finding]:
    """Check that the scenario's check command accepted the results."""
    yield from evidence.verdict or ()


def once(evidence: Evidence) -> Iterator[Finding]:
    """Check that no task ran twice."""
    twice = [key for key, times in Counter(evidence.worked).items() if times > 1]
    if twice:
        yield "", f"{len(twice)} tasks ran more than once; the first is {min(twice)}"


def forward(evidence: Evidence) -> Iterator[Finding]:
    """Check that a node's chain, and its copies of the swarms' logs, never get shorter."""
    highest: dict[tuple[str, str], int] = {}
    for seen in _honest_sightings(evidence):
        lengths = {f"log of {row['swarm']}": row["seq"] for row in seen.status["members"]}
        for what, length in {"chain": seen.status["height"], **lengths}.items():
            before = highest.get((seen.swarm, what), 0)
            if length < before:
                yield seen.swarm, f"its {what} went from {before} back to {length}"
            highest[seen.swarm, what] = length


def one_chain(evidence: Evidence) -> Iterator[Finding]:
    """Check that all honest nodes report the same members for the same chain height."""
    known: dict[int, tuple[str, list[str]]] = {}
    for seen in _honest_sightings(evidence):
        if seen.status["role"] == "applicant":
            continue  # it has no chain yet
        members = sorted(row["swarm_id"] for row in seen.status["members"])
        first, same = known.setdefault(seen.status["height"], (seen.swarm, members))
        if members != same:
            yield seen.swarm, f"its membership at height {seen.status['height']} differs from {first}'s"
            return


def alone(evidence: Evidence) -> Iterator[Finding]:
    """Check that no swarm approved a new proposal on its own while it was isolated from all other swarms.

    The check is skipped if the run includes a proposal to change voting weights, because a single swarm could then
    form a quorum.
    """
    proposals = {
        swarm: [line for line in lines if line["kind"] == "proposal"] for swarm, lines in evidence.traced.items()
    }
    if len(evidence.swarms) == 1 or any(
        line["action"] == "set_weight" for lines in proposals.values() for line in lines
    ):
        return
    for swarm, begin_ms, end_ms in evidence.isolated:
        during = [line for line in proposals.get(swarm, ()) if begin_ms < line["wall_ms"] < end_ms]
        submitted = {line["proposal"] for line in during if line["step"] == "proposed"}
        for line in during:
            if line["step"] == "APPROVED" and line["proposal"] in submitted:
                yield swarm, f"approved proposal {line['proposal'][:8]} while it was isolated"


def unblamed(evidence: Evidence) -> Iterator[Finding]:
    """Check in the traces that honest nodes never blamed one another and never reported disk damage."""
    liars = {*evidence.hostile, *_peers(evidence, evidence.hostile)}
    for swarm in evidence.honest:
        for line in evidence.traced.get(swarm, ()):
            if line["kind"] in BLAME and liars.isdisjoint((line.get("swarm"), line.get("peer"))):
                yield swarm, f"{line['kind']}: " + " ".join(f"{k}={line[k]}" for k in line if k not in _STAMPS)


def exposed(evidence: Evidence) -> Iterator[Finding]:
    """Check that every responsive honest node has penalized each Byzantine swarm."""
    for swarm in evidence.honest:
        unknown = set(evidence.hostile) - caught(evidence.final[swarm]) if swarm in evidence.final else ()
        yield from ((swarm, f"never detected that {liar} is Byzantine") for liar in sorted(unknown))


def lean(evidence: Evidence) -> Iterator[Finding]:
    """Check that every honest node uses less memory than `MAX_RSS`. Skipped if the run has user-defined tasks."""
    for swarm in () if evidence.own_tasks else evidence.honest:
        most = max((seen.status["rss_bytes"] for seen in evidence.sightings if seen.swarm == swarm), default=0)
        if most >= MAX_RSS:
            yield swarm, f"used {most / 1e6:.0f} MB of memory; the limit is {MAX_RSS / 1e6:.0f} MB"


CHECKS: dict[str, Callable[[Evidence], Iterator[Finding]]] = {
    "in-time": told,
    "alive": alive,
    "convergence": converged,
    "durability": durable,
    "tasks": worked,
    "once": once,
    "forward": forward,
    "one-chain": one_chain,
    "alone": alone,
    "honour": unblamed,
    "blame": exposed,
    "memory": lean,
    "finished": finished,
    "check": approved,
}


def judge(evidence: Evidence) -> list[Broken]:
    """Run all checks and return the violations."""
    return [
        Broken(check=name, swarm=swarm, what=what)
        for name, check in CHECKS.items()
        for swarm, what in check(evidence)
    ]


def _is_right(task: Task) -> bool:
    result = task.row.get("result")
    return task.row.get("state") == "DONE" and isinstance(result, dict) and result.get("number") == task.number


def _honest_sightings(evidence: Evidence) -> Iterator[Sighting]:
    return (seen for seen in evidence.sightings if seen.swarm in evidence.honest)


def _peers(evidence: Evidence, swarms: Sequence[str]) -> set[str]:
    """Return the peer IDs of `swarms`, from all recorded status responses."""
    rows = (row for seen in evidence.sightings for row in seen.status["members"])
    return {row["peer_id"] for row in rows if row["swarm"] in swarms}


_NOTHING = object()
_STAMPS = ("at_us", "wall_ms", "kind")
