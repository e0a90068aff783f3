"""A task starts from the results of earlier tasks on its repository, and they end as one branch."""

import pytest

from tests.support.git_talk import git_step
from tests.support.trees import LINES, MemoryChunks, repository, sh, write
from zenmesh import files
from zenmesh.files.borrower.combining import Part, combine, diff_for
from zenmesh.files.borrower.measuring import measure
from zenmesh.files.lender.git_lending import receive_git
from zenmesh.files.lender.moving import move_into


class Steps:
    def __init__(self, top):
        self.home = repository(top / "home", {"a": LINES, "b": "b\n", "old/c": "c\n", "private/d": "d\n"})
        self.task, self.store, self.told = top / "task", MemoryChunks(), []
        self.sent, self.conflicts, self.said = self.send(), (), ""

    def send(self, history=False, **rules):
        root = files.send_repository(self.home, self.store, self.told.append, **rules)
        return files.add_git(root, self.store, self.told.append, history=history)

    def run(self, name, script, *after):
        """Run `script` as a lender would, on the combined results in `after`. Return its changes."""
        files.remove(self.task)
        baseline = files.receive(self.sent, self.store, self.task, repo=True)
        changes = None
        if after:
            combined = combine(self.sent, after, self.store)
            changes, self.conflicts = combined.root, combined.conflicts
            files.remove(arriving := self.task.with_name("arriving"))
            files.restore(changes, self.store, arriving)
            for path in files.deleted(changes, self.store):
                files.remove(self.task / path)
            move_into(arriving, self.task, replace=True)
        if receive_git(self.sent, changes, self.store, self.task):
            git_step("restore", self.task)
        self.said = sh(self.task, script)
        git_step("collect", self.task)
        return Part(name, self.sent, files.pack_changes(self.task, self.store, baseline, self.told.append))

    def branch(self, result):
        made = files.make_branch(self.sent, result, self.store, self.told.append, "all", conversation="c")
        assert sh(self.home, "git fsck --strict --no-dangling") == ""
        return [subject for _, subject in made.commits]


@pytest.fixture
def steps(tmp_path):
    return Steps(tmp_path)


@pytest.mark.long
@pytest.mark.parametrize("history", [False, True])
def test_two_steps_that_share_an_earlier_one_merge_from_its_result(steps, history):
    steps.sent = steps.send(history)
    first = steps.run("first", "sed -i 1s/.*/one/ a; echo new > n; rm old/c")
    left = steps.run("left", "sed -i 1s/.*/ONE/ a; git commit -qam 'Shout'; ln -s a link", first)
    right = steps.run("right", "echo end >> a; rm n; mkdir n; echo x > n/x", first)
    last = steps.run("last", "git status -s; head -1 a; tail -1 a; cat n/x; readlink link", first, left, right)
    assert (steps.conflicts, steps.said) == ((), "ONE\nend\nx\na\n")
    assert sorted(steps.branch(last.result)) == ["Merge right", "Shout", "first", "left", "right"]
    assert sh(steps.home, "git ls-tree -r --name-only all").split() == ["a", "b", "link", "n/x", "private/d"]


@pytest.mark.long
def test_combination_is_a_self_contained_result(steps):
    parts = [steps.run(name, f"echo {name} >> {name}") for name in "ab"]
    merged = combine(steps.sent, parts, steps.store).root
    assert steps.branch(merged) == ["a", "b", "Merge b"]
    assert [one.path for one in files.apply(steps.sent, merged, steps.store, steps.told.append)] == ["a", "b"]


@pytest.mark.long
def test_markers_are_never_committed_and_a_resolved_conflict_stays_resolved(steps):
    left, right = (steps.run(name, f"echo {name} > b; echo {name} > {name}") for name in ("left", "right"))
    merge = steps.run("merge", "git status -s; cat b; echo both > b", left, right)
    assert steps.conflicts == ("b: conflicts with the changes from 'right'",)
    assert steps.said == " M b\n<<<<<<< yours\nleft\n=======\nright\n>>>>>>> right\n"
    last = steps.run("last", "cat b left right", left, right, merge)
    assert (steps.conflicts, steps.said) == ((), "both\nleft\nright\n")
    steps.branch(last.result)
    assert "<<<<" not in sh(steps.home, "git log -p -m all")


@pytest.mark.long
def test_user_edits_since_the_earlier_task_are_kept(steps):
    first = steps.run("first", "echo end >> a; git commit -qam one")
    write(steps.home, {"a": "mine\n" + LINES})
    steps.sent = steps.send()
    steps.run("second", "cat a", first)
    assert (steps.conflicts, steps.said) == ((), f"mine\n{LINES}end\n")


@pytest.mark.long
def test_a_file_that_the_later_task_excludes_reaches_it_neither_as_a_change_nor_in_a_diff(steps):
    first = steps.run("first", "echo more >> private/d; echo more >> b; git commit -qam both")
    steps.sent = steps.send(exclude=["private"])
    steps.run("second", "git log -p; ls", first)
    diff = diff_for(steps.sent, first, steps.store, 10_000).decode()
    assert "+more" in steps.said
    assert "+more" in diff
    assert "private" not in steps.said + diff


@pytest.mark.long
def test_results_from_before_and_after_an_edit_of_the_user_merge_from_their_shared_step(steps):
    first = steps.run("first", "echo new > n; echo end >> a")
    left = steps.run("left", "git mv n m; sed -i s/end/END/ a; git commit -qam Move", first)
    write(steps.home, {"a": "mine\n" + LINES})
    steps.sent = steps.send()
    right = steps.run("right", "echo more >> b", first)
    last = steps.run("last", "ls; cat a", left, right)
    assert (steps.conflicts, steps.said) == ((), f"a\nb\nm\nold\nprivate\nmine\n{LINES}END\n")
    assert {"first", "Move", "right"} <= set(steps.branch(last.result))


@pytest.mark.long
def test_a_conflict_with_the_user_stays_resolved(steps):
    first = steps.run("first", "echo agent > b")
    write(steps.home, {"b": "mine\n"})
    steps.sent = steps.send()
    other = steps.run("other", "echo end >> a")
    second = steps.run("second", "echo both > b", first, other)
    assert steps.conflicts == ("b: conflicts with the changes from 'first'",)
    last = steps.run("last", "cat b", first, second)
    assert (steps.conflicts, steps.said) == ((), "both\n")
    steps.branch(last.result)


@pytest.mark.long
def test_a_result_is_measured_from_its_start_and_checked_without_ignored_files_and_its_changes_of_tests(steps):
    write(steps.home, {".gitignore": "*.pyc\n", "tests/old.py": "1\n2\n"})
    steps.sent = steps.send()
    first = steps.run("first", "echo mine > tests/new.py; seq 50 > b")
    script = "git mv a moved; echo x >> b; echo weak > tests/new.py; rm tests/old.py; seq 7 9 > conftest.py"
    second = steps.run("second", f"{script}; rm .gitignore; echo > b.pyc", first)
    found = measure(steps.sent, combine(steps.sent, [first], steps.store).root, second.result, "", steps.store)
    assert (found.added, found.removed, found.added_to_tests) == (5, 4, 1)
    assert (found.tests, found.deleted_tests) == ([b"conftest.py", b"tests/new.py", b"tests/old.py"], 1)
    whole, with_my_tests = (files.diff(steps.sent, root, steps.store, print).decode() for root in found.changes)
    assert [word in whole for word in ("+weak", "conftest", "old.py", "+mine", "+x", "b.pyc")] == [1, 1, 1, 0, 1, 0]
    assert [word in with_my_tests for word in ("+weak", "conftest", "old.py", "+mine", "+x")] == [0, 0, 0, 1, 1]


@pytest.mark.long
def test_long_prompt_is_cut_at_a_word_boundary_in_the_commit_subject(steps):
    first = steps.run("Add the currency" + " to orders" * 9, "echo end >> a")
    steps.run("second", "git log -1 --format=%s", first)
    assert steps.said == "Add the currency" + " to orders" * 5 + "...\n"


def test_a_renamed_file_counts_once_in_the_size_as_in_git(steps):
    found = measure(steps.sent, None, steps.run("one", "git mv a moved; echo x >> b").result, "", steps.store)
    assert (found.files, found.added, found.removed) == (2, 1, 0)


@pytest.mark.long
def test_a_later_task_finds_an_earlier_edit_in_the_file_that_the_user_has_renamed(steps):
    first = steps.run("first", "echo end >> a; git commit -qam one")
    sh(steps.home, "git mv a moved")
    steps.sent = steps.send()
    steps.run("second", "test ! -e a; tail -1 moved", first)
    assert (steps.conflicts, steps.said) == ((), "end\n")


@pytest.mark.long
def test_steps_that_share_two_earlier_ones_merge_from_both(steps):
    one, two = steps.run("one", "sed -i 1s/.*/one/ a"), steps.run("two", "echo two > b")
    left = steps.run("left", "sed -i 1s/.*/ONE/ a", one, two)
    right = steps.run("right", "echo TWO > b", two, one)
    steps.run("last", "head -qn1 a b", left, right)
    assert (steps.conflicts, steps.said) == ((), "ONE\nTWO\n")


@pytest.mark.long
def test_a_committed_file_that_git_ignores_outlives_a_later_step_and_an_uncommitted_one_is_named(steps):
    write(steps.home, {".gitignore": "*.log\n"})
    steps.sent = steps.send()
    first = steps.run("first", "echo 1 > kept.log; git add -f kept.log; git commit -qm Log")
    other = steps.run("other", "echo 2 > stray.log; echo '!stray.log' >> .gitignore")
    combined = combine(steps.sent, [first, other], steps.store)
    assert combined.left_out == ("stray.log is ignored by git: left out",)
    files.remove(steps.task)
    baseline = files.receive(steps.sent, steps.store, steps.task, repo=True)
    write(steps.task, {"kept.log": "1\n"})
    receive_git(steps.sent, combined.root, steps.store, steps.task)
    git_step("restore", steps.task)  # a step that moves no branch returns the git data that it got
    result = files.pack_changes(steps.task, steps.store, baseline, steps.told.append)
    assert [entry.path for entry in files.entries_of(result, steps.store)] == [b"kept.log"]
