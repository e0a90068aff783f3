"""A result is merged with the user's edits, or with another result, as `git merge` does it."""

import os
import shutil
from types import SimpleNamespace

import pytest

from frontends.coding.acp.patches import review_of
from tests.support.trees import LINES, LentDirectory, as_git_sees, repository, sh, write
from zenmesh import files
from zenmesh.files.borrower.combining import Part, combine
from zenmesh.files.git import git, git_merge

FILES = {
    ".gitattributes": "log merge=union\nlock -merge\n",
    ".gitignore": "*.secret\nprivate/new.py\n",
    "app.py": LINES,
    "log": "one\n",
    "lock": LINES,
    "lib/a.py": LINES.upper(),
    "lib/b.py": "b\n",
    "src/c.py": "c\n",
}
FIRST, LAST = "sed -i 1s/^/first/", "sed -i '$s/$/last/'"

CLEAN = {
    "our rename": ("git mv app.py src/main.py", f"{LAST} app.py"),
    "the same rename": (f"git mv app.py main.py; {FIRST} main.py", f"git mv app.py main.py; {LAST} main.py"),
    "a mode and a rename": ("chmod +x app.py", f"git mv app.py main.py; {LAST} main.py"),
    "union": ("echo ours >> log", "echo theirs >> log"),
    "a directory that stays": ("git mv lib/a.py src/a.py", "echo new > lib/new.py"),
}
IN_CONFLICT = {
    "both add": ("seq 3 > new", "seq 4 > new", ["new"]),
    "no merge by attribute": (f"{FIRST} lock", f"{LAST} lock", ["lock"]),
    "two renames": ("git mv app.py one.py", "git mv app.py two.py", ["app.py", "one.py", "two.py"]),
    "a rename and a deletion": ("git mv app.py main.py", "git rm -q app.py", ["main.py"]),
    "a deletion and an edit": ("git rm -q app.py", f"{LAST} app.py", ["app.py"]),
    "a renamed directory": ("git mv lib pkg", "echo new > lib/new.py", ["pkg/new.py"]),
    "a split directory": ("git mv lib/a.py .; git mv lib/b.py src", "echo new > lib/new.py", ["lib/new.py"]),
    "lines of a renamed file": (f"git mv app.py main.py; {LAST} main.py", "echo end >> app.py", ["main.py"]),
}


@pytest.fixture
def loan(tmp_path):
    return LentDirectory(repository(tmp_path / "repo", FILES), tmp_path / "task")


def by_git(loan, ours, theirs):
    """Return the files that `git merge` leaves."""
    place = shutil.copytree(loan.directory, loan.task.with_name("oracle"))
    commit = "git add -A; git commit -qm work"
    sh(
        place,
        f"git checkout -qb agent; {theirs}; {commit}; git checkout -q -; {ours}; {commit}; git merge agent || :",
    )
    relabelled = (b"< HEAD", b"< yours"), (b"> agent", b"> the agent's")
    return {
        path: (mode, data.replace(*relabelled[0]).replace(*relabelled[1]))
        for path, (mode, data) in as_git_sees(place).items()
    }


def apply(loan, **options):
    return files.apply(loan.sent, loan.result, loan.store, loan.told.append, **options)


def combined(loan, *scripts):
    """Run each script as a step on the same files. Make their combination the result, and return its conflicts."""
    parts = []
    for script in scripts:
        loan.sent = b""
        loan.turn(script)
        parts.append(Part("the agent's", loan.sent, loan.result))
    merged = combine(loan.sent, parts, loan.store)
    loan.result = merged.root
    return list(merged.paths)


@pytest.mark.long
@pytest.mark.parametrize(("ours", "theirs"), CLEAN.values(), ids=CLEAN)
def test_an_apply_equals_git_merge_and_can_be_repeated_and_undone(loan, ours, theirs):
    expected = by_git(loan, ours, theirs)
    loan.turn(theirs)
    sh(loan.directory, ours)
    before = as_git_sees(loan.directory)
    apply(loan)
    assert (as_git_sees(loan.directory), apply(loan)) == (expected, [])
    files.undo(loan.directory, pytest.fail)
    assert as_git_sees(loan.directory) == before


@pytest.mark.matrix
@pytest.mark.parametrize(("ours", "theirs", "paths"), IN_CONFLICT.values(), ids=IN_CONFLICT)
def test_an_apply_has_the_conflicts_and_markers_of_git_merge(loan, ours, theirs, paths):
    expected = by_git(loan, ours, theirs)
    loan.turn(theirs)
    sh(loan.directory, ours)
    with pytest.raises(files.Conflict) as caught:
        apply(loan)
    apply(loan, conflicts=True)
    assert (sorted(caught.value.paths), as_git_sees(loan.directory)) == (paths, expected)


@pytest.mark.long
@pytest.mark.parametrize(
    ("ours", "theirs", "paths"),
    [(*CLEAN["our rename"], []), IN_CONFLICT["a renamed directory"]],
    ids=["file", "directory"],
)
def test_parallel_results_follow_a_rename(loan, ours, theirs, paths):
    expected = by_git(loan, ours, theirs)
    assert combined(loan, ours, theirs) == paths
    apply(loan)
    assert as_git_sees(loan.directory) == expected


@pytest.mark.long
def test_markers_follow_the_rename_of_a_third_result(loan):
    assert "main.py" in combined(loan, "echo one >> app.py", "echo two >> app.py", "git mv app.py main.py")
    apply(loan)
    assert sh(loan.directory, "test ! -e app.py; tail -4 main.py") == "one\n=======\ntwo\n>>>>>>> the agent's\n"


@pytest.mark.long
def test_next_turn_follows_the_users_rename_and_the_users_lines_win(loan):
    loan.turn(f"{FIRST} app.py; echo theirs >> app.py")
    sh(loan.directory, "mv app.py main.py; echo mine >> main.py")
    assert loan.turn("test ! -e app.py; cat main.py") == f"first{LINES}mine\n"


@pytest.mark.long
def test_the_editor_shows_what_an_apply_does_after_the_users_rename(loan):
    loan.turn(f"{LAST} app.py")
    sh(loan.directory, "mv app.py main.py")
    session, roots = SimpleNamespace(chunks=lambda: loan.store), (loan.sent, loan.result)
    task = SimpleNamespace(
        _roots=lambda: roots, _session=session, _warn_once=pytest.fail, _checked=None, _warn_of_outcome=tuple
    )
    assert review_of(task, loan.directory).changes == apply(loan) == [files.Change("main.py", "modified")]


@pytest.mark.long
def test_the_next_turn_keeps_a_new_file_of_a_directory_that_the_user_has_renamed(loan):
    loan.turn("echo new > lib/new.py")
    sh(loan.directory, "git mv lib pkg")
    assert loan.turn("test ! -e lib; cat pkg/new.py") == "new\n"


@pytest.mark.long
def test_a_file_that_the_user_added_to_a_renamed_directory_is_named_and_stays(loan):
    loan.turn("git mv lib pkg")
    write(loan.directory, {"lib/mine.py": "mine\n"})
    assert files.Change("pkg/mine.py", "conflict") in apply(loan, conflicts=True)
    assert sh(loan.directory, "ls lib pkg").split() == ["lib:", "mine.py", "pkg:", "a.py", "b.py"]


@pytest.mark.long
def test_a_renamed_directory_overwrites_no_file_in_its_new_place(loan):
    loan.turn("echo theirs > lib/c.py")
    sh(loan.directory, "git mv lib/* src")
    apply(loan, conflicts=True)
    assert "c" in (loan.directory / "src/c.py").read_text().splitlines()


@pytest.mark.long
def test_rename_never_targets_an_excluded_file(loan):
    loan.turn(f"{LAST} app.py")
    sh(loan.directory, "mv app.py app.secret")
    with pytest.raises(files.Conflict, match=r"app.py \(you deleted it"):
        apply(loan)


@pytest.mark.long
def test_rename_cannot_expose_a_file_that_has_become_private(loan):
    loan.turn(f"{LAST} app.py")
    write(loan.directory, {"example.py": LINES})
    assert loan.turn("test ! -e app.py; cat example.py", "app.py") == LINES


@pytest.mark.long
@pytest.mark.parametrize(
    ("ours", "theirs", "path", "why"),
    [
        (
            "mkdir private; git mv lib/* private",
            "echo new > lib/new.py",
            "private/new.py",
            "ignored by git",
        ),
        ("git mv lib/* .", "ln -s ../app.py lib/link", "link", "points outside"),
        ("git mv lib/* .", "echo x > lib/.zenmesh-apply", ".zenmesh-apply", "reserved by zenmesh"),
    ],
    ids=["ignored", "link", "staging"],
)
def test_directory_rename_cannot_bypass_the_ignore_rules(loan, ours, theirs, path, why):
    loan.turn(theirs)
    sh(loan.directory, ours)
    apply(loan, conflicts=True)
    assert not os.path.lexists(loan.directory / path)
    assert any(line.startswith(f"{path} has a conflict") and why in line for line in loan.told)


@pytest.mark.long
def test_users_merge_drivers_are_not_run(loan, monkeypatch, tmp_path):
    settings = f'[merge "union"]\ndriver = touch {tmp_path}/ran\n'
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", str(write(tmp_path, {"config": settings}) / "config"))
    loan.turn("echo theirs >> log")
    sh(loan.directory, f"echo ours >> log; cat {tmp_path}/config >> .git/config")
    apply(loan)
    assert sh(loan.directory, "test ! -e ../ran; cat log") == "one\nours\ntheirs\n"


@pytest.mark.long
def test_a_file_that_is_too_large_to_merge_keeps_the_users_version_through_a_rename(loan, monkeypatch):
    monkeypatch.setattr(git_merge, "MAX_MERGE", 10)
    loan.turn("git mv app.py main.py")
    sh(loan.directory, "echo mine >> app.py")
    apply(loan)
    assert sh(loan.directory, "test ! -e app.py; cat main.py") == f"{LINES}mine\n"


def test_changes_of_different_files_need_no_merge_by_git(loan, monkeypatch):
    loan.turn("git mv lib/a.py src/a.py; echo new > lib/new.py; echo more >> log; rm lock")
    sh(loan.directory, "echo mine >> app.py; touch src/mine.py")
    monkeypatch.setattr(git_merge, "_Scratch", None)
    assert len(apply(loan)) == 4


@pytest.mark.long
@pytest.mark.parametrize("case", ["union", "lines of a renamed file"])
def test_a_git_without_merge_tree_gives_the_same_files(loan, monkeypatch, case):
    ours, theirs, *_ = (CLEAN | IN_CONFLICT)[case]
    expected, run = by_git(loan, ours, theirs), git.run
    loan.turn(theirs)
    sh(loan.directory, ours)
    monkeypatch.setattr(
        git,
        "run",
        lambda *words, **options: run(*("--unknown" if one == "--write-tree" else one for one in words), **options),
    )
    apply(loan, conflicts=True)
    assert as_git_sees(loan.directory) == expected
