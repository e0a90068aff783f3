"""Runs one stage of the checks, and sums up all stages of a run. It needs only the standard library.

    python -m tests.support.stages NAME COMMAND...

Stages run beside each other, so each line of output begins with its stage's name. Stages and pytest add rows to the
file in $ZENMESH_REPORT. The outermost stage makes that file, and prints it last: times, failures, what was not run.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator

REPORT = "ZENMESH_REPORT"
_SLOWEST = int(os.environ.get("SLOWEST") or 10)  # the Makefile passes the same number to pytest

Row = tuple[str, str, float]  # a section, a name in it, and seconds or a count; equal names are added up


def record(report: str, rows: Iterable[Row]) -> None:
    with open(report, "ab", buffering=0) as file:
        file.write("".join(f"{json.dumps(row)}\n" for row in rows).encode())


def summary(rows: Iterable[Row]) -> Iterator[str]:
    sections: defaultdict[str, Counter[str]] = defaultdict(Counter)
    for section, name, amount in rows:
        sections[section][name] += amount
    for title, unit, entries in (
        ("Slowest files", " s ", sections["file"].most_common(_SLOWEST)),
        ("Stages", " s ", sections["stage"].items()),
        ("Not run", " x ", sections["not run"].most_common()),
    ):
        if entries:
            yield f"\n{title}:"
            yield from (f"{amount:6.0f}{unit} {name}" for name, amount in entries)
    yield ""
    yield from (f"FAILED {name}" for name in sections["failure"])
    if tests := sections["tests"]:
        yield f"{tests['passed']} passed, {tests['failed'] + tests['error']} failed, {tests['skipped']} skipped"


def run_stage(name: str, command: list[str], report: str) -> int:
    began = time.monotonic()
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as process:
        for line in filter(bytes.strip, process.stdout):
            os.write(1, f"{name:9}| ".encode() + line)
    record(report, [("stage", name, time.monotonic() - began)])
    if process.returncode:
        record(report, [("failure", f"the stage {name}", 1)])
    return process.returncode


def run_all(name: str, command: list[str]) -> int:
    began = time.monotonic()
    with tempfile.NamedTemporaryFile("r", prefix="zenmesh-report-") as report:
        code = subprocess.call(command, env=os.environ | {REPORT: report.name})
        record(report.name, [("stage", name, time.monotonic() - began)])
        sys.stdout.writelines(f"{line}\n" for line in summary(map(json.loads, report)))
    return code


if __name__ == "__main__":
    signal.signal(signal.SIGINT, lambda number, frame: None)  # the command gets Ctrl-C too, and ends in order
    name, *command = sys.argv[1:]
    sys.exit(run_stage(name, command, os.environ[REPORT]) if REPORT in os.environ else run_all(name, command))
