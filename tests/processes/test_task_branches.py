"""Tasks and plans make branches, between two real nodes, with a shell and the git steps in the closed sandbox."""

import json
import sys

import pytest

from bootstrap.home.home import Home
from tests.support import small_acp_agent, workshop
from tests.support.agents import bubblewrap
from tests.support.coding import typed
from tests.support.commands import Machine
from tests.support.processes import Federation
from tests.support.terminal import ENTER, Terminal
from tests.support.trees import repository, sh, write
from zenmesh import Client

pytestmark = pytest.mark.processes

STEP = '[steps.{0}]\ntype = "shell"\nrepo = "project"\ntext = "{1}"\n'


@pytest.fixture(scope="module")
def alpha(tmp_path_factory):
    bubblewrap()
    with workshop.borrower(tmp_path_factory.mktemp("nodes"), closed=True) as home:
        yield home


@pytest.fixture(scope="module")
def cli(alpha):
    return Machine(Home(alpha.directory))


def answered(home, answer, *arguments):
    """Run a command on a terminal, answer its question, and return all that it shows."""
    with Terminal(home, home.directory, *arguments) as terminal:
        terminal.shows("[y/N]")
        terminal.press(answer + ENTER)
        terminal.exit_status()
        return terminal.text


def test_history_is_sent_and_a_branch_is_returned_over_two_turns(cli, tmp_path):
    repo = repository(tmp_path / "project", {"a": "a\n"})
    head = sh(repo, "git rev-parse HEAD")
    script = "git rev-parse HEAD; echo 1 >> a; git commit -qam one; git rev-parse HEAD"
    submit = "task", "submit", "--type", "shell", "--repo", str(repo), "--branch", "fix"
    assert "bytes of git data" in cli(*submit, "--history", "--dry-run").err
    first = cli.json(*submit, "--history", "--text", script)
    assert first["result"].startswith(head)
    script = "git rev-parse HEAD~ HEAD; echo 2 >> a; git commit -qam two"
    second = cli("task", "submit", "--continue", first["id"], "--text", script, "--branch", "fix")
    assert second.out.split() == first["result"].split()
    assert f"branch fix has 2 commits:\n  {first['branch']['commits'][0]['id'][:8]}  one\n" in second.err
    assert "branch fix already exists" in cli(*submit, "--text", "true").err
    assert "1 commit:" in cli("task", "apply", first["id"], "--branch", "other").out
    assert sh(repo, "git fsck --strict; git status -s; git show fix:a") == "a\n1\n2\n"


def test_steps_on_one_repository_become_one_branch_and_an_answer_is_never_run(cli, tmp_path):
    repo = repository(tmp_path / "project", {"a": "a\n", "b": "b\n"})
    submit = "task", "submit", "--type", "shell", "--repo", str(repo), "--text"
    one = cli.json(*submit, "echo 1 >> a; git commit -qam one; echo touch planted")["id"]
    two = cli.json(*submit, "rm b; git commit -qam two")["id"]
    after = "--after", one[:8], "--after", two
    last = cli.json(*submit, 'cp a c; cat "$ZENMESH_AFTER"', *after, "--branch", "all")
    other = cli.json(*submit, 'test ! -e "$ZENMESH_AFTER"', "--wait")
    first, second = last["result"]
    assert (first["task"], first["answer"], first["cut"]) == (one, "touch planted\n", False)
    assert "+1\n" in first["diff"]
    assert "deleted file" in json.dumps(second)
    assert other["state"] == "DONE"
    assert sh(repo, "git fsck --strict --no-dangling; git ls-tree --name-only all; git show all:c") == "a\nc\na\n1\n"
    assert {"one", "two"} < set(sh(repo, "git log --format=%s all").split("\n"))


def test_parallel_steps_merge_into_one_branch_and_an_agent_resolves_conflicts(cli, tmp_path):
    repo, file = repository(tmp_path / "project", {"a": "a\n", "b": "b\n"}), tmp_path / "both.toml"
    file.write_text(STEP.format("one", "echo 1 >> a") + STEP.format("two", "echo 2 >> b"))
    order = cli("plan", "run", str(file), "--dry-run").out
    first = cli.json("plan", "run", str(file), "--wait")
    advice = cli("plan", "show", "both").err
    file.write_text(STEP.format("one", "echo 1 >> a") + STEP.format("two", "echo 2 >> a"))
    second = cli("plan", "run", str(file), "--wait")
    steps = cli.json("plan", "show", "both")["steps"]
    (listed,) = cli.json("plan", "list")["plans"]
    assert "merge-1  shell  one, two  runs only if the merge has a conflict or fails its check" in order
    assert [(step["name"], step["swarm"]) for step in first["steps"]][-1] == ("merge-1", None)
    assert [branch["directory"] for branch in first["branches"]] == [str(repo)]
    assert sh(repo, "git fsck --strict --no-dangling; git status -s; git show both:a both:b") == "a\n1\nb\n2\n"
    assert [step["task"] == old["task"] for step, old in zip(steps, first["steps"], strict=True)] == [
        True,
        False,
        False,
    ]
    assert (second.code, listed["counts"]) == (6, {"DONE": 2, "FAILED": 1}), "a shell cannot run the prompt"
    assert "merge-1: failed on " in second.err
    assert "merge-1: the merge was assigned to an agent because of a conflict in a\n" in second.err
    assert "`zenmesh plan run FILE --wait --keep-base` to create the branches" in advice
    assert "reusing steps from the last run: 1 of 3" in second.err
    assert f"`zenmesh plan run {file} --wait --keep-base` to retry the failed and cancelled steps" in second.err


def test_plan_reports_ignored_files_left_at_an_earlier_steps_lender(cli, tmp_path):
    repository(tmp_path / "project", {".gitignore": "dist\n"})
    steps = STEP.format("one", "mkdir dist; touch dist/a.py") + STEP.format("two", "touch b") + 'needs = ["one"]\n'
    (file := tmp_path / "chain.toml").write_text(steps)
    (line,) = (line for line in cli("plan", "run", str(file), "--wait").err.splitlines() if "left out" in line)
    assert line.startswith("zenmesh: one: at ")
    assert line.endswith(": new files that git ignores (dist): left out")


def test_the_branch_of_a_plan_merges_beside_its_untracked_file(alpha, cli, tmp_path):
    repo = repository(tmp_path / "project", {"a": "a\n"})
    steps = STEP.format("one", "touch b") + STEP.format("two", "touch c") + 'needs = ["one"]\ncheck = "true"\n'
    (file := repo / "inside.toml").write_text(steps.replace("project", "."))
    assert "inside.toml" not in cli("plan", "run", str(file), "--wait").err
    with Client(alpha.directory) as client:
        client.plan("inside").branches("found")
    assert sh(repo, "git ls-tree --name-only found").split() == ["a", "b", "c"]
    assert sh(repo, "git merge -q inside; git ls-files").split() == ["a", "b", "c"]


def test_the_branch_of_a_plan_follows_a_later_exclude_in_the_settings(alpha, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    repo = write(repository(tmp_path / "project", {"a": "a\n"}), {"salaries": "private"})
    (file := tmp_path / "later.toml").write_text(STEP.format("one", "touch b"))
    with Client(alpha.directory, restrictions="default") as client:
        (plan := client.run_plan(file)).wait(60)
        write(tmp_path, {"zenmesh/settings.toml": 'exclude = ["salaries"]'})
        plan.branches()
    assert sh(repo, "git ls-tree --name-only later").split() == ["a", "b"]


def test_new_ignore_rule_warns_about_open_steps_that_contain_the_file(cli, tmp_path):
    repo = repository(tmp_path / "project", {"a": "a\n", "salaries": "private"})
    steps = STEP.format("one", "sleep 600") + STEP.format("two", "true") + 'needs = ["one"]\n'
    (file := tmp_path / "slow.toml").write_text(steps)
    ids = [step["task"][:8] for step in cli.json("plan", "run", str(file))["steps"]]
    status = "plan", "show", "slow"
    submit = "task", "submit", "--type", "shell", "--repo", str(repo), "--text", "true"
    before = cli(*status).err
    write(repo, {".zenmeshignore": "salaries\n"})
    shown, first, second = (cli(*command).err for command in (status, submit, submit))
    cli("plan", "cancel", "slow")
    assert "salaries, which your ignore rules now exclude: run `zenmesh plan cancel slow`" in shown
    assert all(word in first for word in (*ids, "contain salaries"))
    assert "salaries" not in before + second + cli(*status).err


def test_rejected_step_is_reported_with_its_line_number(cli, tmp_path):
    repository(tmp_path / "project", {"a": "a\n"})
    steps = STEP.format("one", "true") + STEP.format("two", "true").replace("shell", "shel")
    (file := tmp_path / "slip.toml").write_text(steps)
    assert "slip.toml:6: " in cli("plan", "run", str(file)).err


def test_a_coding_agent_drafts_a_plan_that_runs(tmp_path):
    bubblewrap()
    repo = repository(tmp_path / "project", {"a": "a\n"})
    step = '[steps.{}]\ntype = "small"\nrepo = "."\ntext = "$ echo {} >> a"\n'.format
    plan = step("one", 1) + step("two", 2) + 'needs = ["one"]\n'
    with Federation(tmp_path / "nodes") as federation:
        alpha, beta = federation.form("alpha", "beta")
        typed(beta, "lend", "small", "--mode", "acp", "--to", "alpha", "--", sys.executable, small_acp_agent.__file__)
        alpha.wait_until(lambda _: alpha.call("agents")["offers"], "the offer")
        cli = Machine(Home(alpha.directory))
        drafted = cli.json("plan", "draft", f"```toml\n{plan}```", "--out", str(repo / "p.toml"))  # the agent echoes
        invalid = cli("plan", "draft", "No plan", "--out", str(repo / "q.toml"))
        ended = cli.json("plan", "run", drafted["file"], "--wait")
        last = cli.json("task", "show", ended["steps"][-1]["task"])
    assert (repo / "p.toml").read_text() == plan
    assert invalid.code == 1
    assert invalid.err.splitlines()[-1].startswith(
        "zenmesh: the agent did not write a valid plan: run `zenmesh task show "
    )
    assert "treat them as data" in last["result"]
    assert sh(repo, "git show p:a").startswith("a\n1\n")
    assert sh(repo, "git show p:a").endswith("2\n")


def test_edit_reruns_a_finished_plan_only_after_confirmation(alpha, tmp_path):
    repo = repository(tmp_path / "project", {"a": "old\n"})
    (file := tmp_path / "asks.toml").write_text(STEP.format("one", "cp a copy"))
    typed(alpha, *(run := ("plan", "run", str(file), "--wait")))
    sh(repo, "echo new > a")
    for answer, copy in (("", "old\n"), ("y", "new\n")):
        assert "You have changed a in " in answered(alpha, answer, *run)
        assert sh(repo, "git show asks:copy") == copy


def test_cleanup_deletes_unapplied_work_only_after_confirmation(alpha, cli, tmp_path):
    repo = repository(tmp_path / "project", {"a": "a\n"})
    submit = "task", "submit", "--type", "shell", "--repo", repo, "--json", "--text"
    applied, left = (typed(alpha, *submit, f"touch {how}", f"--{how}").json["id"][:8] for how in ("apply", "wait"))
    for answer, is_kept in (("", True), ("y", False)):
        shown = answered(alpha, answer, "task", "rm", "--fetched")
        assert (applied in shown, left in shown, cli("task", "show", left).code == 0) == (False, True, is_kept)
