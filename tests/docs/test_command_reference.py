"""The reference of commands says what their help says."""

from __future__ import annotations

from frontends.cli.main import COMMANDS
from tests.support.command_reference import PAGE, generated


def test_the_reference_of_commands_is_current() -> None:
    is_current = PAGE.read_text() == generated()
    assert is_current, "run: .venv/bin/python -m tests.support.command_reference"


def test_the_reference_has_every_command_once() -> None:
    headings = [line.removeprefix("### zenmesh ") for line in generated().splitlines() if line.startswith("### ")]
    assert sorted(headings) == sorted(COMMANDS)
