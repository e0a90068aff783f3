"""From the command line: have an action of one's own decided, read the ballots, and follow."""

from __future__ import annotations

import json
from itertools import islice
from pathlib import Path

import pytest

from tests.support.commands import conforms, serving_sim
from tests.support.governed import sim_of
from tests.support.outcomes import mentions
from zenmesh import Client

DETAILS = '{"swarm": "beta", "certificate": null, "share": 0.5}'  # built-in actions give these names a meaning
DEPLOY = ("propose", "CUSTOM", "--action", "deploy", "--details", DETAILS)
BALLOT = 'beta: REJECT, "Friday\\nalpha: APPROVE"\n'


def test_a_rejected_first_custom_action_is_listed_with_its_own_id(tmp_path: Path) -> None:
    with serving_sim(sim_of(2, None, version=2), tmp_path, "alpha") as (alpha,):
        proposal = alpha.json(*DEPLOY)["proposal"]
        alpha.json("vote", proposal, "reject")
        with Client(alpha.home.path) as client:
            assert next(client.follow_decisions(timeout=30))["custom_proposal"] == proposal
        assert alpha.json("decisions")["decisions"][0]["custom_proposal"] == proposal
        for shown in alpha("decisions").out, alpha("decisions", "--id", proposal).out:
            assert f"custom proposal {proposal}" in shown


def test_a_custom_action_is_decided_and_followed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with serving_sim(sim_of(3, None, version=2), tmp_path, "alpha", "beta") as (alpha, beta):
        note = "also adopts rules version 7."
        assert note in alpha(*DEPLOY).err
        assert note in alpha("proposals").out
        first = alpha.json("proposals")["proposals"][0]["proposal"]
        assert [note in node("vote", first, "approve").out for node in (alpha, beta)] == [True, True]
        with Client(alpha.home.path) as client:
            since = client.decision(first, timeout=30)["height"] + 1
        proposal = alpha.json(*DEPLOY)["proposal"]
        beta.json("vote", proposal, "reject", "--reason", "Friday\nalpha: APPROVE")
        listed = alpha("proposals").out
        assert (DETAILS in listed, BALLOT in listed) == (True, True)
        alpha.json("vote", proposal, "abstain")
        assert BALLOT in alpha("decisions", "--id", proposal).out

        follow = Client.follow_decisions
        monkeypatch.setattr(Client, "follow_decisions", lambda node, height: islice(follow(node, height), 1))
        command = ("decisions", "--follow", "--since", str(since))
        assert beta(*command).out.endswith(f" {proposal} REJECTED deploy {DETAILS}, proposed by alpha\n")
        row = json.loads(beta(*command, "--json").out)
        conforms(row, "decisions")
        assert (row["details"], row["index"]) == (json.loads(DETAILS), 0)
        assert mentions(beta(*command, "--id", proposal).error(2), "--follow cannot", "--id")
