"""A small repository to lend, and a decoy beside it that no test may change."""

import pytest

from tests.support.trees import LINES, LentDirectory, exactly, repository, write


@pytest.fixture
def loan(tmp_path):
    texts = {"app.py": LINES, "old.py": LINES.upper(), "lib/util.py": "util\n", ".gitignore": ".env\n*.pyc\n.venv/\n"}
    return LentDirectory(repository(tmp_path / "my repo", texts | {".env": "TOKEN=made-up\n"}), tmp_path / "task")


@pytest.fixture
def decoy(tmp_path):
    path = write(tmp_path / "decoy", {"secret": "the decoy's secret", "util.py": "util\n"})
    before = path.stat().st_mode, exactly(path)
    yield path
    assert (path.stat().st_mode, exactly(path)) == before
