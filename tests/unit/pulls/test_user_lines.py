"""The user's lines are distinguished from the agent's, both before a push and during an apply."""

import pytest

from tests.support.git_talk import Talk
from tests.support.small_forge import SmallForge
from tests.support.trees import repository, sh
from zenmesh.coding.conversation.pulls.authorship import Authorship
from zenmesh.coding.conversation.pulls.description import Facts
from zenmesh.coding.conversation.pulls.destination import Destination, PullRequestOptions
from zenmesh.coding.conversation.pulls.pull import Pull
from zenmesh.coding.conversation.pulls.work import Work

pytestmark = pytest.mark.long

FACTS = Facts(agents=(), check=None, checker="", remarks=(), usage=None, cost=None)
COMMIT = "git add -A; git commit -qm work"


@pytest.fixture
def talk(tmp_path):
    return Talk(repository(tmp_path / "shop", {"a": "one\ntwo\n", "b": "b\n", ".env": "KEY=\n"}))


@pytest.mark.parametrize(
    ("before", "agent", "after", "expected"),
    [
        ("true", "echo \"say('it')\" >> a", 'sed -i "s/\'/ \\"/g" a', []),  # as a formatting hook does
        ("echo mine >> a", "echo agent >> a", "true", ["uncommitted"]),
        ("echo mine >> a", "echo agent >> a", "sed -i /mine/d a", []),
        ("echo mine > new", "echo agent >> new", "true", ["uncommitted"]),
        ("sed -i /one/d a", "echo agent >> a", "true", ["uncommitted"]),
        ("true", "echo FLAG=1 >> .env", "true", []),
        ("true", "echo FLAG=1 >> .env", "sed -i s/KEY=/KEY=hers/ .env", ["private"]),
        (f"echo mine >> a; {COMMIT}", "echo agent >> a", "true", ["unpushed"]),
        ("true", "echo agent >> a", "echo mine >> b", ["unpushed"]),
    ],
)
def test_warnings_come_from_the_finished_commit(talk, tmp_path, monkeypatch, before, agent, after, expected):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    talk.at_home("git branch -M main; git clone -q --bare . ../origin; git remote add origin ../origin")
    SmallForge(tmp_path)
    talk.at_home(f"git switch -qc fix; {before}")
    talk.turn(agent)
    talk.apply()
    tip = talk.at_home(f"{after}; {COMMIT}; git rev-parse HEAD").strip()
    authorship = Authorship(talk.home, [{"sent_files": talk.sent.hex(), "files": talk.result.hex()}], talk.store)
    to = Destination(talk.home, "talk", "fix", "fix", PullRequestOptions())
    pull = Pull(to, Work(tip, (), (), FACTS, is_user_branch=True, authorship=authorship))
    assert [concern.kind for concern in pull.concerns] == expected


@pytest.mark.parametrize(
    ("agent", "expected"),
    [
        ("sed -i /mine/d a; rm notes", "a, notes"),
        ("sed -i /one/d a; rm b; mv notes moved", ""),
    ],
)
def test_apply_reports_the_uncommitted_work_that_it_removes(talk, agent, expected):
    sh(talk.home, "echo mine >> a; echo private > notes")
    talk.turn(agent)
    talk.apply()
    told = [text.partition("overwrote your uncommitted changes in ")[2].partition(". ")[0] for text in talk.told]
    assert "".join(told) == expected


def test_lines_applied_from_an_earlier_turn_are_not_the_users(talk):
    talk.turn("echo agent >> a")
    talk.apply()
    talk.turn("sed -i s/agent/better/ a")
    assert talk.apply() == ["a"]
    assert not talk.heard("overwrote")
