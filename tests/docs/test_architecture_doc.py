"""The map of the architecture guide has every folder, and each module that it names is there."""

from __future__ import annotations

import re

import pytest

from tests.support.documents import ROOT

GUIDE = (ROOT / "docs/internals/architecture.md").read_text()


def section(title: str) -> str:
    return GUIDE.partition(f"\n## {title}\n")[2].partition("\n## ")[0]


def test_every_package_is_on_the_map() -> None:
    tops = ("wire", "crdt", "consensus", "mesh", "chaos", "bootstrap", "zenmesh")
    packages = {path.parent.relative_to(ROOT).as_posix() for top in tops for path in ROOT.glob(f"{top}/__init__.py")}
    packages |= {path.parent.relative_to(ROOT).as_posix() for path in ROOT.glob("mesh/*/__init__.py")}
    on_map = {folder.rstrip("/") for folder in re.findall(r"^\| (.*?) \|", section("Directories"), re.MULTILINE)}
    named = {folder for cell in on_map for folder in re.findall(r"`([\w/]+?)/?`", cell)}
    assert packages - named == {"mesh"}
    assert [folder for folder in named if not (ROOT / folder).is_dir()] == []


def test_every_kind_of_test_is_on_the_map() -> None:
    row = re.search(r"^\| `tests/` \| (.*) \|$", GUIDE, re.MULTILINE)
    assert row
    kinds = {path.name for path in (ROOT / "tests").iterdir() if path.is_dir() and not path.name.startswith("_")}
    assert kinds - {"support"} == set(re.findall(r"`(\w+)`", row[1]))


@pytest.mark.parametrize("path", sorted(set(re.findall(r"(?<![\w/(])([\w/]+\.(?:py|toml))\b", GUIDE))))
def test_a_file_that_is_named_is_there(path: str) -> None:
    assert (ROOT / path).exists()


def test_the_examples_for_contributors_are_lines_of_the_product() -> None:
    examples = re.findall(r"^# (\S+\.py)\n((?:[^`\n].*\n)+)", (ROOT / "CONTRIBUTING.md").read_text(), re.MULTILINE)
    assert len(examples) == 9
    for path, lines in examples:
        assert [line for line in lines.splitlines() if line.strip() not in (ROOT / path).read_text()] == []
