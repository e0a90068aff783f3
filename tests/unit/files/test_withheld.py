"""Untracked secrets, and edits that are hidden from git, are never sent or modified by a result."""

import pytest

from tests.support.git_talk import Talk
from tests.support.outcomes import mentions
from tests.support.trees import repository, write
from zenmesh.codes import code_in

pytestmark = pytest.mark.long

KEY = f"-----BEGIN OPENSSH {'PRIVATE'} KEY-----\n{'A' * 70}\n"


@pytest.fixture
def talk(tmp_path):
    talk = Talk(repository(tmp_path / "shop", {"a": "a\n", "lib/b": "b\n", "fixture": KEY}))
    yield talk
    assert not any(b"password" in chunk for chunk in talk.store.chunks.values())


def test_untracked_secret_is_withheld_until_added_or_included(talk):
    write(talk.home, {"deploy": KEY, "a.env": "", ".env": "password", "lib/.env": "password", ".env.example": ""})
    seen = talk.turn("git ls-files; echo planted > .env; rm -r lib")
    assert seen.split() == [".env.example", "a", "fixture", "lib/b"]
    assert any(code_in(one) == "left_out" and mentions(one, "deploy ", "private key") for one in talk.told)
    assert talk.apply() == ["lib/b"]
    assert talk.at_home("cat .env lib/.env; git add deploy") == "password" * 2
    assert talk.turn("cat deploy a.env", include=["a.env"]) == KEY


def test_copies_of_an_env_file_are_withheld_too(talk):
    copies = ".env~", "#.env#", ".env-prod", ".env_old", ".envrc.local", "prod.env.bak"
    others = [".env-example", ".environment", "jest.env.js"]
    write(talk.home, dict.fromkeys(copies, "password") | dict.fromkeys(others, ""))
    assert talk.turn("git ls-files '*env*'").split() == others


def test_agent_keeps_its_own_file_until_the_user_fills_it_in(talk):
    talk.turn("echo KEY= > .env")
    assert talk.apply() == [".env"]
    assert talk.turn("cat .env") == talk.turn("cat .env; echo URL= >> .env") == "KEY=\n"
    assert not talk.told
    talk.at_home("echo KEY=password > .env")
    assert talk.apply() == []
    talk.turn("true")
    assert talk.at_home("cat .env") == "KEY=password\n"


@pytest.mark.parametrize(("mark", "history"), [("skip-worktree", True), ("assume-unchanged", False)])
def test_marked_file_is_withheld_only_while_it_has_edits(talk, mark, history):
    talk.at_home(f"git update-index --{mark} a fixture; echo password >> a")
    assert talk.turn("ls; echo 1 | tee a >> lib/b", history=history).split() == ["fixture", "lib"]
    assert any(code_in(one) == "left_out" and one.startswith("a ") and "hidden from git" in one for one in talk.told)
    talk.turn("git add -A; git commit -qm one")
    talk.branch()
    assert talk.at_home("git diff --name-only HEAD fix").split() == talk.apply() == ["lib/b"]
    assert talk.at_home("cat a") == "a\npassword\n"
