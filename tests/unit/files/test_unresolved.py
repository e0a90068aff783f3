"""A result is judged by its files: it has resolved a conflict, or it has not."""

import pytest

from tests.support.trees import MemoryChunks, repository, sh
from zenmesh import files
from zenmesh.files.borrower.combining import Part, combine
from zenmesh.files.borrower.unresolved import Unresolved, unresolved

MANUAL = "Title\n=======\n<<<<<<< HEAD\n\n\n\n\nend\n"  # lines that look like markers


@pytest.fixture
def judge(tmp_path):
    store = MemoryChunks()
    sent = files.send_repository(repository(tmp_path / "home", {"a: b": MANUAL, "c": "c\n"}), store, pytest.fail)

    def run(script):
        files.remove(task := tmp_path / "task")
        baseline = files.receive(sent, store, task, repo=True)
        sh(task, script)
        return files.pack_changes(task, store, baseline, pytest.fail)

    def judge(one, other, script, answer=""):
        start = combine(sent, [Part("one", sent, run(one)), Part("other", sent, run(other))], store)
        files.restore(start.root, store, tmp_path / "start")
        return unresolved(sent, start.root, run(f"cp -R ../start/* .; {script}"), start.conflicts, answer, store)

    return judge


def without(pattern):
    return f"{{ head -n 3 'a: b'; tail -n +4 'a: b' | grep -Ev '{pattern}'; }} > new; mv new 'a: b'"


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("script", "marked"),
    [
        ("true", ("a: b",)),
        (without("^[<>|]"), ("a: b",)),
        (without("^[<=|]"), ("a: b",)),
        ("mv 'a: b' moved", ("moved",)),
        (without("^[<>=|]"), ()),
        ("rm 'a: b'", ()),
    ],
)
def test_any_marker_that_remains_counts_and_the_users_own_lines_do_not(judge, script, marked):
    assert judge("echo 1 >> 'a: b'", "echo 2 >> 'a: b'", script, "Keep: a: b") == Unresolved(marked, (), ())


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("script", "answer", "untouched", "kept"),
    [
        ("true", "I have looked at c", ("c",), ()),
        ("true", "Done.\n- Keep: `c`\n", (), ("c",)),
        ("rm c", "", (), ()),
        ("echo both > c", "", (), ()),
    ],
)
@pytest.mark.parametrize("other", ["rm c", r"printf '\0002' > c"])
def test_a_conflict_without_markers_needs_a_change_or_a_decision(judge, other, script, answer, untouched, kept):
    assert judge(r"printf '\0001' > c", other, script, answer) == Unresolved((), untouched, kept)
