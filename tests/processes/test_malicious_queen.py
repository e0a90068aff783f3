"""One of four real queens is Byzantine. The others keep deciding, agree, and remove its vote.

One node restarts as `tests.support.malicious_queen`, with its own keys and home. It leads the first view of every
height, so it can affect every decision.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from bootstrap.home.home import read_genesis
from bootstrap.home.keyfiles import queen, read_key
from consensus import evidence
from consensus.blocks import Block, QuarantineTx, decode_tx
from consensus.genesis import parse_genesis
from tests.support.malicious_queen import LIES
from tests.support.processes import Federation, Home, patiently, zenmesh
from tests.support.stand_in import launching
from wire import cbor, keys

pytestmark = pytest.mark.processes

NAMES = ("alpha", "beta", "gamma", "delta")
PROVABLE = ("two-proposals", "two-ballots")
# each sequence ends with the fault that gets the queen convicted
STORIES = (("withholds", "boasts", "two-proposals"), ("two-ballots",))
assert sorted(sum(STORIES, ())) == sorted(LIES)


def decisions(home: Home) -> dict[str, tuple[Any, ...]]:
    rows = home.call("decisions")["decisions"]
    return {row["proposal"]: (row["status"], row["height"], row["tally"]) for row in rows}


def leader_of(homes: list[Home]) -> Home:
    """Return the leader of view 0 on a short chain: the swarm with the smallest id."""
    ids = {row["swarm"]: row["swarm_id"] for row in homes[0].call("members")["members"]}
    return min(homes, key=lambda home: str(ids[home.name]))


def turn(liar: Home, lie: str, honest: list[Home]) -> None:
    """Restart `liar` as a Byzantine node, and wait until all four nodes are linked."""
    assert liar.stop() == 0
    liar.launch = launching("tests.support.malicious_queen", lie)
    liar.run()
    for home in (liar, *honest):
        home.wait_until(lambda status: status["quorum"]["weight"] == len(NAMES), "all four in reach")


@pytest.mark.parametrize(
    "lies",
    [
        STORIES[0],
        pytest.param(
            STORIES[1],
            marks=pytest.mark.covered_by(
                "tests/unit/protocol/governance/test_two_ballots.py::"
                "test_node_that_sees_two_conflicting_ballots_in_flight_convicts_the_voter",
                "tests/unit/chaos/test_byzantine.py::test_two_ballots_on_one_proposal_convict_the_queen",
                "tests/processes/test_malicious_queen.py::test_decisions_continue_and_provable_faults_are_convicted",
            ),
        ),
    ],
    ids="-".join,
)
def test_decisions_continue_and_provable_faults_are_convicted(lies: tuple[str, ...], tmp_path: Path) -> None:
    with Federation(tmp_path) as federation:
        homes = federation.govern(*NAMES, default="approve")
        liar = leader_of(homes)
        honest = [home for home in homes if home is not liar]
        decided: list[dict[str, Any]] = []
        for lie in lies:
            turn(liar, lie, honest)
            decided += [home.propose("--wait", target=f"{lie}, {home.name}").json for home in honest]
            if lie not in PROVABLE:
                assert {state for home in honest for state in home.states().values()} == {"ACTIVE"}
                assert {one["tally"]["total"] for one in decided} == {len(NAMES)}
        for home in honest:
            home.wait_until(lambda _, home=home: home.states()[liar.name] == "QUARANTINED", "the liar's conviction")
        decided.append(honest[0].propose("--wait", target="afterwards").json)
        assert decided[-1]["tally"]["total"] == len(honest)
        assert {one["status"] for one in decided} == {"APPROVED"}
        all_agree(honest, [one["proposal"] for one in decided])
        anyone_can_convict(liar, honest[1], decided[-1]["proposal"], tmp_path)


def all_agree(homes: list[Home], proposals: list[str]) -> None:
    """Wait until every node has decided these proposals, and check that the outcomes are equal."""
    for _ in patiently(60):
        known = [decisions(home) for home in homes]
        if all(set(proposals) <= set(one) for one in known):
            break
    for one in known:
        assert {proposal: one[proposal] for proposal in proposals} == {p: known[0][p] for p in proposals}


def anyone_can_convict(liar: Home, witness: Home, proposal: str, directory: Path) -> None:
    """Check that an exported later decision and the genesis are enough to prove the liar's equivocation."""
    genesis, file = directory / "genesis", directory / "decision.json"
    witness.cli("federation", "genesis", "--out", str(genesis))
    witness.cli("decisions", "--id", proposal, "--output", str(file))
    zenmesh("verify", str(file), "--genesis", str(genesis), env={"ZENMESH_HOME": "/nowhere"})
    blocks = [cbor.decode_as(bytes.fromhex(row["block"]), Block) for row in json.loads(file.read_text())["proof"]]
    found = [tx for block in blocks for raw in block.txs if isinstance(tx := decode_tx(raw), QuarantineTx)]
    assert len(found) == 1
    identity = parse_genesis(read_genesis(genesis)).federation_id
    culprit = evidence.convicted(found[0].first, found[0].second, identity, keys.verify)
    assert culprit == read_key(liar.directory / "keys", queen(term=1)).public
