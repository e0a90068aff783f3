"""An agent gets the right files from directories, from repositories, and in later turns of a conversation."""

from __future__ import annotations

import io
import os

import pytest

from tests.support.outcomes import mentions, raises
from tests.support.trees import LINES, LentDirectory, MemoryChunks, as_git_sees, repository, sh, write
from zenmesh import files
from zenmesh.codes import code_in
from zenmesh.common.manifest import CHUNK


def test_repository_is_sent_without_ignored_files(loan):
    sh(loan.directory, "rm old.py; touch new.py kept.pyc; git add -f kept.pyc; git init -q inner; touch inner/x")
    seen = loan.turn("git ls-files; git rev-list --count HEAD; echo changed > kept.pyc")
    assert seen.split() == [".gitignore", "app.py", "kept.pyc", "lib/util.py", "new.py", "1"]
    assert not any(b"made-up" in chunk for chunk in loan.store.chunks.values())
    assert loan.changes() == {"kept.pyc": "modified"}
    (warning,) = loan.told
    assert code_in(warning) == "left_out"
    assert mentions(warning, "inner/", "nested repository")


@pytest.mark.long
def test_a_subdirectory_keeps_the_rules_and_paths_of_its_repository(loan):
    write(loan.directory, {".git/info/exclude": "/lib/notes\n"})
    part = LentDirectory(loan.directory / "lib", loan.task)
    assert part.turn("touch a.pyc; echo more >> util.py; git status -s; touch notes") == " M util.py\n"
    assert sh(part.directory, "git apply --numstat", part.diff()) == "1\t0\tlib/util.py\n"
    assert part.apply(loan.directory) == [files.Change("util.py", "modified")]


@pytest.mark.long
def test_worktrees_and_submodules_are_sent(loan, tmp_path):
    repository(tmp_path / "module", {"inner.py": "inner\n", ".gitignore": "*.o\n"})
    sh(loan.directory, "git submodule -q add ../module; git commit -qm module; git worktree add -q ../second")
    second = LentDirectory(tmp_path / "second", loan.task)
    second.turn("true")
    (warning,) = second.told
    assert code_in(warning) == "left_out"
    assert mentions(warning, "module ", "not checked out", "`git submodule update --init --recursive`")
    sh(second.directory, "git submodule -q update --init; touch module/a.o")
    assert second.turn("cd module; ls -A; echo more >> inner.py; touch new.py b.o").split() == [
        ".gitignore",
        "inner.py",
    ]
    second.apply()
    assert sh(second.directory / "module", "git status -s") == " M inner.py\n?? new.py\n"


def test_sending_works_from_another_repositorys_hook(loan, monkeypatch):
    monkeypatch.setenv("GIT_DIR", "elsewhere")
    assert loan.turn("cat lib/util.py") == "util\n"


def test_missing_repository_is_reported(tmp_path):
    with pytest.raises(files.DirectoryError, match="not in a git"):
        files.send_repository(tmp_path, MemoryChunks(), pytest.fail)


@pytest.mark.parametrize(
    ("exclude", "include", "omitted"),
    [([], ["*"], ["report.pdf"]), (["scans"], ["scans/1.png", "scans/absent.png"], ["scans/1.png"]), ([], [], [])],
)
def test_an_included_file_is_never_left_out_silently(tmp_path, exclude, include, omitted):
    sh(tmp_path, "mkdir scans; touch report.pdf scans/1.png; echo '*.pdf' > .zenmeshignore")
    files.send_directory(tmp_path, MemoryChunks(), (told := []).append, exclude, include)
    assert [(one.split()[0], code_in(one)) for one in told] == [(path, "left_out") for path in omitted]


def test_directory_send_omits_git_and_lists_what_is_not_sent(loan):
    sh(loan.directory, 'mkdir .venv; ln -s /usr/bin/python3 .venv/python; mkfifo pipe; ln -s "$PWD/app.py" main')
    root = files.send_directory(loan.directory, loan.store, loan.told.append, exclude=[".env"], include=["*"])
    files.receive(root, loan.store, loan.task)
    assert [os.readlink(loan.task / name) for name in (".venv/python", "main")] == ["/usr/bin/python3", "app.py"]
    assert not any((loan.task / name).exists() for name in (".git", ".env"))
    assert list(map(code_in, loan.told)) == ["left_out"] * 2
    assert mentions(loan.told[0], ".git ", "--include .git")
    assert mentions(loan.told[1], "pipe ", "named pipe")


@pytest.mark.parametrize(
    ("script", "named"),
    [
        ("echo TOKEN=1 > .env", ".env"),
        ("printf -- '-----BEGIN PRIVATE KEY-----%064d' 0 > id; git init -q; git add id", "id"),
        ("mkdir -p a/logs; echo logs/ > a/.gitignore; touch a/logs/1 a/logs/2", "a/logs"),
        ("git init -q ..; echo '*.db' > ../.gitignore; touch users.db", "users.db"),
    ],
)
def test_a_directory_is_refused_until_its_keys_and_ignored_files_are_included_or_excluded(tmp_path, script, named):
    (directory := tmp_path / "data").mkdir()
    sh(directory, f"touch rows.csv; {script}")
    with pytest.raises(files.DirectoryError, match=rf"\({named}\).*--exclude.*--include"):
        files.send_directory(directory, None, pytest.fail)  # nothing is stored
    for option, is_sent in ("exclude", False), ("include", True):
        root = files.send_directory(directory, store := MemoryChunks(), print, **{option: [named]})
        paths = [entry.path.decode() for entry in files.entries_of(root, store)]
        assert ("rows.csv" in paths, named in paths) == (True, is_sent)


@pytest.mark.parametrize(
    ("script", "why"),
    [
        ("ln -s ../uploads/1 report", "symlink"),
        ('ln -s "$PWD/../uploads" report', "symlink"),
        ("truncate -s 17G report", "larger than 16 GiB"),
    ],
)
def test_a_directory_is_refused_if_the_agent_would_not_receive_one_of_its_files(tmp_path, script, why):
    sh(tmp_path, f"mkdir data uploads; touch uploads/1; cd data; touch rows.csv; ln -s ../absent gone; {script}")
    with pytest.raises(files.DirectoryError, match=rf"receive report \(.*{why}.*--exclude"):
        files.send_directory(tmp_path / "data", None, pytest.fail)  # nothing is stored
    root = files.send_directory(tmp_path / "data", store := MemoryChunks(), pytest.fail, ["report"])
    assert {entry.path for entry in files.entries_of(root, store)} == {b"gone", b"rows.csv"}


def test_an_included_symlink_is_sent_as_a_link(tmp_path):
    sh(tmp_path, "mkdir data weights; ln -s ../weights data/model")
    root = files.send_directory(tmp_path / "data", store := MemoryChunks(), pytest.fail, include=["model"])
    assert [(entry.path, entry.target) for entry in files.entries_of(root, store)] == [(b"model", b"../weights")]


def test_a_directory_that_its_repository_ignores_is_sent(tmp_path):
    sh(tmp_path, "git init -q; echo data/ > .gitignore; mkdir data; touch data/rows.csv")
    root = files.send_directory(tmp_path / "data", store := MemoryChunks(), pytest.fail)
    assert [entry.path for entry in files.entries_of(root, store)] == [b"rows.csv"]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_excluded_files_are_not_sent(loan, encoding):
    (loan.directory / ".zenmeshignore").write_bytes(".*\r\n*.py\r\n!app.py\r\n!util.py\r\n".encode(encoding))
    root = files.send_directory(loan.directory, loan.store, pytest.fail, ["./lib/"])
    assert [entry.path for entry in files.entries_of(root, loan.store)] == [b"app.py"]


@pytest.mark.long
@pytest.mark.parametrize("how", ["not", "by zenmesh", "by git"])
def test_next_turn_has_both_sides_changes_however_they_were_applied(loan, how):
    loan.turn("echo one >> app.py; echo new > new.py", "lib")
    if how == "by zenmesh":
        loan.apply()
    elif how == "by git":
        sh(loan.directory, "git apply", loan.diff())
    write(loan.directory, {"app.py": "mine\n" + (loan.directory / "app.py").read_text()})
    assert loan.turn("cat app.py new.py; test ! -e lib; echo two >> app.py") == f"mine\n{LINES}one\nnew\n"
    sh(loan.directory, "git apply --check", loan.diff())
    loan.apply()
    assert sh(loan.directory, "cat app.py new.py") == f"mine\n{LINES}one\ntwo\nnew\n"


@pytest.mark.long
def test_what_the_user_undid_stays_undone(loan):
    loan.turn("echo one >> app.py; touch new.py")
    loan.apply()
    sh(loan.directory, "git checkout -q app.py; rm new.py")
    assert loan.turn("cat app.py; test ! -e new.py") == LINES


@pytest.mark.long
def test_turns_can_be_applied_in_order_afterwards(loan):
    loan.turn("echo one >> app.py; touch draft")
    first = loan.sent, loan.result
    loan.turn("echo two >> app.py; rm draft")
    files.apply(*first, loan.store, pytest.fail)
    loan.apply()
    (loan.directory / ".env").unlink()
    assert as_git_sees(loan.directory) == as_git_sees(loan.task)


@pytest.mark.long
def test_the_users_lines_win_in_the_next_turn(loan):
    loan.turn(lambda task: write(task, {"app.py": f"top\n{LINES}theirs\n"}))
    write(loan.directory, {"app.py": LINES + "mine\n"})
    assert loan.turn("cat app.py") == f"top\n{LINES}mine\n"
    (warning,) = loan.told
    assert mentions(warning, "app.py", "conflict", "your version", "same lines")


def test_an_agent_cannot_get_ignored_files_by_changing_the_rules(loan):
    write(loan.directory, {".venv/a/key": "made-up", "lib/[a] *.pyc": "made-up"})
    loan.turn("rm .gitignore")
    loan.apply()
    assert [line.partition(" is no longer ignored")[0] for line in loan.told] == [".env", ".venv", "lib/[a] *.pyc"]
    for _ in range(2):
        loan.turn("true")
    assert not any(b"made-up" in chunk for chunk in loan.store.chunks.values())


@pytest.mark.long
@pytest.mark.parametrize("how", ["by git", "after the next turn", "in another clone"])
def test_ignored_files_are_not_sent_however_new_rules_were_applied(loan, how, tmp_path):
    loan.turn("echo > .gitignore; echo theirs > wanted.pyc")
    first, place = (loan.sent, loan.result), loan.directory
    write(place, {".venv/later": "made-up", "mine.py": "mine"})
    if how == "by git":
        sh(place, "git apply", loan.diff())
    elif how == "after the next turn":
        loan.turn("touch .env")
        files.apply(*first, loan.store, loan.told.append)
    else:
        sh(place, "cp -a . ../clone")
        loan.apply(place := tmp_path / "clone")
    loan.sent, loan.result = files.send_next_turn(loan.sent, loan.result, loan.store, loan.told.append, place), None
    assert loan.turn("cat wanted.pyc mine.py") == "theirs\nmine"
    assert not any(b"made-up" in chunk for chunk in loan.store.chunks.values())
    assert "wanted.pyc" not in loan.changes()


def test_directory_is_required_if_no_record_of_the_send_exists(loan, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", os.devnull)
    loan.turn("touch new.py")
    with raises(files.DirectoryError, "another user", "--repo"):
        loan.apply()
    assert loan.apply(loan.directory / "lib") == [files.Change("new.py", "added")]


@pytest.mark.parametrize("size", [0, 1, CHUNK, 2 * CHUNK + 1])
def test_single_file_can_be_sent(size):
    store, data = MemoryChunks(), (bytes(range(251)) * (size // 251 + 1))[:size]
    root = files.pack_file("input", data, store)
    assert root == files.pack_file("input", io.BytesIO(data), store)
    assert b"".join(files.read_file(root, store)) == data
