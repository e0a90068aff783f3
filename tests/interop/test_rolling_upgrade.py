"""Four nodes are upgraded one by one while all are written to: nothing is lost, and every stage can decide.

The previous release is the real command, installed from its wheel. At the end, one node is rolled back to it.
"""

from __future__ import annotations

import tomllib
from pathlib import Path

import pytest

from chaos.live.swarm import Swarm
from chaos.live.writers import Writer
from tests.support.earlier import Earlier
from tests.support.processes import QUICK, Federation, Home, Status, agree, all_vote

pytestmark = [pytest.mark.processes, pytest.mark.history]

NAMES = ("alpha", "beta", "gamma", "delta")
PAUSE_S = 0.25  # between two writes of one swarm
MORE = 4  # writes that each swarm gets through in every stage


def found(federation: Federation, previous: Earlier) -> list[Home]:
    """Start four nodes of the previous release, in a federation whose queens approve every proposal."""
    homes = [federation.home(name, previous.launch) for name in NAMES]
    alpha = homes[0]
    for home in homes:
        previous.zenmesh("init", "--home", str(home.directory), "--swarm", home.name, "--project", "demo")
        config = home.directory / "config.toml"
        said = config.read_text().replace('"ask"', '"approve"')
        config.write_text(said)
        assert tomllib.loads(said)["voting"]["default"] == "approve"
    previous.zenmesh("federation", "create", "--home", str(alpha.directory), "--name", "test")
    alpha.run().wait_ready()
    for home in homes[1:]:
        previous.zenmesh("join", alpha.invite(), "--home", str(home.directory))
        home.run()
    for home in homes:
        home.wait_until(all_vote, "all members with a vote")
        home.wait_until(lambda status: len(status["members"]) == len(NAMES), "four members")
    wait_for_all_links(homes)
    return homes


def takes_part(status: Status) -> bool:
    return all_vote(status) and status["quorum"]["state"] == "QUORATE"


def wait_for_all_links(homes: list[Home]) -> None:
    """Wait until every node reaches all the others, so that any three of them can decide."""
    for home in homes:
        home.wait_until(lambda status: status["quorum"]["weight"] == len(homes), "links to all members")


def decide(home: Home, target: str) -> str:
    """Submit a proposal at this node, wait for the decision, and return the proposal's id."""
    details = {"kind": "task", "target": target, "priority": "high"}
    asked = {"subject": "PRIORITY_CHANGE", "action": "set_priority", "details": details, "deadline_s": 60}
    proposal = str(home.call("propose", asked)["proposal"])
    home.wait_until(lambda _: proposal in decided(home), f"the decision about {target}")
    return proposal


def decided(home: Home) -> list[str]:
    return [row["proposal"] for row in home.call("decisions")["decisions"] if row["status"] == "APPROVED"]


def test_four_nodes_are_upgraded_one_by_one_under_writes(tmp_path: Path, previous: Earlier) -> None:
    with Federation(tmp_path) as federation:
        homes = found(federation, previous)
        writers = [Writer(Swarm(home.name, home.directory), PAUSE_S) for home in homes]
        for writer in writers:
            writer.start()
        decisions = [decide(homes[-1], "before")]
        changes = [*((home, QUICK) for home in homes), (homes[0], previous.launch)]
        for number, (home, launch) in enumerate(changes):
            listen = [address.split("/p2p/")[0] for address in home.addresses()]
            assert home.stop() == 0
            while_away = homes[(number + 1) % len(homes)]
            decisions.append(decide(while_away, f"during change {number}"))
            home.launch = launch
            home.run(listen=listen)
            home.wait_until(takes_part, f"{home.name} to vote again", 40.0)
            wait_for_all_links(homes)
            if home is homes[2]:  # a quorum is upgraded, and the last voter of the previous release follows it
                for voter in homes:
                    voter.wait_until(lambda status: status["consensus"]["protocol_version"] == 8, "rules 8", 60.0)
            decisions.append(decide(home, f"after change {number}"))
            assert all(writer.wait_for(MORE, 40.0) for writer in writers)
        for writer in writers:
            writer.stop()
        agree(homes, 40.0)
        written = {(write.key, write.swarm): write.value for writer in writers for write in writer.acknowledged}
        assert len(written) >= MORE * len(homes) * len(NAMES)
        for home in homes:
            held = {key: home.get(key) for key in {key for key, _ in written}}
            assert {(key, swarm): held[key].get(swarm) for key, swarm in written} == written
            assert [one for one in decisions if one not in decided(home)] == []
