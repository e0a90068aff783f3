"""All links resolve, and every page, module and test that the manual or the code names exists."""

from __future__ import annotations

import re
from functools import cache
from pathlib import Path

from frontends.cli.main import COMMANDS
from tests.support.commands import command
from tests.support.documents import ROOT

MANUAL = sorted(page for top in ("docs", "spec") for page in (ROOT / top).rglob("*.md"))
FOLDERS = (
    "benchmarks",
    "bootstrap",
    "frontends",
    "chaos",
    "consensus",
    "crdt",
    "examples",
    "mesh",
    "lending",
    "packaging",
    "wire",
    "zenmesh",
)


def files(*suffixes: str) -> list[Path]:
    found = [*ROOT.iterdir(), *(path for folder in FOLDERS for path in (ROOT / folder).rglob("*"))]
    return [path for path in found if path.suffix in suffixes and "node_modules" not in path.parts]


@cache
def anchors(page: Path) -> set[str]:
    """The anchors of a page's headings, as GitHub makes them."""
    headings = re.findall(r"^#+ (.+)$", page.read_text(), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def links(page: Path) -> list[tuple[Path, str]]:
    """The file and the anchor of each link that stays inside the repository."""
    found = re.findall(r"\]\((?!https?:)([^)#\s]*)#?([^)\s]*)\)", page.read_text())
    return [((page.parent / name).resolve() if name else page, anchor) for name, anchor in found]


def test_every_link_has_a_target() -> None:
    broken = [
        f"{page}: {target}#{anchor}"
        for page in MANUAL + files(".md")
        for target, anchor in links(page)
        if not target.exists() or (anchor and anchor not in anchors(target))
    ]
    assert broken == []


def test_every_page_that_the_code_names_exists() -> None:
    named = {
        page
        for path in files(".py", ".js", ".html", ".sh", ".toml", ".service", ".md")
        for page in re.findall(r"(?<![\w/])(?:docs|spec)/[\w/-]+\.md", path.read_text())
    }
    assert named
    assert [page for page in named if not (ROOT / page).exists()] == []


def test_the_index_lists_every_page() -> None:
    index = ROOT / "docs/README.md"
    listed = {target for page in (index, ROOT / "spec/README.md") for target, _ in links(page)}
    assert set(MANUAL) - listed - {index} == set()


def test_every_module_that_the_internals_name_exists() -> None:
    pages = [ROOT / "CONTRIBUTING.md", *(ROOT / "docs/internals").glob("*.md")]
    pattern = rf"(?<![\w/])(?:{'|'.join(FOLDERS)}|tests)/[\w/-]*(?:\.(?:py|txt|lock|md))?"
    named = {path for page in pages for path in re.findall(pattern, page.read_text())}
    assert named
    assert [path for path in named if not (ROOT / path).exists()] == []


def test_every_test_that_the_internals_name_exists() -> None:
    named = set(re.findall(r"`(test_\w+)`", (ROOT / "docs/internals/security-tests.md").read_text()))
    tests = "".join(path.read_text() for path in (ROOT / "tests").rglob("test_*.py"))
    assert named
    assert named - set(re.findall(r"def (test_\w+)", tests)) == set()


def test_every_command_in_the_glossary_exists() -> None:
    rows = [line.split(" | ") for line in (ROOT / "docs/internals/terms.md").read_text().splitlines()]
    named = {row[2].strip("`") for row in rows if len(row) == 5 and row[2].startswith("`")}
    assert len(named) > 20
    for line in named:
        (path,) = [path for path in COMMANDS if f"{line} ".startswith(f"{path} ")]
        told = command("help", *path.split()).out
        assert all(word in told for word in line.split() if word.startswith("--")), line
