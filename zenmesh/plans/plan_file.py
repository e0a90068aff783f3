"""Parse a plan: a TOML file of steps and their dependencies. All errors are reported together, with line numbers."""

from __future__ import annotations

import difflib
import os
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from graphlib import CycleError, TopologicalSorter
from pathlib import Path
from typing import Any

from zenmesh.client.submission import as_list
from zenmesh.client.task import printable
from zenmesh.common.command_text import find_stray_character
from zenmesh.common.settings import Setting, offered_by
from zenmesh.common.toml_files import parse_toml, read_toml_text
from zenmesh.errors import UsageError

MAX_BYTES = 900 * 1024  # all steps are sent in one request
MAX_FAULTS = 20  # maximum number of errors reported

_NAME = re.compile(r"\w[\w.-]{0,47}")
_NAME_RULE = "up to 48 letters, digits, dots, dashes and underscores"
_KEY = r"""(?:"[^"]*"|'[^']*'|[\w-]+)"""
_PATH = rf"{_KEY}(?:\s*\.\s*{_KEY})*"
_LINE = re.compile(rf"\s*(?:\[\[?\s*(?P<table>{_PATH})\s*\]|(?P<key>{_PATH})\s*=)")

Rule = tuple[str, Callable[[Any], bool]]


def _texts(value: object) -> bool:
    return all(
        isinstance(one, str) and one and "\0" not in one for one in (value if isinstance(value, list) else [value])
    )


_TEXT: Rule = "a non-empty string", lambda value: isinstance(value, str) and bool(value.strip())
_DIRECTORY: Rule = "a quoted directory path", lambda value: isinstance(value, str) and _texts(value)
_COMMAND: Rule = "a quoted command", lambda value: isinstance(value, str)
_LIST: Rule = 'a list of strings, such as ["a", "b"]', _texts
_TYPES: Rule = "a string or a list of strings", lambda value: bool(value) and _texts(value)
_FLAG: Rule = "true or false", lambda value: isinstance(value, bool)


def _rule(setting: Setting) -> Rule:
    """Return the validation rule for a setting's value in a step."""
    if setting.bounds is None:
        by_value = {"DIR": _DIRECTORY, "COMMAND": _COMMAND}.get(setting.flag.partition(" ")[2], _TEXT)
        return _LIST if setting.type is list else _FLAG if setting.type is bool else by_value
    least, most = setting.bounds
    if setting.type is int:
        return f"a number from {least} to {most}", lambda value: type(value) is int and least <= value <= most
    return "an amount in dollars, such as 2.5", lambda value: type(value) in (int, float) and least <= value <= most


STEP_FIELDS: Mapping[str, Rule] = {
    "text": _TEXT,
    "type": _TYPES,
    "project": _TEXT,
    **{setting.spelling("plan"): _rule(setting) for setting in offered_by("plan")},
}
_PLAN_FIELDS: Mapping[str, Rule] = {
    "name": (_NAME_RULE, lambda value: isinstance(value, str) and bool(_NAME.fullmatch(value))),
    "branch": _TEXT,
    "max_usd": STEP_FIELDS["max_usd"],
    "steps": ("tables such as [steps.first]", lambda value: isinstance(value, dict)),
}
_OF_REPOSITORY = ("history", "exclude", "include")


@dataclass(frozen=True)
class Step:
    """One step of a plan file. The keys of `fields` are those in `STEP_FIELDS`."""

    name: str
    fields: Mapping[str, Any]
    needs: tuple[str, ...] = ()
    repo: Path | None = None  # with symlinks resolved


class PlanFile:
    """A validated plan file. `steps` is in dependency order. Raises UsageError.

    Relative paths are resolved from the directory of `path`. If `text` is given, the file itself is not read. `text`
    may also be an already parsed table, in which case errors have no line numbers.
    """

    def __init__(self, path: Path, text: str | Mapping[str, Any] | None = None) -> None:
        self.path = path
        text = read_toml_text(path, MAX_BYTES) if text is None else text
        table = parse_toml(text, path) if isinstance(text, str) else text
        self._lines = _lines_of(text) if isinstance(text, str) else None
        self._faults: list[tuple[int, str]] = []
        top = self._checked(table, _PLAN_FIELDS, ())
        self.name: str = top.get("name") or re.sub(r"[^\w.-]+", "-", path.stem).strip(".-")[:48] or "plan"
        self.branch: str = top.get("branch", self.name)
        self.max_usd: float | None = top.get("max_usd")
        if not top.get("steps") and not self._faults:
            self.fault((), "the plan has no steps: start each step with a header such as [steps.first]")
        steps = {name: self._step(name, value) for name, value in top.get("steps", {}).items()}
        self.steps = self._in_order(steps)
        self._check_repositories()
        if self._lines is not None and self.max_usd is None:
            self._check_budget(list(steps.values()))
        self.raise_faults()

    def fault(self, place: tuple[str, ...], message: str) -> None:
        """Record an error at the line where the key `place` is defined.

        If the key is not in the file, the line of the nearest enclosing table is used.
        """
        lines = self._lines or {}
        line = next((lines[place[:end]] for end in range(len(place), 0, -1) if place[:end] in lines), 1)
        self._faults.append((line, f"step {place[1]}: {message}" if len(place) > 1 else message))

    def raise_faults(self) -> None:
        """Raise UsageError with all errors that `fault` has recorded, if there are any."""
        faults, self._faults = sorted(self._faults), []
        if faults:
            located = (
                why if self._lines is None else f"{self.path}:{line}: {why}" for line, why in faults[:MAX_FAULTS]
            )
            rows = list(map(printable, located))
            more = [f"and {len(faults) - MAX_FAULTS} more"] if len(faults) > MAX_FAULTS else []
            raise UsageError("\n".join(rows + more))

    def _checked(self, table: Mapping[str, Any], rules: Mapping[str, Rule], place: tuple[str, ...]) -> dict[str, Any]:
        good = {}
        for key, value in table.items():
            if key not in rules and key in _PLAN_FIELDS:
                self.fault((*place, key), f"{key} is a plan-level field: move it above the first step")
            elif key not in rules and key in STEP_FIELDS:
                self.fault((key,), f"{key} is a step field: move it into each step that it applies to")
            elif key not in rules:
                self.fault((*place, key), f"unknown field {key!r}{suggestion(key, rules, 'valid fields are')}")
            elif not rules[key][1](value):
                self.fault((*place, key), f"{key} must be {rules[key][0]}")
            elif rules[key] is _COMMAND and (problem := find_stray_character(value)):
                self.fault((*place, key), f"{key} {problem}")
            else:
                good[key] = [value] if rules[key] is _LIST and isinstance(value, str) else value
        return good

    def _step(self, name: str, table: object) -> Step:
        place = "steps", name
        if not isinstance(table, dict):
            self.fault(place, f"expected a table: start the step with the header [steps.{name}]")
            return Step(name, {})
        if not _NAME.fullmatch(name):
            self.fault(place, f"the name must consist of {_NAME_RULE}")
        fields = self._checked(table, STEP_FIELDS, place)
        if "text" not in table:
            self.fault(place, "text is required")
        if not table.keys() & {"type", "project"} and table.get("swarm", []) == []:
            self.fault(place, "type, project or swarm is required: run `zenmesh agents` to see what is available")
        for key in ("type", "swarm", "repo") if "project" in table else ():
            if key in table:
                self.fault((*place, key), f"{key} cannot be used with project")
        if (types := len(as_list(fields.get("type")))) > fields.get("best_of", 1):
            self.fault(
                (*place, "type"), f"{types} agent types require at least {types} attempts: add best_of = {types}"
            )
        repo = _real(self.path.parent, fields["repo"]) if "repo" in fields else None
        if repo is not None and not os.path.isdir(repo):
            self.fault((*place, "repo"), f"directory not found: {repo}")
        for key in (*_OF_REPOSITORY, "setup", "check", "best_of") if "repo" not in table else ():
            if fields.get(key):
                self.fault((*place, key), f'{key} requires a repository: add repo = "DIR"')
        return Step(name, fields, tuple(dict.fromkeys(fields.get("needs", ()))), repo)

    def _in_order(self, steps: Mapping[str, Step]) -> list[Step]:
        for step in steps.values():
            for need in step.needs:
                if need not in steps:
                    self.fault(("steps", step.name, "needs"), f"unknown step {need!r}{suggestion(need, steps)}")
        graph = {name: [need for need in step.needs if need in steps] for name, step in steps.items()}
        sorter, position, order = TopologicalSorter(graph), {name: at for at, name in enumerate(steps)}, list[str]()
        try:
            sorter.prepare()
        except CycleError as error:
            cycle = error.args[1][::-1]
            self.fault(("steps", cycle[0], "needs"), f"dependency cycle: {' needs '.join(cycle)}")
            return list(steps.values())
        while sorter.is_active():
            order += (ready := sorted(sorter.get_ready(), key=position.__getitem__))
            sorter.done(*ready)
        return [steps[name] for name in order]

    def _check_budget(self, written: list[Step]) -> None:
        """Reject a `max_usd` setting at the very end of the plan file, unless every step has its own limit.

        The user probably meant to limit the whole plan. However, TOML assigns a trailing key to the last step, which
        would leave the other steps without a limit.
        """
        if not (written and list(written[-1].fields)[-1:] == ["max_usd"]):
            return
        if any("max_usd" not in step.fields for step in written):
            remedy = (
                "move it above the first step to limit the whole plan, or above this step's `text` field to limit"
                " only this step"
            )
            self.fault(
                ("steps", written[-1].name, "max_usd"), f"max_usd at the end of the file is ambiguous: {remedy}"
            )

    def _check_repositories(self) -> None:
        """Check that all steps that use the same repository have the same file selection settings.

        The settings must match because these steps build on each other's changes.
        """
        first: dict[Path, Step] = {}
        for step in self.steps:
            other = step if step.repo is None else first.setdefault(step.repo, step)
            for key in _OF_REPOSITORY:
                if (step.fields.get(key) or None) != (other.fields.get(key) or None):
                    message = f"{key} must be the same as in step {other.name}, which uses the same repository"
                    self.fault(("steps", step.name, key), message)


def _real(start: Path, name: str) -> Path:
    """Resolve `name` relative to `start`. Unlike `Path`, this tolerates an unknown `~user` and symlink loops."""
    return Path(os.path.realpath(start / os.path.expanduser(name)))


def suggestion(word: str, known: Iterable[str], listing: str = "") -> str:
    """Return a hint for an unknown `word`, to append to an error message.

    The hint suggests the closest match in `known`. If nothing is close, it lists all known words after the text
    `listing`.
    """
    names = list(known)
    if meant := difflib.get_close_matches(word.lower(), names, 1):
        return f": did you mean {meant[0]}?"
    return f"; {listing} {', '.join(names)}" if listing and names else ""


def _lines_of(text: str) -> dict[tuple[str, ...], int]:
    """Return the line number of each table and key, which `tomllib` does not report."""
    lines: dict[tuple[str, ...], int] = {}
    table: tuple[str, ...] = ()
    quotes = ""  # the quotes that close the open multi-line string
    for number, line in enumerate(text.split("\n"), 1):
        if not quotes and (found := _LINE.match(line)):
            keys = tuple(key.strip("\"'") for key in re.findall(_KEY, found["table"] or found["key"]))
            table = keys if found["table"] else table
            place = keys if found["table"] else table + keys
            for end in range(1, len(place) + 1):
                lines.setdefault(place[:end], number)
        for mark in re.findall("\"\"\"|'''", line):
            quotes = "" if quotes == mark else quotes or mark
    return lines
