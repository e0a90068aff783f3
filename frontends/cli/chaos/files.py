"""Reads and writes the scenario files of the `chaos` commands. Existing files are never overwritten."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING

from wire.errors import UsageError
from wire.text import NOT_UTF8, saved_text

if TYPE_CHECKING:
    from chaos.scenarios.scenario import Scenario


def read(file: Path, check: Callable[[Scenario, Path], object] | None = None) -> Scenario:
    """Read and validate a scenario file. Raises UsageError.

    `check` is an additional validation, which receives the scenario and the directory that contains the file.
    """
    from chaos.scenarios.mistakes import located
    from chaos.scenarios.scenario import load
    from chaos.validation import validate

    try:
        text = saved_text(file.read_bytes())
        scenario = load(text.encode())
        try:
            for one in filter(None, (check, validate)):
                one(scenario, file.absolute().parent)
        except UsageError as error:
            raise UsageError(f"invalid scenario: {located(str(error), text)}") from None
        return scenario
    except OSError as error:
        raise UsageError(f"{file}: {error.strerror}") from None
    except UnicodeError:
        raise UsageError(f"{file} {NOT_UTF8}") from None
    except UsageError as error:
        raise UsageError(f"{file}: {error}") from None


def check_destination(flag: str, file: Path | None) -> None:
    """Raise UsageError if the directory of an output file does not exist, before a long run is wasted."""
    if file is not None and not file.parent.is_dir():
        raise UsageError(f"{flag} {file}: directory {file.parent} does not exist")


def write_new(wanted: Path, scenario: Scenario) -> Path:
    """Write a scenario to `wanted`, or to a numbered variant if that file exists. Return the path used."""
    from chaos.scenarios.scenario import dump

    for path in _names(wanted):
        try:
            with path.open("xb") as file:
                file.write(dump(scenario))
        except FileExistsError:
            continue
        return path
    raise AssertionError("unreachable: the loop over candidate file names never ends")


def command(name: str, file: Path) -> str:
    """Return the command line `zenmesh chaos NAME FILE`, quoted for a shell."""
    return f"zenmesh chaos {name} {shlex.quote(str(file))}"


def _names(wanted: Path) -> Iterator[Path]:
    yield wanted
    yield from (wanted.with_name(f"{wanted.stem}-{number}{wanted.suffix}") for number in count(2))
