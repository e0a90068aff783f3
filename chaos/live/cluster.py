"""Controls the swarms, writers and network of a live run, and collects the evidence.

A `Player` drives the cluster through methods such as `form`, `end`, `set_links` and `agree`. A method that times out
raises `Stuck`, which ends the run. The checks are still evaluated in that case.
"""

from __future__ import annotations

import signal
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from bootstrap.home.home import Home
from bootstrap.identity.founding import found_federation, found_home, save_pending_join
from chaos.live.checks import Evidence, Finding, Sighting, Status, caught
from chaos.live.conditions import CUT, LinkConditions
from chaos.live.networks import FaultyNetwork
from chaos.live.settings import SHARED, built_in_pool
from chaos.live.submitters import Submitter
from chaos.live.swarm import LIAR, Swarm
from chaos.live.timeline import StoryStep
from chaos.live.user_traces import lines_of
from chaos.live.writers import Writer
from mesh.protocol.commands import Join
from wire.errors import ZenmeshError
from zenmesh.codes import Code

PATIENCE_S = 90.0  # the timeout of every wait; many nodes on a small machine are slow
POLL_S = 0.1
STARTUP_POLL_S = 0.02

Tell = Callable[[str], None]


class LinkFault(NamedTuple):
    """Links that are cut or degraded together."""

    pairs: list[tuple[str, str]]  # the source and the target of each link
    conditions: LinkConditions
    text: str  # the description of the step that injects the fault


class Stuck(ZenmeshError):
    """Raised when a condition that the run is waiting for is not met in time."""


class LiveCluster:
    """The swarms of a live run, each a real process. `tell` is called with a description of each step."""

    def __init__(self, names: Sequence[str], ground: FaultyNetwork, directory: Path, tell: Tell) -> None:
        self.shared = directory / "shared"  # for the scenario's agents and its check
        self.swarms = [Swarm(name, directory / name, environment={SHARED: str(self.shared)}) for name in names]
        self.paused: set[str] = set()
        self.writers: list[Writer] = []
        self.evidence = Evidence(swarms=names)
        self._network = ground
        self.link_faults: list[LinkFault] = []
        self.directory = directory
        self._tell = tell
        self.submitters: list[Submitter] = []
        self._began_writing: float | None = None
        self._began_working: float | None = None
        self.deeds: list[StoryStep] = []
        self._isolated: dict[str, int] = {}  # the swarms that can reach no other swarm, and since which wall time

    def swarm(self, name: str) -> Swarm:
        return self.swarms[self.evidence.swarms.index(name)]

    # forming and load

    def form(
        self,
        agents: int = 0,
        settings: Mapping[str, Mapping[str, Any]] | None = None,
        *,
        name: str = "chaos",
        observed: bool = True,
    ) -> None:
        """Start the federation `name`, and wait until all swarms are converged voters whose agents are ready.

        Existing homes are reused. `settings` contains the config.toml fields of each swarm. A swarm lends `agents`
        built-in agents, unless its settings define other pools. If `observed` is true, the nodes write traces, and a
        shared directory is created for the scenario's check command.
        """
        self.say(f"setting up {len(self.swarms)} swarms on {self._network.name}")
        if observed:
            self.shared.mkdir()
        for number, swarm in enumerate(self.swarms):
            if Home(swarm.path).is_free():
                found_home(swarm.path, swarm.name, name, "lan", ())
            pools = {"agents": [built_in_pool(agents)]} if agents else {}
            swarm.configure({**pools, **(settings or {}).get(swarm.name, {})})
            self._network.settle(number, swarm)
            swarm.arguments += ("--trace", str(self.trace_file(swarm.name))) if observed else ()
            swarm.launch = self._network.launch(number)
        new = [swarm for swarm in self.swarms if Home(swarm.path).genesis() is None]
        if new == self.swarms:
            found_federation(Home.open(new.pop(0).path), name, "ticket", time.time_ns() // 1_000_000, invites=1000)
        members = [swarm for swarm in self.swarms if swarm not in new]
        # A node that starts with a fleet secret and no ticket would use the secret, and join without a vote.
        later = [swarm for swarm in new if Home(swarm.path).config().secret_file]
        first = [swarm for swarm in self.swarms if swarm not in later]
        for swarm in first:
            self._start(swarm)
        founder = members[0].name
        self.until(lambda looks: _operational(looks[founder]), "all nodes are running", first, poll_s=STARTUP_POLL_S)
        tickets = [members[0].call("invite")["ticket"] for _ in new]
        for swarm, ticket in zip(new, tickets, strict=True):
            if swarm in later:
                save_pending_join(Home.open(swarm.path), Join(ticket=ticket), time.time_ns() // 1_000_000)
                self._start(swarm)
            else:
                swarm.call("join", ticket=ticket)
        names = self.evidence.swarms
        self.until(
            lambda looks: _agreed(looks, names, len(names)) and not any(map(_has_learner, looks.values())),
            "all swarms are voters",
            poll_s=STARTUP_POLL_S,
        )
        self.say("all nodes are operational and have converged")
        if observed:  # a local federation must start even if a saved pool is broken, so that `lend` can replace it
            self.until(lambda looks: all(map(has_its_agents, self.swarms)), "all agents are ready")

    def write(self, pause_s: float) -> None:
        """Start a writer for each swarm. Each writer writes one value every `pause_s` seconds."""
        self.say(f"every swarm writes {60 / pause_s:.0f} times a minute")
        self.writers = [Writer(swarm, pause_s) for swarm in self.swarms]
        self._began_writing = time.monotonic()
        for writer in self.writers:
            writer.start()

    def work(self, pause_s: float) -> None:
        """Start a task submitter on half of the swarms. Each submits one task every `pause_s` seconds."""
        self.say(f"half of the swarms each submit {60 / pause_s:.0f} tasks a minute to the federation's agents")
        self.submitters = [Submitter(swarm, pause_s) for swarm in self.swarms[::2]]
        self._began_working = time.monotonic()
        for submitter in self.submitters:
            submitter.start()

    def finish_working(self) -> None:
        """Stop submitting tasks, and wait until the accepted tasks have ended."""
        if self._began_working is not None:
            self.evidence.working_s = time.monotonic() - self._began_working
            self._began_working = None
            for submitter in self.submitters:
                submitter.stop()
            for submitter in self.submitters:
                submitter.finish(PATIENCE_S)

    def wait_for_writes(self, each: int) -> None:
        """Wait until every swarm has acknowledged more writes.

        `each` is the number of new writes required per swarm.
        """
        for writer in self.writers:
            if not writer.wait_for(each, PATIENCE_S):
                raise Stuck(f"{writer.name} did not acknowledge {each} writes within {PATIENCE_S:.0f} s")

    # faults

    def start(self, swarm: Swarm) -> None:
        """Restart a stopped node from the state on its disk."""
        self.say(f"{swarm.name} restarts", started=(swarm.name,))
        swarm.start()

    def end(self, swarm: Swarm, how: signal.Signals) -> None:
        """Terminate a swarm's node with the signal `how`, which is SIGKILL or SIGTERM."""
        done = "is killed (kill -9)" if how is signal.SIGKILL else "is stopped (SIGTERM)"
        self.say(f"{swarm.name} {done}", killed=(swarm.name,))
        self.paused.discard(swarm.name)
        swarm.end(how)

    def freeze(self, swarm: Swarm) -> None:
        """Pause a node with SIGSTOP. Its connections stay open, and its agents keep running."""
        self.say(f"{swarm.name} hangs (SIGSTOP)", paused=(swarm.name,))
        self.paused.add(swarm.name)
        swarm.send(signal.SIGSTOP)

    def resume(self, swarm: Swarm) -> None:
        self.say(f"{swarm.name} resumes (SIGCONT)", resumed=(swarm.name,))
        self.paused.discard(swarm.name)
        swarm.send(signal.SIGCONT)

    def set_links(self, links: Mapping[tuple[str, str], LinkConditions]) -> None:
        """Set the conditions of these (source, target) links, and remove the faults from all other links."""
        names, number = self.evidence.swarms, self.evidence.swarms.index
        isolated = {name for name in names if all(links.get((name, one)) == CUT for one in names if one != name)}
        self._end_isolation(self._isolated.keys() - isolated)
        self._network.set_links({(number(one), number(other)): link for (one, other), link in links.items()})
        self._isolated = dict.fromkeys(isolated, time.time_ns() // 1_000_000) | self._isolated

    def _end_isolation(self, names: set[str]) -> None:
        """Record that the swarms in `names` are no longer isolated, and add each isolation period to the evidence."""
        for name in names:
            self.evidence.isolated.append((name, self._isolated.pop(name), time.time_ns() // 1_000_000))

    def add_link_fault(self, fault: LinkFault, **step: Any) -> None:
        """Cut or degrade links, in addition to the current link faults.

        Keyword arguments are stored as fields of the `StoryStep` that records the fault.
        """
        self.say(fault.text, **step)
        self.link_faults.append(fault)
        self._apply_link_faults()

    def repair(self, fault: LinkFault, text: str) -> None:
        """Remove one link fault. `text` is the description that is logged for this step of the run."""
        self.link_faults.remove(fault)
        self.say(text, healed=not self.link_faults, repairs=fault.text)
        self._apply_link_faults()

    def _apply_link_faults(self) -> None:
        """Apply all link faults, combining those that affect the same link."""
        links: dict[tuple[str, str], LinkConditions] = {}
        for fault in self.link_faults:
            for pair in fault.pairs:
                links[pair] = fault.conditions.combine(links.get(pair, fault.conditions))
        self.set_links(links)

    def heal(self) -> None:
        """Remove the faults from all links."""
        self.link_faults.clear()
        self.say("all links are repaired", healed=True)
        self._end_isolation(set(self._isolated))
        self._network.set_links({})

    def lacks(self, way: LinkConditions) -> str:
        """Return the reason why the network cannot provide the link conditions in `way`, or "" if it can."""
        return self._network.lacks(way)

    def leave_out(self, deeds: Mapping[str, str]) -> None:
        """Report the actions that are skipped, and why."""
        self.evidence.left_out = [f"{action}: {why}" for action, why in deeds.items()]
        for text in self.evidence.left_out:
            self.say(f"skipped on {self._network.name}: {text}")

    def find_neighbours(self, lans: Sequence[Sequence[int]]) -> None:
        """Wait until mDNS discovery on each LAN finds exactly the swarms on that LAN.

        Raises Stuck if discovery finds a swarm from another LAN.
        """
        for number, lan in enumerate(lans, 1):
            names = {self.swarms[member].name for member in lan}
            self.say(f"LAN {number}: {' '.join(sorted(names))}")
            end = time.monotonic() + PATIENCE_S
            while (found := self.swarms[lan[0]].discover()) != names:
                if found - names or time.monotonic() > end:
                    raise Stuck(f"mDNS on LAN {number}: expected {sorted(names)}, found {sorted(found)}")
        self.say("on each LAN, mDNS finds exactly that LAN's swarms")

    def corrupt(self, number: int) -> None:
        """Restart a swarm as a Byzantine node that corrupts its messages.

        The swarm is then exempt from the checks.
        """
        swarm = self.swarms[number]
        self.evidence.hostile = (*self.evidence.hostile, swarm.name)
        self.say(
            f"{swarm.name} turns Byzantine: 30% of its messages are corrupted",
            lies=swarm.name,
            killed=(swarm.name,),
        )
        self.paused.discard(swarm.name)
        swarm.end(signal.SIGTERM)
        swarm.command = LIAR
        self._start(swarm)

    def wait_for_blame(self) -> None:
        """Wait until every honest node has penalized every Byzantine swarm."""
        hostile = set(self.evidence.hostile)
        what = "every honest node has detected the Byzantine node"
        self.until(lambda looks: all(hostile <= caught(look) for look in looks.values()), what, self.honest)

    def agree(self) -> dict[str, Status]:
        """Wait until all honest nodes are operational, linked to each other and in sync. Return their statuses."""
        honest = [swarm.name for swarm in self.honest]
        agreed = self.until(
            lambda looks: _agreed(looks, honest, len(self.swarms)), "all nodes have converged", self.honest
        )
        self.say(f"all{' honest' if self.evidence.hostile else ''} nodes are operational and have converged")
        return agreed

    @property
    def honest(self) -> list[Swarm]:
        return [swarm for swarm in self.swarms if swarm.name not in self.evidence.hostile]

    @property
    def awake(self) -> list[Swarm]:
        """The swarms that are neither down nor paused."""
        return [swarm for swarm in self.swarms if swarm.process is not None and swarm.name not in self.paused]

    def finish_writing(self) -> None:
        """Stop the writers, and wait for their in-flight writes to complete."""
        for writer in self.writers:
            writer.stop()
        if self._began_writing is not None:
            self.evidence.writing_s = time.monotonic() - self._began_writing
            self._began_writing = None

    # observing

    def say(self, text: str, **fields: Any) -> None:
        """Record and print one step of the run. Keyword arguments are stored as additional `StoryStep` fields."""
        self._did(text, **fields)
        self._tell(text)

    def _did(self, text: str, **fields: Any) -> None:
        self.deeds.append(StoryStep(wall_ms=time.time_ns() // 1_000_000, text=text, **fields))

    def _start(self, swarm: Swarm) -> None:
        self._did(f"{swarm.name} starts", started=(swarm.name,))
        swarm.start()

    def look(self, swarms: Sequence[Swarm] | None = None) -> dict[str, Status]:
        """Return the status of each swarm that answers, and record it as evidence."""
        looks: dict[str, Status] = {}
        for swarm in swarms or self.swarms:
            if swarm in self.awake and (status := swarm.ask("status")):
                looks[swarm.name] = status
                self.evidence.sightings.append(Sighting(swarm=swarm.name, status=status))
        return looks

    def until(
        self,
        holds: Callable[[Mapping[str, Status]], bool],
        what: str,
        swarms: Sequence[Swarm] | None = None,
        *,
        poll_s: float = POLL_S,
    ) -> dict[str, Status]:
        """Wait until all `swarms` respond and the predicate `holds` accepts their statuses.

        Return those statuses. Raises Stuck on timeout.
        """
        asked = swarms or self.swarms
        end = time.monotonic() + PATIENCE_S
        while len(looks := self.look(asked)) < len(asked) or not holds(looks):
            ended = [f"{name} {what} ({self.swarm(name).last_log_line()})" for name, what in self.exited()]
            if ended or time.monotonic() > end:
                raise Stuck(
                    f"failed while waiting until {what}: "
                    + (", ".join(ended) or f"timed out after {PATIENCE_S:.0f} s")
                )
            time.sleep(poll_s)
        return looks

    def close(self, stuck: str | None) -> Evidence:
        """Stop the writers, collect the final state, stop all processes, and return the run's evidence."""
        self.finish_writing()
        self.finish_working()
        self.evidence.stuck = [] if stuck is None else [("", stuck)]
        self.evidence.ended = self.exited()
        self.evidence.final = self.look()
        self.evidence.tasks = [*self.evidence.tasks, *(task for one in self.submitters for task in one.tasks)]
        self.evidence.worked = [key for swarm in self.swarms for key in swarm.worked()]
        self.evidence.written = [
            *self.evidence.written,
            *(write for one in self.writers for write in one.acknowledged),
        ]
        keys = sorted({write.key for write in self.evidence.written})
        self.evidence.read = {
            swarm.name: {key: swarm.ask("memory/get", key=key).get("values", {}) for key in keys}
            for swarm in self.swarms
            if swarm.name in self.evidence.final
        }
        self.end_all()
        self.evidence.traced = self.read_traces()
        return self.evidence

    def read_traces(self) -> dict[str, list[Mapping[str, Any]]]:
        """Return the records that each node has written to its trace file so far."""
        files = {name: self.trace_file(name) for name in self.evidence.swarms}
        return {name: list(lines_of(file)) if file.exists() else [] for name, file in files.items()}

    def end_all(self) -> None:
        """Stop the writers, the task submitters and all node processes. This method is idempotent."""
        for writer in self.writers:
            writer.stop()
        for submitter in self.submitters:
            submitter.stop()
            submitter.finish(0.0)
        for swarm in self.swarms:
            if swarm.process is not None:
                swarm.process.terminate()
        for swarm in self.swarms:
            swarm.end(signal.SIGTERM)

    def trace_file(self, name: str) -> Path:
        return self.directory / f"{name}.trace"

    def exited(self) -> list[Finding]:
        """Return a (swarm name, message) pair for each honest node whose process has exited unexpectedly."""
        ended = [(swarm.name, swarm.process.poll()) for swarm in self.honest if swarm.process is not None]
        return [(name, f"exited with code {code}") for name, code in ended if code is not None]


def _operational(look: Status) -> bool:
    return bool(look["lifecycle"] == "OPERATIONAL")


def _has_learner(look: Status) -> bool:
    """Return True if the node status `look` lists a learner: a new member that is waiting to become a voter.

    Promoting a learner can change the leader, so the leader is not stable while there is one.
    """
    return any(row["state"] == "LEARNER" for row in look["members"])


def has_its_agents(swarm: Swarm, type_: str = "") -> bool:
    """Return True if all of a swarm's agents are ready. If `type_` is given, one agent of that type is enough.

    Raises Stuck if an agent cannot start.
    """
    rows = swarm.ask("agents").get("agents")
    rows = rows and [row for row in rows if type_ in ("", row["type"])]
    if type_ and any(row["state"] == "free" for row in rows or ()):
        return True
    for row in rows or ():
        if row.get("problem") and row.get("problem_code") not in (Code.AGENT_STARTING, Code.AGENT_RESTARTING):
            raise Stuck(f"agent {row['agent']} on {swarm.name} failed to start: {row['problem']}")
    return rows is not None and all(row["state"] != "starting" for row in rows)


def _agreed(looks: Mapping[str, Status], honest: Sequence[str], count: int) -> bool:
    same = {(status["state_root"], status["height"], status["lifecycle"]) for status in looks.values()}
    rows = [row for look in looks.values() for row in look["members"]]
    linked = all(row["connected"] for row in rows if row["swarm"] in honest)
    full = all(len(look["members"]) == count for look in looks.values())
    return linked and full and len(same) == 1 and next(iter(same))[2] == "OPERATIONAL"
