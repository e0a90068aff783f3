"""Validates the names, tasks and proposals in a scenario file before it runs.

Tasks and proposals are checked by the client's own code and the node's request parser, without a running node.

These checks apply only to the actions that a person wrote. In a generated or minimized scenario, an action may refer
to something that does not exist. Such an action is skipped.
"""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path

import lending.protocol.application  # noqa: F401  registers the operations of lending
from chaos.canaries import CANARIES
from chaos.scenarios import generator
from chaos.scenarios.actions import Amend, AnyAction, Cancel, Propose, Say, Step, Task, Turn
from chaos.scenarios.mistakes import at, unknown
from chaos.scenarios.named import NAMED, named
from chaos.scenarios.scenario import Scenario
from chaos.scenarios.submissions import NeedsNode, arguments_of, listed, request_of
from chaos.workloads.governance import proposal_of
from consensus.governance.actions import check_details
from consensus.governance.proposals import Subject
from mesh.api.routes import parse
from mesh.protocol.governance.swarm_names import swarm_fields
from wire.errors import UsageError, ZenmeshError

_ANY_ID = "0" * 32  # a placeholder for the ID of a swarm or task, which is unknown before the run

_Mistake = tuple[str, Sequence[str | int]]  # the message, and its path within the action


def written_actions(scenario: Scenario) -> list[AnyAction] | None:
    """Return the hand-written actions in a scenario file, or None if zenmesh generated the whole file.

    If the file is an edited copy of a built-in scenario, only the added and changed actions are returned.
    """
    if scenario.digest is not None or scenario.name == generator.NAME:
        return None
    generated: Counter[str] = Counter()
    if scenario.name in NAMED:
        with suppress(UsageError):
            original = named(scenario.name, seed=scenario.seed, swarms=scenario.swarms, faults_s=scenario.faults_s)
            generated.update(map(repr, original.actions))
    return [action for action in scenario.actions if repr(action) not in generated]


def validate(scenario: Scenario, folder: Path) -> None:
    """Validate a scenario. `folder` is the directory that contains the scenario's files.

    Raises UsageError for the first mistake. The error includes the path of the invalid field.
    """
    if scenario.canary is not None and scenario.canary not in CANARIES:
        raise UsageError(at(unknown("injected bug", scenario.canary, list(CANARIES)), "canary"))
    if (written := written_actions(scenario)) is None:
        return
    for place, host in enumerate(scenario.core or ()):
        if not scenario.has_host(host):
            raise UsageError(at(scenario.unknown_host(host), "core", place))
    identities = set(map(id, written))
    for place, action in enumerate(scenario.actions):
        if id(action) in identities:
            for message, path in _mistakes(action, scenario, folder):
                raise UsageError(at(message, "actions", place, *path))


def _mistakes(action: AnyAction, scenario: Scenario, folder: Path) -> Iterator[_Mistake]:
    if isinstance(action, Propose):
        yield from _in_proposal(action, scenario)
    elif isinstance(action, Turn) and action.project and action.project not in scenario.projects:
        yield unknown("project", action.project, scenario.projects), ["project"]
    elif isinstance(action, Task) and action.type:
        yield from _in_task(action, action.type, scenario, folder)
    elif isinstance(action, Say | Cancel):
        started = sorted({one.conversation for one in scenario.actions if isinstance(one, Turn)})
        if started and action.conversation not in started:
            yield unknown("conversation", action.conversation, started), ["conversation"]
    elif isinstance(action, Step | Amend):
        steps = sorted({one.name for one in scenario.actions if isinstance(one, Step)})
        field, names = ("after", action.after) if isinstance(action, Step) else ("name", (action.name,))
        yield from ((unknown("step", name, steps), [field]) for name in names if name not in steps)


def _in_task(action: Task, type_: str, scenario: Scenario, folder: Path) -> Iterator[_Mistake]:
    given = action.arguments or {}
    if action.targets and "to" in given:
        yield "`targets` and `to` have the same meaning: specify only one of them", ["to"]
    for host in listed(given.get("to")):
        if host not in scenario.hosts:
            yield unknown("host", host, scenario.hosts), ["to"]
    earlier = [
        str(one.arguments["name"])
        for one in scenario.actions
        if isinstance(one, Task) and one is not action and one.arguments and "name" in one.arguments
        if one.host == action.host and one.at_ms <= action.at_ms
    ]
    for name in listed(given.get("after")):
        if name not in earlier:
            yield unknown(f"earlier task of {action.host}", name, earlier), ["after"]
    arguments = arguments_of(action, folder, dict.fromkeys(earlier, _ANY_ID))
    if problem := _refusal(type_, arguments):
        culprits = (name for name in given if _refusal(type_, {name: arguments[name]}) == problem)
        yield problem, [next(culprits, "")]


def _refusal(type_: str, arguments: dict[str, object]) -> str:
    """Return the reason why the client or its node would refuse a task, or "" if they accept it."""
    try:
        parse("task/submit", json.dumps(request_of(type_, arguments, None)).encode())
    except NeedsNode:  # the node validates this task during the run
        return ""
    except ZenmeshError as error:
        return str(error)
    except (TypeError, ValueError, AttributeError) as error:
        return f"the value has the wrong type: {error}"
    return ""


def _in_proposal(action: Propose, scenario: Scenario) -> Iterator[_Mistake]:
    request = proposal_of(action, lambda host: _ANY_ID)
    try:
        parse("propose", json.dumps(asdict(request)).encode())
    except UsageError as error:
        yield str(error), re.findall(r"^\w+", str(error))
    subject, details = Subject(request.subject), dict(request.details)
    for field in () if subject is Subject.CUSTOM else swarm_fields(details):
        if isinstance(name := details.get(field), str) and not re.fullmatch("[0-9a-f]{32}", name):
            if name not in scenario.hosts:
                yield unknown("host", name, scenario.hosts), ["details", field]
            details[field] = _ANY_ID
    if isinstance(positions := details.get("positions"), list) and subject is not Subject.CUSTOM:
        details["positions"] = [[_ANY_ID, *listed(row)[1:]] for row in positions]
    if request.action == "admit" and action.other is not None:
        details.setdefault("certificate", _ANY_ID)  # the simulator supplies it
    try:
        check_details(subject, request.action, details)
    except UsageError as error:
        yield str(error), ["details"]
