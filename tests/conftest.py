"""Settings for all tests: Hypothesis profiles, surroundings, skipped tests, and what a run reports.

A run is deterministic unless `ZENMESH_SOAK=1` asks for the full counts: then hypothesis draws many fresh examples
and the tests marked `soak` run too. `make check` draws few examples: `pytest --hypothesis-profile quick`.
"""

from __future__ import annotations

import os
import subprocess
import time
from collections.abc import Iterator
from subprocess import DEVNULL
from types import SimpleNamespace
from typing import Any

import pytest
import trio
import trio.testing
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

from tests.support import forking, images, stages, surroundings, tiers
from tests.support.needs import NEEDS, SOAK, require
from zenmesh.common import own_files

surroundings.settle()

pytest_plugins = ["tests.support.less_garbage_collection"]

_REPORT = os.environ.pop(stages.REPORT, os.devnull)  # a pytest that a test starts adds nothing to it
_TOO_LATE = "tests that other tests cover, for lack of time. To run: pytest -m covered_by tests"

# Set everything explicitly, because the defaults of Hypothesis differ when $CI is set.
_UNTIMED = {"deadline": None, "suppress_health_check": [HealthCheck.too_slow]}  # the machine may be loaded
settings.register_profile("sampled", max_examples=20, derandomize=True, database=None, print_blob=False, **_UNTIMED)
settings.register_profile("quick", settings.get_profile("sampled"), max_examples=10)
settings.register_profile("soak", max_examples=2_000, derandomize=False, print_blob=True, **_UNTIMED)
settings.load_profile("soak" if SOAK else "sampled")
if not SOAK:  # Hypothesis draws constants from all loaded modules, so examples would vary with the other tests
    providers._get_local_constants = lambda: providers._local_constants


@pytest.fixture(scope="session", autouse=True)
def _own_settings(tmp_path_factory: pytest.TempPathFactory) -> None:
    surroundings.keep_settings_in(tmp_path_factory.mktemp("user"))


@pytest.fixture(scope="module", autouse=True)
def _offline(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Only the tests in tests/interop download anything."""
    with pytest.MonkeyPatch.context() as patch:
        if request.path.parent.name != "interop":
            surroundings.go_offline(patch, tmp_path_factory.mktemp("user"))
        yield


@pytest.fixture(scope="module", autouse=True)
def _forked_helpers(request: pytest.FixtureRequest) -> Iterator[None]:
    """Fork the nodes of a `LocalFederation`, except in the tests of how it starts and stops them."""
    with pytest.MonkeyPatch.context() as patch:
        if request.path.parent.name in ("workers", "client", "web"):
            patch.setattr("zenmesh.client.helper.subprocess", SimpleNamespace(Popen=forking.helper, DEVNULL=DEVNULL))
        yield


@pytest.fixture
def forks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Fork the commands and nodes that this test starts through `subprocess`."""
    monkeypatch.setattr(subprocess, "Popen", forking.forked)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--no-skips", action="store_true", help="fail tests that lack something on this machine")
    parser.addoption("--covered-until", type=float, metavar="UNIX_TIME", help="start no `covered_by` test after this")


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Put the files that take longest first, so that short files fill the gaps at the end."""
    tiers.mark_long(items)
    slow = {item.path for item in items if item.get_closest_marker("processes")}
    items.sort(key=lambda item: (not item.get_closest_marker("first"), item.path not in slow))
    for item in items:
        if "autojump_clock" in getattr(item, "fixturenames", ()):
            item.add_marker(pytest.mark.trio(run=_in_virtual_time), append=False)


def pytest_sessionstart() -> None:
    """Skip disk syncs and the watch on zenmesh's own files."""
    os.fsync = lambda descriptor: None  # in this process only: real nodes still sync
    own_files.watch = lambda: None  # after an in-process `run`, its import hook would slow down all later tests


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    """Skip tests with unmet requirements. Tests with `monkeypatch` get no cached world, which lacks their patch."""
    deadline = item.config.getoption("--covered-until")
    if deadline and item.get_closest_marker("covered_by") and time.time() > deadline:
        pytest.skip(_TOO_LATE)
    for marker in item.iter_markers():
        if marker.name in NEEDS:
            require(marker.name)
    images.Memory.wanted = "monkeypatch" not in getattr(item, "fixturenames", ())


def _in_virtual_time(test: Any, clock: trio.abc.Clock | None = None, **options: Any) -> None:
    """Run a test with a virtual clock. pytest-trio passes none if the test asks for it through `usefixtures`."""
    trio.run(test, clock=clock or trio.testing.MockClock(autojump_threshold=0), **options)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> Iterator[Any]:
    """Add to a failure's report the command that repeats the test. With `--no-skips`, turn skips into failures."""
    report = yield
    if report.skipped and isinstance(skip := call.excinfo.value.__context__, BaseExceptionGroup):
        while isinstance(skip, BaseExceptionGroup):  # pytest-trio drops the reason
            skip = skip.exceptions[0]
        report.longrepr = (*report.longrepr[:2], str(skip))
    if report.skipped and item.config.getoption("--no-skips") and not report.longrepr[-1].endswith(_TOO_LATE):
        report.outcome, report.longrepr = "failed", report.longrepr[-1]
    if report.failed:
        report.sections.append(("once more", f"{'ZENMESH_SOAK=1 ' * SOAK}.venv/bin/pytest '{item.nodeid}'"))
    return report


def pytest_terminal_summary(terminalreporter: Any) -> None:
    """Add this run to the summary that the Makefile's targets print last."""
    stages.record(_REPORT, _rows(terminalreporter.stats))


def _rows(stats: dict[str, list[Any]]) -> Iterator[stages.Row]:
    for outcome in ("passed", "failed", "error", "skipped", ""):  # the last covers setup and teardown
        yield "tests", outcome, len(reports := stats.get(outcome, []))
        for report in reports:
            yield "file", report.fspath, getattr(report, "duration", 0)
            if report.failed:
                cause = getattr(getattr(report.longrepr, "reprcrash", None), "message", "").partition("\n")[0]
                yield "failure", f"{report.nodeid} - {cause[:200]}", 1
            elif report.skipped:
                yield "not run", report.longrepr[-1].removeprefix("Skipped: "), 1
