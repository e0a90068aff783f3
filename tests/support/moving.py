"""Three real nodes with a running task, for tests that migrate its agent."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from bootstrap.home.socket_path import find_socket
from chaos.live.conditions import LinkConditions
from chaos.live.relays import NODE_HOST, Relays, free_port
from lending.protocol.migration.source import Step
from tests.support import indexing_agent
from tests.support.api_client import Client
from tests.support.directories import upload
from tests.support.indexing_agent import index
from tests.support.processes import QUICK, Federation, Home, Launch, Process, agree, patiently

SHARE = 0.2  # of the work that is done when the agent begins to move
SLOW = LinkConditions(delay_ms=50)  # between source and destination, so that each step lasts long enough to be seen
NAMES = ("office", "laptop", "tower")
PATIENCE_S = 60.0


class Lines(Relays):
    """Relays between the nodes. The conditions of each link can be set separately."""

    def __init__(self) -> None:
        super().__init__(len(NAMES))
        self._node_ports = [free_port(NODE_HOST) for _ in NAMES]  # a node that starts again needs the same one


class Scene:
    """Three nodes with a running task: the borrower (`office`), and the source and destination of a move."""

    def __init__(self, directory: Path, federation: Federation, lines: Lines, pythons: Sequence[str]) -> None:
        self.directory = directory
        self.lines = lines
        self.pythons = pythons
        self.corpus = directory / "corpus"
        self.corpus.mkdir()
        for file in sorted(Path(os.__file__).parent.glob("*.py")):
            (self.corpus / file.name).write_bytes(file.read_bytes())
        self.homes = []
        for number, name in enumerate(NAMES):
            home = federation.home(name, self._launch(number)).init()
            home.configure(announce=[lines.announce(number)])
            if number:
                agent = [pythons[number], indexing_agent.__file__, str(directory)]
                home.lend(type="indexer", mode="lines", command=agent)
                home.join(self.homes[0].invite())
            else:
                home.create_federation()
            self.homes.append(home)
            self.run(home)
            home.wait_ready(PATIENCE_S)
        agree(self.homes, PATIENCE_S)
        self.office = self.homes[0]
        self.office.wait_until(
            lambda _: len(self.office.call("agents")["offers"]) == 2, "two agents on offer", PATIENCE_S
        )
        root = upload(Client(find_socket(self.office.directory)), self.corpus)
        self.task = self.office.call("task/submit", {"type": "indexer", "files": root.hex()})["id"]
        self.office.wait_until(lambda _: self.shown()["progress"] >= SHARE, "some progress", PATIENCE_S)
        at = self.shown()["swarm"]
        self.source, self.destination = sorted(self.homes[1:], key=lambda home: home.name != at)

    def _launch(self, number: int) -> Launch:
        def start(command: Sequence[str], **options: Any) -> Process:
            process = QUICK([self.pythons[number], *command[1:]], **options)
            self.lines.pids[number] = process.pid
            return process

        return start

    def run(self, home: Home) -> None:
        home.run(listen=(self.lines.listen(self.homes.index(home)),))

    def change(self, way: LinkConditions) -> None:
        """Set the conditions of the link between source and destination."""
        self.lines.set_links({(1, 2): way, (2, 1): way})

    def shown(self) -> dict[str, Any]:
        return self.office.call("task/show", {"task": self.task})

    def move(self, step: Step) -> None:
        """Start a move, and wait until it has reached `step` or has ended."""
        self.change(SLOW)
        self.source.call("migrate", {"agent": "indexer-1"})
        for _ in patiently(PATIENCE_S):
            row = self._row()
            past = row["state"] != "MOVING" or list(Step).index(Step(row["step"])) >= list(Step).index(step)
            match step:  # the source does not report these two steps, so ask the destination
                case Step.ACCEPT:
                    past |= self.destination.call("agents")["agents"][0]["state"] == "leased"
                case Step.CONFIRM:
                    past |= self.destination.metrics()["node_transfers_done_total"] >= 2
            if past:
                return
        raise AssertionError(f"it does not come to {step}: {row}")

    def moved(self) -> dict[str, Any]:
        self.source.wait_until(
            lambda _: self._row()["state"] in ("DONE", "ABORTED"), "the end of the move", PATIENCE_S
        )
        return self._row()

    def _row(self) -> dict[str, Any]:
        (row,) = self.source.call("migrations")["migrations"]
        return dict(row)

    def check(self) -> None:
        """Check that the task ends with the normal result, and that both agents are free again."""
        self.office.wait_until(lambda _: self.shown()["state"] == "DONE", "the end", 90.0)
        files = sorted(path.name for path in self.corpus.iterdir())
        notes = [f"{number} of {len(files)} files" for number, _ in enumerate(files, 1)]
        assert self.shown()["result"] == index(self.corpus, lambda value, note: None)
        assert (self.directory / "booked").read_text().splitlines() == notes
        assert not (self.directory / "twice").exists(), "two processes worked on it at the same time"
        self.wait_free(2)

    def wait_free(self, count: int) -> None:

        def are_free(_: object) -> bool:
            return sum(offer["free"] for offer in self.office.call("agents")["offers"]) == count

        self.office.wait_until(are_free, f"{count} free agents", PATIENCE_S)


@contextmanager
def scene(directory: Path, *others: str) -> Iterator[Scene]:
    """Yield a `Scene`. Its last nodes run on the Python interpreters in `others`."""
    pythons = [*[sys.executable] * (len(NAMES) - len(others)), *others]
    lines = Lines()
    try:
        with Federation(directory) as federation:
            yield Scene(directory, federation, lines, pythons)
    finally:
        lines.close()
