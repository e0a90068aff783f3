"""A forked child does not wait for what its parent's other threads were holding."""

from __future__ import annotations

import io
import multiprocessing
import threading
from types import SimpleNamespace

import pytest

from zenmesh.agent import Task
from zenmesh.agent.common.waiting import Changes
from zenmesh.agent.process.line_writer import LineWriter
from zenmesh.client.slots import Slots
from zenmesh.files.borrower.working_tree import working_tree

pytestmark = pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
FORK = multiprocessing.get_context("fork")


def use_while_held(use) -> None:
    """Fork while another thread is inside `use(pause)`, and check that the child can call `use` too."""
    entered, finished = threading.Event(), threading.Event()
    (thread := threading.Thread(target=use, args=[lambda: (entered.set(), finished.wait())])).start()
    assert entered.wait(60)
    (child := FORK.Process(target=use, args=[lambda: None])).start()
    finished.set()
    thread.join()
    child.join(60)
    child.kill()
    assert child.exitcode == 0


@pytest.mark.parametrize("kind", ["slots", "lock", "directory"])
def test_the_child_acquires_what_another_thread_held(kind, tmp_path) -> None:
    slots, changes = Slots(1), Changes()
    hold = {"slots": slots.acquire, "lock": lambda: changes, "directory": lambda: working_tree(tmp_path, lock=True)}

    def use(pause) -> None:
        with hold[kind]():
            pause()

    use_while_held(use)


def test_the_child_reads_a_cached_property_that_another_thread_was_computing() -> None:
    use_while_held(lambda pause: vars(Task)["out"].__get__(SimpleNamespace(_use_directory=lambda role: pause())))


def test_the_child_writes_to_the_node_while_another_thread_was_writing(tmp_path) -> None:
    class Pipe(io.FileIO):
        def write(self, data) -> int:
            pauses[-1]()
            return super().write(data)

    def use(pause) -> None:
        pauses.append(pause)
        writer.write(b"line %d" % len(pauses))

    with io.BufferedWriter(Pipe(tmp_path / "pipe", "a")) as output:
        writer, pauses = LineWriter(output), []
        use_while_held(use)
    assert sorted((tmp_path / "pipe").read_text().splitlines()) == ["line 1", "line 2"]
