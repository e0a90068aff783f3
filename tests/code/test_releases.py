"""Each feature and each version of the rules names the first release that had it. git's history says which."""

import re
import subprocess

import pytest

from consensus.governance.state import RULES, RULES_SINCE
from mesh.protocol.features import Feature, first_release_with, release_of
from tests.code.sources import ROOT
from tests.support.releases import COMMITS
from zenmesh.common.version import VERSION, release_number


def assigned(commit: str, path: str) -> dict[str, str]:
    """Return the constants of a module or a package at a commit. One that did not exist has none."""
    text = subprocess.run(
        ["git", "grep", "-h", "--no-color", "", commit, "--", path], cwd=ROOT, capture_output=True, text=True
    ).stdout
    return dict(re.findall(r'^ *([A-Z_]+) = (?:\(\n *)?"?([\w-]+)"?(?:[ ,]|$)', text, re.MULTILINE))


@pytest.mark.history
@pytest.mark.parametrize("release", COMMITS)
def test_release_table_matches_the_released_code(release: str) -> None:
    so_far = list(COMMITS)[: list(COMMITS).index(release) + 1]
    features = set(assigned(COMMITS[release], "mesh/protocol/features.py").values())
    assert features == {one.value for one in Feature if one.since in so_far}
    assert release in release_of("zenmesh/0.1", features)
    constants = assigned(COMMITS[release], "consensus/governance")
    rules = int(constants.get(constants["RULES"], constants["RULES"]))
    assert rules == max(number for number, since in RULES_SINCE.items() if since in so_far)


def test_nothing_needs_a_later_release_than_the_next_one() -> None:
    major, minor = release_number(VERSION)
    assert list(RULES_SINCE) == list(range(1, RULES + 1))
    for needed in (first_release_with(Feature), RULES_SINCE[RULES]):
        assert [*map(int, needed.split("."))] <= [major, minor + 1]


@pytest.mark.parametrize(
    ("software", "features", "shown"),
    [
        ("zenmesh/0.12.3", ["permits"], "0.12.3"),
        ("zenmesh/0.1", ["relays", "permits", "unheard-of"], "0.4"),
        ("zenmesh/0.1", [], "0.1 or 0.2"),
        ("another-peer/1", ["permits"], "another-peer/1"),
    ],
)
def test_a_hello_gives_the_version_of_its_node(software: str, features: list[str], shown: str) -> None:
    assert release_of(software, features) == shown
