"""The process that runs a Python function tolerates what the function's module does when it is imported."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.surroundings import ROOT

pytestmark = pytest.mark.long

START = "from zenmesh import function_agent as f; f.EXIT_S = 0.5; f.main('worker:work', *__import__('sys').argv[1:])"
THREAD = "import threading; threading.Thread(target=threading.Event().wait).start()"


def run_task(directory: Path, prelude: str, body: str) -> subprocess.CompletedProcess[str]:
    """Start a worker, and send it one task followed by the end of its input."""
    (directory / "worker.py").write_text(f"{prelude}\ndef work(task):\n    {body}\n")
    paths = dict.fromkeys(("dir", "out", "state"), str(directory))
    task = json.dumps({"op": "task", "id": "t1", "key": "k1", "input": None, **paths})
    command = [sys.executable, "-S", "-c", START, directory]
    return subprocess.run(command, cwd=ROOT, input=task, capture_output=True, text=True, timeout=60)


def result_of(ran: subprocess.CompletedProcess[str]) -> object:
    ready, result = map(json.loads, ran.stdout.splitlines())
    assert (ready["op"], result["op"]) == ("ready", "result")
    return result["value"]


def test_a_module_may_use_and_replace_the_standard_streams(tmp_path: Path) -> None:
    prelude = "import io, os, sys; os.system('cat; echo banner'); sys.stdout = io.TextIOWrapper(sys.stdout.buffer)"
    ran = run_task(tmp_path, prelude, "print('out', flush=True); print('err', file=sys.stderr); return 1")
    assert result_of(ran) == 1
    assert ran.stderr.split() == ["banner", "out", "err"]


def test_the_agent_waits_for_input_in_a_function_that_gevent_can_patch(tmp_path: Path) -> None:
    prelude = "import select; waits = []; select.select = lambda *lists: waits.append(lists)"
    assert result_of(run_task(tmp_path, prelude, "return bool(waits)")) is True


@pytest.mark.parametrize(
    ("prelude", "error"), [(f"{THREAD}; import missing", "ModuleNotFoundError"), (THREAD, "KeyboardInterrupt")]
)
def test_a_thread_does_not_keep_a_failed_process_alive(tmp_path: Path, prelude: str, error: str) -> None:
    handler = (
        "import signal; signal.signal(signal.SIGINT, signal.default_int_handler)"  # the parent may ignore SIGINT
    )
    ran = run_task(tmp_path, f"{handler}; {prelude}", "signal.raise_signal(signal.SIGINT)")
    assert ran.returncode == 1
    assert error in ran.stderr
