"""The tests of each file here share two real nodes."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

import zenmesh
from tests.support import workshop
from tests.support.processes import Home


@pytest.fixture(scope="module")
def alpha(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Home]:
    with workshop.borrower(tmp_path_factory.mktemp("client")) as home:
        yield home


@pytest.fixture
def node(alpha: Home) -> zenmesh.Client:
    return zenmesh.connect(alpha.directory)


@pytest.fixture
def repo(tmp_path: Path) -> Path:
    return workshop.repository(tmp_path / "my project")
