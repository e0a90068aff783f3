"""A month's totals equal what the model has served, across a restart, a deleted conversation and a block."""

import csv
import sys
from collections import Counter

import pytest

from tests.support.coding import KEY, lend, repository, submit, typed
from tests.support.processes import Federation
from tests.support.scripted_model import INPUT_TOKENS, OUTPUT_TOKENS, ScriptedModel

pytestmark = [pytest.mark.processes, pytest.mark.sandbox]

# Asks each model that its input names, and leaves a file of that name.
ASK = """
import json, os, urllib.request
user, *models = input().split()
for model in models:
    body = json.dumps({"model": model, "user": user}).encode()
    urllib.request.urlopen(os.environ["OPENAI_BASE_URL"] + "/chat/completions", body).read()
    open(model, "w").close()
"""


def test_monthly_usage_matches_what_the_model_served(tmp_path):
    shop = repository(tmp_path / "shop", {"README": ""})
    with ScriptedModel(KEY) as model, Federation(tmp_path) as federation:
        alice, bob = federation.form("alice", "bob")
        lend(alice, model, "ask", "--add", "bob", "--price", "*=1,10", "--", sys.executable, "-c", ASK)
        first = submit(bob, "bob large small large", "--type", "ask", "--repo", shop, "--wait")
        submit(alice, "alice large", "--type", "ask", "--wait")
        alice.kill()
        alice.run().wait_ready(60)
        (shop / "decoy.txt").write_text("a decoy")
        second = submit(bob, "bob =1+1", "--continue", first["id"], "--wait")
        changed = [alice.cli("lent", "show", task["id"]).json["runs"][-1]["files"] for task in (first, second)]
        assert changed == [["large", "small"], ["=1+1"]]
        typed(bob, "task", "apply", second["id"])
        (journal,) = tmp_path.glob("bob.state/zenmesh/applied/*/[0-9a-f]*")
        other = journal.with_name("0" * 32)
        other.touch()
        typed(bob, "conversation", "rm", first["id"])
        assert (journal.exists(), other.exists()) == (False, True)
        assert not [one for one in (bob.directory / "chunks").iterdir() if b"decoy" in one.read_bytes()]
        assert "only the usage counts are kept" in typed(alice, "lent", "show", first["id"]).out
        assert "(deleted)" in typed(alice, "lent", "list").out
        typed(alice, "lend", "slow", "--to", "bob", "--", "sleep", "600")
        bob.wait_until(lambda _: len(bob.call("agents")["offers"]) == 2, "the second offer")
        slow = submit(bob, "", "--type", "slow")["id"]
        bob.wait_until(lambda _: bob.cli("task", "show", slow).json["state"] == "RUNNING", "its start")
        assert f"task cancel {slow[:8]}" in typed(bob, "lent", "block", "alice").err
        assert "did you mean bob?" in typed(alice, "lent", "block", "bobb", check=False).err
        assert "no longer borrow ask" in typed(alice, "lent", "block", "bob").out
        bob.wait_until(lambda _: not bob.call("agents")["offers"], "the end of the offer")

        tokens, usd = Counter(), 0.0
        for month in alice.cli("usage", "--month").json["months"]:  # two, if one has ended meanwhile
            assert "on your agents: about $" in typed(alice, "usage", "--month", month).out
            for row in csv.DictReader(typed(alice, "usage", "--month", month, "--csv").out.splitlines()):
                tokens[row["swarm"], row["model"].removeprefix("'")] += int(row["input_tokens"])
                usd += float(row["usd"])
    served = Counter((request.body["user"], request.body["model"]) for request in model.requests)
    assert tokens == {key: count * INPUT_TOKENS for key, count in served.items()}
    assert usd == pytest.approx(5 * (INPUT_TOKENS + 10 * OUTPUT_TOKENS) / 1e6)
