"""Every command in the README and the guides works when it is run as written, in real processes.

Each document's commands run in order in a separate directory, and on a separate LAN if the document starts
nodes. A block that is not run has a comment with the reason.
"""

from __future__ import annotations

import re
from functools import cache
from pathlib import Path
from typing import Any

import pytest
from typer.main import get_command

from chaos.live.netns import Lan
from frontends.cli.main import build
from tests.support.documents import Command, Document, documents
from tests.support.typist import ELLIPSIS, Typist

# Pages whose commands other tests also run. If you add a command to one of them, check that this is still true.
COVERED = {
    "README.md": pytest.mark.covered_by(
        "tests/docs/test_commands_in_docs.py::test_commands_in_a_document_run_successfully",
        "tests/docs/test_commands_in_docs.py::test_the_readme_runs_only_the_first_scenario_of_the_chaos_guide",
    ),
    # docs/coding/best-of.md applies a checked result.
    "docs/coding/checks.md": pytest.mark.covered_by(
        "tests/docs/test_commands_in_docs.py::test_commands_in_a_document_run_successfully",
        "tests/processes/client/test_task_commands.py::test_two_turns_change_a_repository",
        "tests/processes/test_project_needs.py::test_a_lender_sees_the_request_and_allows_it_once",
    ),
    "docs/coding/files.md": pytest.mark.covered_by(
        "tests/processes/test_task_files.py::test_dry_run_unchanged_turn_conflict_markers_and_undo_work",
        "tests/processes/client/test_task_commands.py::test_two_turns_change_a_repository",
        "tests/processes/test_review_commands.py::test_a_change_is_sent_back_and_then_accepted",
    ),
    "docs/coding/plans.md": pytest.mark.covered_by(
        "tests/processes/test_task_branches.py"
        "::test_parallel_steps_merge_into_one_branch_and_an_agent_resolves_conflicts",
    ),
    # docs/coding/team.md joins with a --no-vote ticket.
    "docs/operating/members.md": pytest.mark.covered_by(
        "tests/docs/test_commands_in_docs.py::test_commands_in_a_document_run_successfully",
        "tests/processes/test_up.py::test_up_creates_joins_and_restarts",
        "tests/processes/test_up.py::test_up_with_a_ticket_offers_the_switch_to_a_swarm_that_is_alone",
    ),
    "docs/operating/recovery.md": pytest.mark.covered_by(
        "tests/processes/test_lost_homes.py::test_only_member_recovers_from_an_archive",
        "tests/unit/cli/test_cli_homes.py::test_home_round_trips_through_an_archive",
        "tests/unit/cli/test_cli_homes.py::test_create_founds_a_federation_of_one",
    ),
}
FOLLOWED = [
    pytest.param(
        document,
        id=document.name,
        marks=[pytest.mark.processes]
        + [pytest.mark.netns] * any(command.is_node for command in document.commands())
        + ([COVERED[document.name]] if document.name in COVERED else []),
    )
    for document in documents()
    if document.commands()
]


@pytest.mark.long
@pytest.mark.parametrize("document", FOLLOWED)
def test_commands_in_a_document_run_successfully(tmp_path: Path, document: Document) -> None:
    commands = document.commands()
    machines = list(dict.fromkeys(command.machine for command in commands))
    if not any(command.is_node for command in commands):
        follow(Typist(tmp_path, machines), commands)
        return
    with Lan(len(machines)) as lan:
        follow(Typist(tmp_path, machines, lan), commands)


def follow(typist: Typist, commands: list[Command]) -> None:
    with typist:
        for command in commands:
            typist.follow(command)


@pytest.mark.parametrize("document", documents(), ids=lambda document: document.name)
def test_every_code_block_is_run_or_has_a_skip_reason(document: Document) -> None:
    assert [block.line for block in document.blocks() if not block.has_decision] == []
    assert [block.line for block in document.blocks() if block.reason and not list(block.commands())] == []
    assert document.strays() == []


@pytest.mark.parametrize("document", documents(), ids=lambda document: document.name)
def test_no_example_lends_an_agent_that_reaches_the_readers_files(document: Document) -> None:
    commands = [command.text for block in document.blocks() for command in block.commands()]
    assert [text for text in commands if re.search(r"zenmesh lend .*--open\b", text)] == []


def test_the_documents_have_commands() -> None:
    assert {"README.md", "docs/operating/recovery.md", *COVERED} <= {parameter.id for parameter in FOLLOWED}


def test_the_readme_runs_only_the_first_scenario_of_the_chaos_guide() -> None:
    """The guide's test therefore checks the README's command and output too."""
    commands = {document.name: document.commands() for document in documents()}
    (short,) = commands["README.md"]
    (full,) = (one for one in commands["docs/internals/chaos.md"] if one.text.startswith(f"{short.text} --trace "))
    assert short.output == (full.output[0], ELLIPSIS, full.output[-1])
    assert "docs/internals/chaos.md" not in COVERED


@pytest.mark.parametrize("document", documents(), ids=lambda document: document.name)
def test_the_commands_that_are_only_mentioned_exist(document: Document) -> None:
    assert [text for text in document.mentions() if not spoken(text.split()[1:])] == []


@cache
def all_commands() -> Any:
    """Build the commands once, because that takes longer than the tests."""
    return get_command(build())


def spoken(words: list[str]) -> bool:
    """Whether the command and options of a command line exist. `a|b` means either."""
    node = all_commands()
    if words[:1] == ["help"]:
        words = [word for word in words[1:] if word not in ("--all", "COMMAND")]
    while words and hasattr(node, "commands"):
        if words[0].startswith("-"):
            break
        word, *words = words
        names = word.split("|")
        if not set(names) <= set(node.commands):
            return False
        node = node.commands[names[0]]
    known = {name for parameter in node.params for name in (*parameter.opts, *parameter.secondary_opts)}
    given = set(re.findall(r"(?<!\S)--[a-z][a-z-]*", " ".join(words)))
    return given <= known | {"--help"}
