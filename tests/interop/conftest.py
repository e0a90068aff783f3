"""Fixtures that several files of interop tests share."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.support.earlier import Earlier, build
from tests.support.releases import COMMITS, PREVIOUS


@pytest.fixture(scope="session")
def release(tmp_path_factory: pytest.TempPathFactory, worker_id: str) -> Callable[[str], Earlier]:
    """Return a function that installs a commit. The workers of one run share each install and its byte code."""
    own = tmp_path_factory.getbasetemp()
    shared = own if worker_id == "master" else own.parent
    return lambda commit: build(shared / "releases" / commit, commit)


@pytest.fixture(scope="session")
def previous(release: Callable[[str], Earlier]) -> Earlier:
    """The previous release, with which this one must work."""
    return release(COMMITS[PREVIOUS])
