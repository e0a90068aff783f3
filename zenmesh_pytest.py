"""The pytest plugin that provides the `federation` and `async_federation` fixtures.

pytest loads this module in every test suite of an environment in which zenmesh is installed. It is therefore outside
the `zenmesh` package, which it imports only when a test uses one of the fixtures.
"""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Generator, Iterator
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from zenmesh.testing import AsyncFederation, Federation

_DEFAULT_SWARMS = ("s1", "s2", "s3")
_running: dict[pytest.Item, tuple[Federation, bool]] = {}  # each test's federation, and whether to verify it


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers", "federation(*swarms, config=None, verify=True): configure the nodes of the federation fixture"
    )


@pytest.fixture
def federation(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Federation]:
    """A running `zenmesh.testing.Federation`: real nodes, their clients, and faults.

    Name the swarms with `@pytest.mark.federation("shop", "billing")`. The default names are s1, s2 and s3.
    """
    from zenmesh.testing import Federation

    if sys.platform != "linux":
        pytest.skip("the federation fixture requires Linux")
    marker = request.node.get_closest_marker("federation") or pytest.mark.federation.mark
    if unknown := sorted(set(marker.kwargs) - {"config", "verify"}):
        pytest.fail(f"the federation marker has no option {unknown[0]!r}: use config or verify", pytrace=False)
    swarms, config = marker.args or _DEFAULT_SWARMS, marker.kwargs.get("config")
    running = Federation(*swarms, config=config, parent_directory=tmp_path_factory.getbasetemp()).start()
    try:
        _running[request.node] = running, marker.kwargs.get("verify", True)
        yield running
    finally:
        del _running[request.node]
        running.close()


@pytest.fixture
def async_federation(federation: Federation) -> AsyncFederation:
    """The `federation` fixture for async tests: its nodes are `AsyncClient`s, and its methods must be awaited."""
    from zenmesh.testing import AsyncFederation

    return AsyncFederation(federation)


@pytest.hookimpl(trylast=True)
def pytest_runtest_call(item: pytest.Item) -> None:
    """Check the invariants after the test's body has passed.

    In the fixture's teardown, a violation would be reported as a separate error, and the test would count as passed.
    """
    __tracebackhide__ = True
    running, verify = _running.get(item, (None, False))
    if running is not None and verify:
        running.verify()


@pytest.hookimpl(hookwrapper=True, tryfirst=True)  # older versions of pytest fail to load `wrapper=True`
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> Generator[None, Any, None]:
    """Keep the logs and the timeline of a failed test, and add their paths to its report."""
    outcome = yield
    if item in _running and (report := outcome.get_result()).failed:
        error = None if call.excinfo is None else call.excinfo.value
        file = getattr(item, "path", None) or item.reportinfo()[0]  # `path` requires pytest 7
        test = f"{os.path.relpath(file, item.config.invocation_params.dir)}::{item.nodeid.partition('::')[2]}"
        paths = _running[item][0]._keep(item.name, error, shlex.join(["pytest", test]))
        if add_section := getattr(report.longrepr, "addsection", None):  # shown despite --show-capture=no
            add_section("zenmesh", paths)
        else:
            report.sections.append(("zenmesh", paths))
