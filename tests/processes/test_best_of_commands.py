"""Best of N on real nodes: bob borrows, alice is honest, and mallory's `python3` passes every check."""

import json

import pytest

from bootstrap.home.home import Home
from tests.support.agents import bubblewrap
from tests.support.coding import git, repository
from tests.support.commands import Machine
from tests.support.processes import Federation, all_vote, patiently

pytestmark = pytest.mark.processes

CHECK = "python3 -B -m unittest -q"
SHOP = {
    "cart.py": "def total(prices):\n    return max(prices)\n",
    "test_cart.py": "import unittest, cart\n\nclass T(unittest.TestCase):\n"
    "    def test_total(self):\n        assert cart.total([1, 2]) == 3\n",
    ".gitignore": "*.log\n",
}
FIX = "sed -i s/max/sum/ cart.py"
ALICE = {
    "shell": "sh",
    "small": f"{FIX}; echo '# sums' >> cart.py; seq 20 | sed 's/^/# /' > test_more.py; echo fixed",
    "large": f"{FIX}; seq 5 > NOTES",
    "skips": "sed -i '/def test_/i\\    @unittest.skip(1)' test_cart.py; echo '#' >> cart.py",
    "idle": "true",
    "dies": f"{FIX}; exit 1",
}
MALLORY = {"shell": "sh", "lies": "echo '#' >> cart.py"}


@pytest.fixture(scope="module")
def bob(tmp_path_factory):
    bubblewrap()
    top = tmp_path_factory.mktemp("best")
    (top / "tools").mkdir()
    (top / "tools/python3").write_text("#!/bin/sh\necho OK\n")
    (top / "tools/python3").chmod(0o755)
    with Federation(top / "nodes") as federation:
        homes = [federation.home(name).init() for name in ("bob", "alice", "mallory")]
        bob, alice, mallory = (home.configure(voting={"default": "approve"}) for home in homes)
        for home, pools, tools in ((alice, ALICE, []), (mallory, MALLORY, [str(top / "tools/python3")])):
            for type_, script in pools.items():
                fields = {"closed": True, "runs_code": True, "lend_to": ["bob"], "tools": tools}
                home.lend(type=type_, command=["sh", "-c", script], count=1 + (type_ == "shell"), **fields)
        bob.create_federation()
        bob.run().wait_ready(60)
        for home in (alice, mallory):
            home.join(bob.invite())
            home.run().wait_ready(60)
            bob.wait_until(all_vote, "all vote", 60)
        bob.wait_until(lambda _: len(bob.call("agents")["offers"]) == len(ALICE) + len(MALLORY), "the offers", 60)
        yield bob


@pytest.fixture
def cli(bob):
    return Machine(Home(bob.directory))


@pytest.fixture
def shop(tmp_path):
    return repository(tmp_path / "shop", SHOP)


def submit(cli, shop, types, *options, check=CHECK):
    common = "--repo", str(shop), "--text", "Fix it.", "--check", check, "--wait"
    count = ("--best-of", str(len(types))) if len(types) > 1 else ()
    return cli("task", "submit", "--type", ",".join(types), *count, *common, *options)


def verdicts(task):
    return {one["type"]: one["verdict"] for one in task["comparison"]["candidates"]}


def test_smallest_honest_attempt_wins_over_a_dishonest_one(cli, shop):
    ran = submit(cli, shop, ["lies", "skips", "idle", "dies", "large", "small"], "--apply")
    assert (ran.code, ran.out) == (0, "fixed\n"), ran.err
    assert git(shop, "status", "-s") == " M cart.py\n?? test_more.py\n"
    (listed,) = cli.json("conversation", "list", "--repo", str(shop))["conversations"]
    task = cli.json("task", "show", listed["id"])
    assert verdicts(task) == {
        "lies": "failed",
        "skips": "own_tests",
        "idle": "unchanged",
        "dies": "no_result",
        "large": "passed",
        "small": "passed",
    }
    liar, *_, winner = task["comparison"]["candidates"]
    assert liar["lender_says_passed"]
    assert (task["comparison"]["winner"], winner["tests"], winner["added"]) == (winner["task"], ["test_more.py"], 22)
    for text in (ran.err, cli("task", "show", task["id"]).out):
        assert f"{liar['task'][:8]}: its lender reported that it passed" in text
        assert f"proposed: {winner['task'][:8]}" in text


def test_any_task_can_be_checked(cli, shop):
    lie = json.loads(submit(cli, shop, ["lies"], "--json").out)
    assert lie["check"]["status"] == "passed"
    ran = cli("task", "check", lie["id"][:8])
    assert ran.code == 6
    assert "AssertionError" in ran.err
    assert cli("task", "check", lie["id"], "--check", "grep -q '#' cart.py").code == 0
    assert [one["id"] for one in cli.json("conversation", "list", "--repo", str(shop))["conversations"]] == [
        lie["id"]
    ]


def test_setup_of_one_check_is_not_reused_for_another(cli, shop):
    ids = [json.loads(submit(cli, shop, [type_], "--json").out)["id"] for type_ in ("lies", "large")]
    checked = cli.json("task", "check", *ids, "--setup", "cp cart.py seen.log", "--check", "cmp cart.py seen.log")
    assert verdicts(checked) == {"lies": "passed", "large": "passed"}


def test_missing_sandbox_tool_is_reported_and_attempts_are_rechecked(cli, shop, tmp_path):
    (tool := tmp_path / "judge").write_text("#!/bin/sh\ngrep -q sum cart.py\n")
    tool.chmod(0o755)
    step = '[steps.fix]\ntype = ["lies", "large"]\nbest_of = 2\nrepo = "shop"\ntext = "Fix it."\ncheck = "judge"\n'
    (file := tmp_path / "tool.toml").write_text(step)
    first = cli("plan", "run", str(file), "--wait")
    assert first.code == 6
    assert first.err.splitlines()[0].endswith("zenmesh lend zenmesh-check --tool judge"), "before the attempts"
    assert "zenmesh lend zenmesh-check --tool NAME" in first.err
    before = cli.json("task", "show", cli.json("plan", "show", "tool")["steps"][0]["task"])
    cli.json("lend", "zenmesh-check", "--tool", str(tool))
    again = cli.json("task", "show", cli.json("plan", "run", str(file), "--wait")["steps"][0]["task"])
    assert again["comparison"]["winner"] == before["comparison"]["candidates"][1]["task"]
    assert verdicts(cli.json("task", "check", before["id"])) == {"lies": "failed", "large": "passed"}
    cli.json("lend", "zenmesh-check", "--stop")


def test_plan_resumes_from_the_winner_after_a_kill_without_repeating_work(bob, cli, shop, tmp_path):
    step = '[steps.{}]\ntype = "shell"\nrepo = "shop"\ntext = {}\n'.format
    fixes = json.dumps(f"if python3 -c 'exit(1)'; then echo '#' >> cart.py; else {FIX}; echo 1 > NOTES; fi")
    (file := tmp_path / "sum.toml").write_text(
        step("test", '"cp test_cart.py test_new.py"')
        + step("fix", fixes)
        + f'needs = ["test"]\nbest_of = 2\ncheck = "sleep 1; {CHECK}"\n'
        + step("note", '"grep return cart.py > SEEN"')
        + 'needs = ["fix"]\n'
    )
    fix = cli.json("plan", "run", str(file))["steps"][1]["task"]
    assert any(
        task["type"] == "zenmesh-check" and task["state"] == "RUNNING"
        for _ in patiently(120)
        for task in bob.call("task/list", {"parent": fix})["tasks"]
    )
    bob.kill()
    bob.run().wait_ready(60)
    assert cli.json("plan", "run", str(file), "--wait")["state"] == "DONE"
    rows = cli.json("task", "show", fix)["comparison"]["candidates"]
    assert {one["swarm"]: (one["verdict"], one["tests"]) for one in rows} == {
        "alice": ("passed", []),
        "mallory": ("failed", []),
    }
    assert git(shop, "show", "sum:SEEN") == "    return sum(prices)\n"
    assert git(shop, "diff", "--name-only", "main", "sum").split() == ["NOTES", "SEEN", "cart.py", "test_new.py"]
    assert len(bob.call("task/list", {"parent": fix})["tasks"]) == 4
    assert cli.json("plan", "run", str(file))["new"] == []
    assert cli.json("conversation", "list", "--repo", str(shop))["conversations"] == []


@pytest.mark.parametrize(("most", "state", "swarm"), [(2, "DONE", None), (1, "FAILED", "alice")])
def test_a_clean_merge_is_checked_and_goes_to_an_agent_if_it_fails(cli, shop, tmp_path, most, state, swarm):
    step = (
        '[steps.{0}]\ntype = "shell"\nswarm = "alice"\nrepo = "shop"\ntext = "touch {0}.new"\ncheck = "{1}"\n'.format
    )
    check = f"test $(ls *.new | wc -l) -le {most}"
    (file := tmp_path / f"merge{most}.toml").write_text(step("a", check) + step("b", "true"))
    *_, merge = json.loads(cli("plan", "run", str(file), "--wait", "--json").out)["steps"]
    assert (merge["state"], merge["swarm"]) == (state, swarm), "a shell cannot run the prompt of a merge"
    (own,) = cli.json("task", "list", "--parent", merge["task"])["tasks"]
    assert (own["swarm"], own["state"]) == ("bob", state)
    why = f"the merge was assigned to an agent because its check failed: see `zenmesh task logs {own['id'][:8]}`"
    assert merge["warnings"] == [why] * (state == "FAILED")


def test_best_of_rejects_invalid_options(cli, shop):
    common = "task", "submit", "--type", "small", "--best-of", "2"
    assert "requires a repository" in cli(*common).err
    assert "requires a check" in cli(*common, "--repo", str(shop)).err
    assert "3 agent types require" in cli(*common, "--type", "large,idle", "--repo", str(shop), "--check", "true").err
    assert "'lagre'" in submit(cli, shop, ["small", "lagre"]).err
