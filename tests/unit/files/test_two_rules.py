"""Named cases for the files that are sent and applied. `tests/laws/test_file_rules.py` mixes them at random."""

from __future__ import annotations

import json
import os

import pytest

from tests.support.outcomes import mentions, raises
from tests.support.trees import LentDirectory, repository, sh, write
from zenmesh import files
from zenmesh.codes import code_in
from zenmesh.files.borrower import origins


def has_left(loan: LentDirectory) -> bool:
    return any(b"made-up" in chunk for chunk in loan.store.chunks.values())


def again(loan: LentDirectory) -> LentDirectory:
    return LentDirectory(loan.directory, loan.task)


def test_a_rule_that_the_user_adds_later_stays_in_force(loan):
    loan.turn("echo '!secret' > lib/.gitignore")
    sh(loan.directory, "echo secret >> .gitignore")
    sh(loan.directory, "git apply; echo made-up > lib/secret; git add -A", loan.diff())
    loan.turn("true")
    assert not has_left(loan)
    assert any(line.startswith("lib/secret is not sent") for line in loan.told)


@pytest.mark.long
@pytest.mark.parametrize("rules", [".gitignore", "global"])
def test_sent_rules_are_not_read_through_an_agents_symlink(loan, rules):
    sh(loan.directory, "git config core.excludesFile global")
    loan.turn(f"ln -sf .env {rules}")
    loan.apply()
    (part := LentDirectory(loan.directory / "lib", loan.task)).turn("true")
    loan.turn("true")
    assert not has_left(part)
    assert not has_left(loan)


@pytest.mark.long
def test_excludes_stay_with_their_conversation(loan):
    loan.turn("true", "*.pem")
    (other := again(loan)).turn("true")
    write(loan.directory, {"key.pem": "made-up"})
    loan.turn("true")
    assert not has_left(loan)
    assert other.turn("cat key.pem") == "made-up"


@pytest.mark.long
@pytest.mark.parametrize("release", ["git add", "include"])
def test_new_conversation_excludes_previously_ignored_files(loan, release):
    loan.turn("rm .gitignore")
    loan.apply()
    (second := again(loan)).turn("true")
    assert not has_left(second)
    if release == "git add":
        sh(loan.directory, "git add .env")
    files.send_repository(loan.directory, second.store, second.told.append, include=[".env"] * (release == "include"))
    assert has_left(second)


@pytest.mark.long
def test_include_sends_ignored_files_for_the_whole_conversation(loan):
    write(loan.directory, {".venv/a/notes.md": "notes\n", ".venv/b.md": "", ".venv/other": ""})
    loan.sent = files.send_repository(loan.directory, loan.store, pytest.fail, ["b.md"], ["*.md"])
    loan.result = None
    assert loan.turn("find .venv -type f; echo more >> .venv/a/notes.md") == ".venv/a/notes.md\n"
    assert loan.apply() == [files.Change(".venv/a/notes.md", "modified")]


@pytest.mark.long
def test_a_turn_stays_in_the_directory_that_was_sent(loan, tmp_path):
    repository(tmp_path / "module", {"inner.py": ""})
    sh(loan.directory, "git submodule -q add ../module; git commit -qm module")
    inner = LentDirectory(loan.directory / "module", loan.task)
    inner.turn("touch new.py")
    sh(loan.directory, "git submodule -q deinit module")
    for step in (inner.apply, lambda: inner.apply(inner.directory), lambda: inner.turn("true")):
        with raises(files.DirectoryError, "no longer in", "repository"):
            step()


@pytest.mark.long
@pytest.mark.parametrize("note", ["old", "none"])
def test_conversation_without_stored_rules_continues_safely(loan, note):
    write(loan.directory, {"conf": "made-up"})
    loan.turn("rm .gitignore; echo theirs > new.py", "conf")
    sh(loan.directory, "git apply", loan.diff())
    for folder in ("sent", "left-out"):
        files.remove(origins.state_directory() / folder)
    if note == "old":
        old = {"directory": str(loan.directory.resolve()), "exclude": ["conf"], "applied": []}
        write(origins.state_directory(), {f"sent/{loan.sent.hex()[:2]}/{loan.sent.hex()}": json.dumps(old)})
    loan.sent = files.send_next_turn(loan.sent, loan.result, loan.store, loan.told.append, loan.directory)
    loan.result = None
    write(loan.directory, {"later.pyc": "made-up"})
    assert loan.turn("cat new.py") == "theirs\n"
    assert not has_left(loan)


@pytest.mark.long
@pytest.mark.parametrize(
    "script", ["mkdir lib; echo stub > lib/util.py", "touch lib", "mkdir -p lib/util.py/x; touch lib/util.py/x/y"]
)
def test_a_path_outside_of_a_sparse_checkout_is_not_created(loan, script):
    sh(loan.directory, "git update-index --skip-worktree lib/util.py; rm -r lib")
    loan.turn(script)
    assert (loan.diff(), loan.apply()) == (b"", [])
    assert (loan.told[0].code, "already tracks" in loan.told[0]) == ("left_out", True)


@pytest.mark.long
def test_an_ignored_new_file_is_named_kept_for_the_agent_and_taken_on_request(loan):
    loan.turn("echo > .gitignore; mv old.py old.pyc")
    assert [one.path for one in loan.apply()] == [".gitignore", "old.py"]
    assert code_in(loan.told[0]) == "left_out"
    assert mentions(loan.told[0], "old.pyc", "ignored", "`--include PATTERN`")
    assert mentions(loan.told[1], "old.py ", "deleted", "old.pyc", "not applied")
    loan.turn("test -f old.pyc")
    taken = files.apply(loan.sent, loan.result, loan.store, pytest.fail, include=["*.pyc"])
    assert (taken, loan.apply()) == ([files.Change("old.pyc", "added")], [])


def test_the_lender_names_ignored_files_and_what_moved_there(loan):
    loan.turn("mkdir .venv; mv old.py .venv/moved.py; touch a.pyc lib/a.pyc")
    ignored, moved = loan.told
    assert code_in(ignored) == "ignored_files"
    assert "(.venv, a.pyc and 1 more)" in ignored
    assert mentions(moved, "old.py", "deleted", ".venv/moved.py", "left out")


def test_a_directory_that_ignores_all_its_entries_is_named_once(loan):
    loan.turn("mkdir -p cache/v; echo '*' > cache/.gitignore; touch cache/README cache/v/x")
    assert loan.told == ["new files that git ignores (cache/...): left out"]


@pytest.mark.long
def test_ignore_rules_end_at_a_submodule(loan, tmp_path):
    repository(tmp_path / "module", {"inner.py": ""})
    sh(loan.directory, "git submodule -q add -f ../module .venv/module; git commit -qm module")
    write(loan.directory, {".git/modules/.venv/module/info/exclude": "*.o\n"})
    loan.turn("cd .venv/module; touch new.pyc new.o ../other")
    assert loan.apply() == [files.Change(".venv/module/new.pyc", "added")]
    assert loan.told == ["new files that git ignores (.venv/other, .venv/module/new.o): left out"]


def test_a_preview_lists_the_files_and_stores_nothing(loan):
    found = files.preview(
        lambda store: files.send_repository(loan.directory, store, pytest.fail, ["*.py"]), loan.store
    )
    assert found.files == {".gitignore": os.path.getsize(loan.directory / ".gitignore")}
    assert not loan.store.chunks
