"""Test your own agents on real nodes under faults, from pytest or any other test runner.

from zenmesh.testing import run_scenario

def test_billing():
    run = run_scenario("billing.json")
    assert [task["state"] for task in run["results"]] == ["DONE"]
"""

from __future__ import annotations

import json
import os
import subprocess
from typing import Any

from zenmesh.common import launch
from zenmesh.common.text import clean
from zenmesh.errors import Unavailable, UsageError

__all__ = ["ScenarioFailed", "run_scenario"]


class ScenarioFailed(AssertionError):
    """Raised by `run_scenario` when a check fails, or when the run is inconclusive.

    `run` contains the full result, whose `verdict` is "failed" or "inconclusive".
    """

    def __init__(self, message: str, run: dict[str, Any]) -> None:
        super().__init__(message)
        self.run = run


def run_scenario(
    file: str | os.PathLike[str], *, strict: bool = True, trace: str | os.PathLike[str] | None = None
) -> dict[str, Any]:
    """Run a scenario file on real local nodes, and return the result of `zenmesh chaos live FILE --no-root --json`.

    A run is inconclusive if an action was skipped or did not achieve its purpose. Pass `strict=False` to accept such
    a run. `trace` is the path of an HTML file to write the timeline to.

    Raises `ScenarioFailed` if the run fails or is inconclusive, `UsageError` if the file is not a valid scenario, and
    `Unavailable` if the scenario could not be run.
    """
    __tracebackhide__ = True  # pytest then shows the caller's line
    page = () if trace is None else ("--trace", os.fspath(trace))
    arguments = (
        "chaos",
        "live",
        "--no-root",
        "--json",
        "--strict" if strict else "--no-strict",
        *page,
        "--",
        os.fspath(file),
    )
    done = subprocess.run(launch.command("frontends.cli", *arguments), stdin=subprocess.DEVNULL, capture_output=True)
    try:
        run: dict[str, Any] = json.loads(done.stdout)
    except ValueError:
        raise Unavailable(f"the run exited without a result: {done.stderr.decode(errors='replace')}") from None
    if error := run.get("error"):
        raise (UsageError if error["kind"] == "usage" else Unavailable)(error["message"])
    if run["verdict"] != "passed":
        problems = [f"{one['checker']}: {one['what']} ({one['swarm'] or 'all'})" for one in run["violations"]]
        problems = problems or [f"inconclusive: {reason}" for reason in run["untested"]]
        faults = [f"at {fault['at_ms']} ms: {fault['what']}" for fault in run["faults"]]
        kept = [f"homes and logs: {run['directory']}"] if run["directory"] else []
        raise ScenarioFailed("\n".join(map(clean, [*problems, *faults, *kept])), run)
    return run
