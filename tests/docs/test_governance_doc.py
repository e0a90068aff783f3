"""The guide to deciding speaks of what there is: actions with their details, the configuration, what a hook gets."""

from __future__ import annotations

import json
import re
import tomllib

import pytest

from bootstrap.home.config import FIELDS, check_config
from consensus.governance.actions import ACTIONS
from consensus.governance.standing import MAX_OPEN, MAX_OPEN_OF_ONE, MAX_OUTCOMES
from consensus.membership import VOTING, MemberState
from mesh.protocol.core.reachability import QuorumState
from mesh.protocol.failover.detector import Health
from mesh.runtime.hook import HookConfig
from tests.support.documents import ROOT
from tests.support.governed import put_to_vote, town_of

GUIDE = (ROOT / "docs/operating/governance.md").read_text()


def rows(head: str) -> list[list[str]]:
    """The table whose first column is called `head`."""
    table = GUIDE.partition(f"\n| {head} |")[2].partition("\n\n")[0]
    return [[cell.strip() for cell in line.strip("|").split(" | ")] for line in table.splitlines()[2:]]


def test_every_action_is_there_with_its_subject() -> None:
    told = {row[1].strip("`"): row[0].strip("| ") for row in rows("subject")}
    assert told == {name: action.subject.value for name, action in ACTIONS.items()}


def test_the_configuration_that_is_shown_is_one() -> None:
    (shown,) = re.findall(r"```toml\n(.*?)```", GUIDE, re.DOTALL)
    assert check_config({"swarm": "alpha", "project": "demo", **tomllib.loads(shown)}).govern
    named = [name for name in FIELDS if name == "govern" or name.startswith("voting.")]
    assert [row[0].strip("| `") for row in rows("field")] == named


def test_what_a_hook_gets_is_what_is_shown() -> None:
    question, answer = (json.loads(text) for text in re.findall(r"```json\n(.*?)```", GUIDE, re.DOTALL))
    town = town_of(1, default=None)
    put_to_vote(town, "alpha")
    town.world.run(1_000_000)
    (asked,) = town["alpha"].asked
    assert list(question) == list(asked)
    assert set(answer) == {"choice", "reason"}


def test_states_and_health_are_those_of_the_code() -> None:
    told = {row[0].strip("| "): row[1] for row in rows("state")}
    assert told == {state.name: "yes" if state in VOTING else "no" for state in MemberState}
    words = [word.value for word in Health if word.name not in MemberState.__members__ or word is Health.ACTIVE]
    assert [row[0].strip("| ") for row in rows("health")] == words
    assert all(f"{state.value} " in GUIDE.replace("\n", " ") for state in QuorumState)


def test_limits_are_those_of_the_code() -> None:
    text = " ".join(GUIDE.split())
    hook = HookConfig(program=[], directory=ROOT)
    for limit in (
        f"{MAX_OPEN_OF_ONE} open proposals of one swarm, {MAX_OPEN} in all",
        f"the last {MAX_OUTCOMES} decisions",
        f"more than {hook.output_bytes // 1024} KiB",
    ):
        assert limit in text
    assert hook.at_once == 4


@pytest.mark.parametrize("link", re.findall(r"\]\(#([\w-]+)\)", GUIDE))
def test_a_section_that_is_linked_is_there(link: str) -> None:
    titles = [title.lower().replace(" ", "-") for title in re.findall(r"^##+ (.+)$", GUIDE, re.MULTILINE)]
    assert link in titles
