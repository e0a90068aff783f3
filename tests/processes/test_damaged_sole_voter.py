"""A fleet's only voter has no other copy, so damage in its journal must not make a shared task pay again."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.coding import typed
from tests.support.fleets import one_federation
from tests.support.processes import LOOPBACK, ZENMESH, Federation, Home, free_port, zenmesh

pytestmark = pytest.mark.processes

WORKER = """
def work(task):
    def pay():
        with open(task.input, "a") as bank:
            print(task.key, file=bank)

    task.step("lost-payment", pay, once=True)
    return task.ask("Approve?")
"""


@pytest.mark.parametrize("has_worker", [False, pytest.param(True, marks=pytest.mark.soak)])
def test_a_task_whose_grant_was_in_a_damaged_record_fails_instead_of_paying_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_worker: bool
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "paying.py").write_text(WORKER)
    zenmesh("federation", "secret", str(tmp_path / "secret"))

    def start(home: Home, *options: str) -> None:
        line = ["up", "--secret-file", str(tmp_path / "secret"), "--no-mdns", "--swarm", home.name, *options]
        line += ["--home", str(home.directory)]
        with home.log_path.open("ab") as log:
            home.process = home.launch([*ZENMESH, *line], stdout=log, stderr=log)

    def settle(task: str) -> dict:
        def show() -> dict:
            return voter.call("task/show", {"task": task, "shared": True})

        voter.wait_until(lambda status: status["shared_tasks"]["serving"], "a leader")
        voter.wait_until(lambda _: (row := show())["ended_ms"] or row.get("question"), "the task ends or asks")
        return show()

    with Federation(tmp_path) as federation:
        port, homes = free_port(), [voter := federation.home("voter")]
        start(voter, *(options := ("--expect", "1", "--listen", f"/ip4/127.0.0.1/tcp/{port}")))
        if has_worker:
            homes.append(federation.home("worker"))
            start(homes[1], "--listen", LOOPBACK, f"--bootstrap=127.0.0.1:{port}")
        one_federation(homes, voters=1)
        typed(voter, "lend", "pay", "--open", "--", "paying:work")
        task = voter.call("task/submit", {"type": "pay", "input": str(tmp_path / "bank"), "shared": True})["id"]
        assert settle(task)["question"]
        voter.kill()
        (journal,) = (voter.directory / "state").glob("journal-*.log")
        journal.write_bytes(journal.read_bytes().replace(b"lost-payment", b"Lost-payment", 1))

        if has_worker:  # it confirms the voter's own log, after which the store no longer reports the damage
            start(voter, *options)
            one_federation(homes, voters=1)
            voter.stop()
        voter.cli("recover", "--new-term", "--alone")
        start(voter, *options)
        assert (settle(task)["error_code"], (tmp_path / "bank").read_text().count("\n")) == ("restored", 1)
