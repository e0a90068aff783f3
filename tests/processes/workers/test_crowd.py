"""Tasks that share processes stay separate, while some are cancelled or moved, block their loop, or crash."""

from __future__ import annotations

import json
import random
import re
import shutil
import sys
from collections import Counter
from pathlib import Path

import pytest

import zenmesh
from lending.gateway.scripted.answers import Raw, Request
from lending.gateway.scripted.server import serving
from tests.support.processes import patiently
from tests.support.surroundings import ROOT

pytestmark = [pytest.mark.processes, pytest.mark.sandbox]

SEED = 1
TASKS = 50
PATIENCE_S = 90


def until(condition) -> None:
    assert any(condition() for _ in patiently(PATIENCE_S))


def test_nothing_reaches_the_wrong_task(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (signals := tmp_path / "signals").mkdir()
    (project := tmp_path / "project").mkdir()
    shutil.copy(Path(__file__).parent / "project/crowd.py", project)
    monkeypatch.setattr(sys, "path", [str(project), *(one for one in sys.path if Path(one).resolve() != ROOT)])
    requests: list[tuple[int, str]] = []

    def model(request: Request) -> Raw:
        number, phase = request.body["messages"][0]["content"].split()
        requests.append((int(number), phase))
        usage = {"prompt_tokens": 1000 + int(number), "completion_tokens": 1}
        return Raw(200, [json.dumps({"choices": [{"finish_reason": "stop"}], "usage": usage}).encode()])

    # Even numbers belong to one borrower and odd numbers to the other, so each process has each kind of fault.
    rng = random.Random(SEED)
    order = [*zip(rng.sample(range(0, TASKS, 2), 6), rng.sample(range(1, TASKS, 2), 6), strict=True)]
    (crashing, blocking), cancelled, moved = order[0], [*order[1], *order[2]], [*order[3], *order[4], *order[5]]
    faults = {crashing: "crash", blocking: "block"}

    with serving(model) as (_, port), zenmesh.LocalFederation("shop", "alice", "bob") as mesh:
        shop, *borrowers = mesh.nodes
        settings = {"count": 2, "read": signals, "model_url": f"http://127.0.0.1:{port}", "usd_per_day": 0}
        shop.lend("crowd", "crowd:work", **settings)
        tasks = [
            borrowers[number % 2].submit(
                "crowd", {"number": number, "fault": faults.get(number, ""), "signals": str(signals)}, want_files=True
            )
            for number in range(TASKS)
        ]
        for task in tasks:
            until(lambda task=task: "waiting" in task.logs())
        assert Counter(row["state"] for row in shop.agents()["agents"]) == {"busy": TASKS, "free": 60 - TASKS}

        borrowers[1].lend("crowd", "crowd:work", **settings)
        until(lambda: sum(row["state"] == "free" for row in borrowers[1].agents()["agents"]) == 60)
        for number in cancelled:
            tasks[number].cancel()
        moves = [shop.migrate(tasks[number].refresh()["agent"], to="bob", timeout=PATIENCE_S) for number in moved]
        assert {move["state"] for move in moves} == {"DONE"}
        assert {task.refresh()["attempt"] for task in tasks} == {1}, "a neighbour was interrupted"

        (signals / "faults").touch()
        until(lambda: "block" in tasks[blocking].logs())
        tasks[blocking].cancel()
        neighbours = sorted({*range(TASKS)} - {blocking, *cancelled, *moved})
        for number in neighbours:
            until(lambda task=tasks[number]: task.refresh()["attempt"] > 1 and task.logs().count("waiting") > 1)
        (signals / "finish").touch()

        finished = [*neighbours, *moved]
        for number in finished:
            assert tasks[number].result(PATIENCE_S) == number
            tasks[number].download(returned := tmp_path / f"returned-{number}")
            assert {path.name: path.read_text() for path in returned.iterdir()} == {f"file-{number}": f"#{number}"}
        for number, task in enumerate(tasks):
            calls = 2 if number in finished else 1
            output = "\n".join(event.text for event in task.events(PATIENCE_S))
            assert set(re.findall(r"#(\d+)", output)) == {str(number)}
            assert output.count("asked") == calls
            assert task.refresh()["usage"]["input_tokens"] == calls * (1000 + number)
    assert sorted(requests) == sorted(
        [*((one, "first") for one in range(TASKS)), *((one, "last") for one in finished)]
    )
