"""The script that plays the demo's agent without a sandbox runs only the demo's own files."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace

import pytest

from frontends.demo import shop
from frontends.demo.stand_in import is_demo_project, stand_in
from tests.support.outcomes import raises
from zenmesh.agent import Failed


@pytest.fixture
def project(tmp_path: Path) -> Path:
    (project := tmp_path / "shop").mkdir()
    for name, text in shop.FILES.items():
        (project / name).write_text(text)
    assert is_demo_project(project)
    return project


@pytest.mark.parametrize("name", ["cart.py", "test_cart.py", "other.py", "cart/__init__.py"])
def test_stand_in_refuses_other_code(project: Path, name: str) -> None:
    (project / name).parent.mkdir(exist_ok=True)
    with (project / name).open("a") as file:
        file.write("print('mine')\n")
    with raises(Failed, "only work on", "`zenmesh demo`"):
        stand_in.work(SimpleNamespace(dir=project, input="make the failing test pass"))


def test_stand_in_refuses_a_link_to_an_outside_file(project: Path, tmp_path: Path) -> None:
    (project / "cart.py").symlink_to((project / "cart.py").rename(tmp_path / "cart.py"))
    assert not is_demo_project(project)
