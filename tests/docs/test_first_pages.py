"""The pages that a newcomer reads first agree on what zenmesh is."""

from __future__ import annotations

import re
import tomllib

from tests.support.commands import command
from tests.support.documents import ROOT, documents


def test_the_readme_the_help_and_the_package_open_with_one_sentence() -> None:
    sentence = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["description"]
    for text in ((ROOT / "README.md").read_text(), command("--help").out):
        assert " ".join(text.split("\n\n")[1].split()).startswith(sentence)


def test_every_package_says_which_of_its_names_are_stable() -> None:
    inits = [*ROOT.glob("*/__init__.py"), *ROOT.glob("zenmesh/*/__init__.py")]
    shipped = [path for path in inits if path.parent.name not in ("tests", "benchmarks")]
    assert shipped
    assert [path for path in shipped if "docs/reference/stability.md" not in path.read_text()] == []


def test_no_topic_has_two_pages() -> None:
    sections = ("start", "guides", "operating", "reference", "coding")
    names = [page.name for section in sections for page in (ROOT / "docs" / section).rglob("*.md")]
    assert sorted(names) == sorted(set(names))


def test_nested_lists_have_the_four_spaces_that_the_site_needs() -> None:
    assert [page.name for page in documents() if re.search(r"\n {1,3}- ", page.text)] == []
