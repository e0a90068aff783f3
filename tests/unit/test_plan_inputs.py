"""What the steps of a plan are sent: their files, and for a merge the commands of all steps before it."""

import subprocess

import pytest

from tests.support.outcomes import raises
from tests.support.trees import MemoryChunks, repository, sh
from zenmesh import UsageError
from zenmesh.plans.base import Bases
from zenmesh.plans.plan_file import PlanFile
from zenmesh.plans.steps import step_fields, with_merges


class Node:
    """Stands in for a session. It knows the files of the last run's steps."""

    def __init__(self, top):
        self.repo = repository(top / "shop", {"a": "a\n", "web/b": "b\n"})
        self.store, self.told, self.last = MemoryChunks(), [], {}
        self.warn = self.told.append

    def chunks(self):
        return self.store

    def has(self, feature):
        return feature == "history"

    def retry(self, operation, fields):
        return {"sent_files": self.last[fields["task"]]["files"]}

    def run(self, steps, keep=False):
        table = {name: {"type": "t", "text": name, "repo": ".", **fields} for name, fields in steps.items()}
        (path := self.repo / "plan.toml").write_text(repr(table))
        rows = [{"name": name, "task": name, "origin": options["origin"]} for name, options in self.last.items()]
        sent = step_fields(
            self, with_merges(PlanFile(path, {"steps": table}).steps), Bases(self, path, rows, keep=keep)
        )
        self.last = {row["name"]: row["options"] for row in sent}
        return self.last


@pytest.fixture
def node(tmp_path):
    return Node(tmp_path)


def test_merge_runs_each_earlier_steps_commands_separately(node):
    (node.repo / ".zenmesh.toml").write_text('setup = "echo built"\ncheck = "echo project$X; ls a"')
    steps = {
        "top": {"check": "cd web; export X=1; echo top; exit 0", "setup": "echo own"},
        "left": {"needs": ["top"]},
        "right": {"needs": ["top"], "check": ""},
        "next": {"needs": ["left", "right"], "check": "false"},
    }
    merge = node.run(steps)["merge-1"]
    said = [subprocess.check_output(["sh", "-ec", merge[key]], cwd=node.repo).split() for key in ("setup", "check")]
    assert said == [[b"own", b"built"], [b"top", b"project", b"a"]]
    with raises(UsageError, "merge of a, b", "check", "a script"):
        node.run({name: {"check": name * 3000} for name in "ab"})


@pytest.mark.long
def test_times_commits_and_the_plans_own_file_repeat_no_step(node):
    first = node.run({"one": {}})["one"]["files"]
    sh(node.repo, "git add -A; git commit -qm plan; git switch -qc other; touch -t 200101010101 a .plan.toml.swp")
    assert {options["files"] for options in node.run({"one": {}, "two": {}}).values()} == {first}
    assert not [text for text in node.told if "changed" in text]


@pytest.mark.long
@pytest.mark.parametrize(
    ("before", "script", "after", "named", "can_be_kept"),
    [
        ({}, "echo 2 > a; rm web/b", {}, "a, web/b", True),
        ({}, "chmod +x a", {}, "a", True),
        ({"history": True}, "git commit -q --amend -m other", {"history": True}, "the commit from", True),
        ({}, "true", {"exclude": ["web"]}, "exclude", False),
        ({}, "echo web > .zenmeshignore", {}, ".zenmeshignore", False),
        ({"history": True}, "true", {}, "history", False),
    ],
)
def test_changed_base_is_reported_and_old_files_are_never_sent_under_old_rules(
    node, before, script, after, named, can_be_kept
):
    first = node.run({"one": before})["one"]["files"]
    sh(node.repo, script)
    assert (node.run({"one": after}, keep=True)["one"]["files"] == first) is can_be_kept
    assert node.run({"one": after})["one"]["files"] != first
    assert f"you have changed {named} " in node.told[-1]


def go_to_another_machine(node, monkeypatch, script):
    top = node.repo.parent
    sh(top, f"git clone -q shop clone; cd clone; {script}")
    monkeypatch.setenv("XDG_STATE_HOME", str(top / "state of the other machine"))
    node.repo = top / "clone"


@pytest.mark.long
@pytest.mark.parametrize(
    ("script", "keep", "is_kept"),
    [
        ("true", False, True),
        ("echo 2 > a", True, True),
        ("echo 2 > a", False, False),
        ("echo web > .zenmeshignore", True, False),
    ],
)
def test_clone_on_another_machine_resumes_under_its_own_rules(node, monkeypatch, script, keep, is_kept):
    first = node.run({"one": {}})["one"]
    go_to_another_machine(node, monkeypatch, script)
    for _ in range(2):
        again = node.run({"one": {}}, keep=keep)["one"]
        assert [again[key] == first[key] for key in ("files", "origin")] == [is_kept] * 2


@pytest.mark.long
def test_clone_without_the_plans_commit_reruns_nothing_without_confirmation(node, monkeypatch):
    node.run({"one": {}})
    go_to_another_machine(node, monkeypatch, "true")
    node.repo = repository(node.repo.with_name("other"), {"c": "c\n"})
    with pytest.raises(UsageError, match="does not contain commit"):
        node.run({"one": {}}, keep=True)
