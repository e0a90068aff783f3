"""Plan files are validated as a whole, and the steps of each repository lead to a single final step."""

import json

import pytest

from frontends.coding.cli.plans import _show_order
from tests.support.outcomes import mentions, raises
from tests.support.trees import repository, sh
from zenmesh import UsageError
from zenmesh.plans.draft import _check, _file_in, _offers
from zenmesh.plans.plan import _check_branches
from zenmesh.plans.plan_file import PlanFile
from zenmesh.plans.steps import with_merges, with_types

GOOD = '[steps.second]\ntype = "t"\ntext = """\nÄ\n[steps.no]\n"""\nneeds = "first"\n'
GOOD += '[steps.first]\nswarm = "alice"\ntext = "x"\n'


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize("end", ["\n", "\r\n"])
def test_plan_file_is_read_in_common_encodings(tmp_path, encoding, end):
    (path := tmp_path / "my plan.toml").write_bytes(GOOD.replace("\n", end).encode(encoding))
    file = PlanFile(path)
    assert (file.name, [step.name for step in file.steps]) == ("my-plan", ["first", "second"])
    assert file.steps[1].fields["text"] == "Ä\n[steps.no]\n"


def test_all_errors_are_reported_with_line_numbers(tmp_path):
    text = 'max_us = 1\n[steps.a]\ntext = """\ntype = 1\n"""\ntyp = "t"\nneeds = ["b"]\n'
    text += '[steps.b]\ntype = 1\ntext = "x"\n'
    with pytest.raises(UsageError) as raised:
        PlanFile(tmp_path / "p", text + 'needs = ["a", "aa"]\nrepo = "gone"\n')
    lines = str(raised.value).replace(f"{tmp_path}/", "").split("\n")
    expected = [
        ("p:1: ", "'max_us'", "max_usd?"),
        ("p:2: step a: ", "type, project or swarm", "`zenmesh agents`"),
        ("p:6: step a: ", "'typ'", "type?"),
        ("p:7: step a: ", "cycle", "a needs b needs a"),
        ("p:9: step b: ", "type", "string"),
        ("p:11: step b: ", "'aa'", " a?"),
        ("p:12: step b: ", "not found", "gone"),
    ]
    assert [line for line, parts in zip(lines, expected, strict=True) if not mentions(line, *parts)] == []


def test_swarm_name_implies_its_only_agent_type(tmp_path):
    file, offers = PlanFile(tmp_path / "p", GOOD), [{"swarm": "alice", "type": "api"}]
    assert with_types(file, {"offers": [], "agents": offers})[0].fields["type"] == "api"
    with raises(UsageError, "p:9: step first: alice", "several agent types", "api, web"):
        with_types(file, {"agents": offers, "offers": [{"swarm": "alice", "type": "web"}]})


def test_project_implies_its_agent_type_and_swarm(tmp_path):
    step = '[steps.a]\ntext = "x"\nproject = "{}"\n'.format
    docs = {"name": "alice/docs", "owner": "alice", "type": "reader", "takes_changes": False}
    agents = {"offers": [], "agents": [], "projects": [docs]}
    (found,) = with_types(PlanFile(tmp_path / "p", step("docs")), agents)
    assert [found.fields[key] for key in ("type", "swarm", "read_only")] == ["reader", ["alice"], True]
    with raises(UsageError, "p:3: step a:", "no project 'doc'"):
        with_types(PlanFile(tmp_path / "p", step("doc")), agents)
    with raises(UsageError, "repo cannot", "with project"):
        PlanFile(tmp_path / "p", step("docs") + 'repo = "."')


def test_the_steps_of_a_repository_build_on_each_other_and_end_in_one(tmp_path):
    (tmp_path / "other").mkdir()
    steps = {"a": (".", []), "b": (".", []), "x": ("other", ["a", "b"]), "c": (".", ["x"]), "d": (".", ["a", "b"])}
    text = "".join(
        f'[steps.{name}]\ntype = "t"\ntext = "x"\nrepo = "{repo}"\nneeds = {needs}\n'
        for name, (repo, needs) in steps.items()
    )
    assert {step.name: step.needs for step in with_merges(PlanFile(tmp_path / "p", text).steps)} == {
        "a": (),
        "b": (),
        "x": ("a", "b"),
        "merge-1": ("a", "b"),
        "d": ("a", "b", "merge-1"),
        "c": ("x", "merge-1"),
        "merge-2": ("d", "c"),
    }


def test_a_draft_hides_nothing_and_sends_no_other_files(tmp_path):
    assert _file_in("Here:\n```toml\na = 1 # \x1b[2K\u202e\n```\nBye") == "a = 1 # ?[2K?\n"
    text = 'branch = "b"\n[steps.a]\ntype = "code"\ntext = "x"\nrepo = ".."\ninclude = ".env"\nexclude = "!key"'
    faults = '(?s)branch is not.*did you mean coder.*repo must be ".".*include is not.*exclude is not allowed'
    with pytest.raises(UsageError, match=faults):
        _check(tmp_path / "p", text, {"agents": [], "offers": [{"swarm": "alice", "type": "coder"}]})


@pytest.mark.parametrize(
    ("fields", "fault"),
    [
        ("swarm = []", "type, project or swarm is required"),
        ('type = "t"\nrepo = "~nobody-here/shop"', "directory not found"),
        ('type = "t"\nrepo = "a\\u0000"', "repo must be a quoted directory"),
        ('type = "t"\nbranch = "b"', "p:4: step a: branch is a plan-level field"),
        ('type = "t"\nrepo = "."\ncheck = "make\u00a0test"', "p:5: step a: check contains the invisible character"),
    ],
)
def test_invalid_values_are_errors(tmp_path, fields, fault):
    with pytest.raises(UsageError, match=fault):
        PlanFile(tmp_path / "p", f'[steps.a]\ntext = "x"\n{fields}')


def test_a_branch_that_is_taken_is_refused_with_the_remedy_for_a_plan(tmp_path):
    sh(repository(tmp_path / "shop", {"a": "a"}), "git branch fix")
    file = PlanFile(tmp_path / "fix.toml", '[steps.a]\ntype = "t"\ntext = "x"\nrepo = "shop"')
    with raises(UsageError, "not from this plan", 'branch = "NAME"'):
        _check_branches(file, file.steps)


def test_printed_step_order_lists_types_and_steps_that_wait_for_an_owner(tmp_path, capsys):
    steps = {
        "api": {"type": "api", "text": "x"},
        "fix": {"type": ["claude", "codex"], "best_of": 2, "repo": ".", "text": "x", "needs": ["api"]},
    }
    rows = [
        {"name": "api", "type": "api", "needs": [], "merge": False},
        {"name": "fix", "type": "claude", "needs": ["api"], "merge": False},
    ]
    agents = {"agents": [], "offers": [{"swarm": "alice", "type": "api", "works_on": True}]}
    file = PlanFile(tmp_path / "plan.toml", {"steps": steps})
    _show_order(file, agents, {"steps": rows, "new": list(steps), "most_usd": None})
    assert [" ".join(line.split()) for line in capsys.readouterr().out.splitlines()[1:3]] == [
        "1 api api - runs, then waits for the owner's review",
        "2 fix claude, codex api runs 2 attempts",
    ]


def test_two_directories_of_one_repository_cannot_replace_each_others_branch(tmp_path):
    repo = repository(tmp_path / "shop", {"api/a": "a", "web/b": "b"})
    text = "".join(f'[steps.{name}]\ntype = "t"\ntext = "x"\nrepo = "{name}"\n' for name in ("api", "web"))
    file = PlanFile(repo / "p", text)
    with raises(UsageError, "p:8: step web: `repo`", "same as", "step api"):
        _check_branches(file, file.steps)


@pytest.mark.parametrize(
    ("text", "cause"), [(f"```toml\n{GOOD}```", "the lines with ```"), (GOOD.replace("= ", "=\xa0"), "non-breaking")]
)
def test_error_in_a_pasted_file_is_explained(tmp_path, text, cause):
    with pytest.raises(UsageError, match=cause):
        PlanFile(tmp_path / "p", text)


def test_a_draft_knows_what_each_offer_is_about_and_sends_no_files_to_a_lenders_project(tmp_path):
    offer = {"swarm": "alice", "type": "api-dev", "about": "the orders API", "works_on": True}
    agents = {"agents": [{"swarm": "bob", "type": "zenmesh-check"}], "offers": [offer]}
    assert json.loads(_offers(agents)) == offer
    with raises(UsageError, "p:4: step a: repo", "its lender's project"):
        _check(tmp_path / "p", '[steps.a]\nswarm = "alice"\ntext = "x"\nrepo = "."', agents)


def test_step_keeps_its_type_while_its_swarm_is_offline(tmp_path):
    file, nothing = PlanFile(tmp_path / "p", '[steps.a]\nswarm = "alice"\ntext = "x"'), {"agents": [], "offers": []}
    (step,) = with_types(file, nothing, [{"name": "a", "type": "api-dev", "swarm": "alice"}])
    assert step.fields["type"] == "api-dev"
    with pytest.raises(UsageError, match="alice is not offering"):
        with_types(file, nothing, [{"name": "a", "type": "coder", "swarm": "carol"}])
    with raises(UsageError, "not offering any agents", "policy", "borrow", "web"):
        with_types(file, nothing | {"allowed_types": ["web"]})


def test_max_usd_after_the_last_step_is_ambiguous(tmp_path):
    with raises(UsageError, "p:11: step first: max_usd", "ambiguous"):
        PlanFile(tmp_path / "p", f"{GOOD}max_usd = 5\n")
    assert PlanFile(tmp_path / "p", f"max_usd = 9\n{GOOD}max_usd = 5\n").steps[0].fields["max_usd"] == 5
    assert PlanFile(tmp_path / "p", GOOD.replace("swarm", "max_usd = 5\nswarm")).max_usd is None
