"""Runs CLI commands in the test's process, against a home whose node is simulated in `small_world`.

    with street(tmp_path, "alpha", "beta") as (alpha, beta):     # a federation of two; real nodes, no network
        assert alpha("memory", "put", "plan", "1").code == 0

A command runs without a terminal, and its plain output is captured. `conforms` checks `--json` output against the
published schema.
"""

from __future__ import annotations

import contextlib
import functools
import io
import json
from collections.abc import Iterator
from importlib.resources import files
from pathlib import Path
from typing import Any

import jsonschema

from bootstrap.home.home import Home
from bootstrap.home.socket_path import prepare_socket
from bootstrap.identity.founding import found_home
from frontends.cli.main import GROUPS, main
from mesh.api.metrics import Metrics
from mesh.protocol.commands import GetStatus, Operation, Outcome, Success
from tests.support.fakecontrol import serving_in_thread
from tests.support.processes import Ran
from tests.support.small_swarms import SimFederation
from wire.time import SECOND

SCHEMAS = files("bootstrap") / "schemas"


def command(*arguments: str) -> Ran:
    out, err = io.StringIO(), io.StringIO()
    with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err):
        code = main(arguments)
    return Ran(code, out.getvalue(), err.getvalue())


class Machine:
    """Runs commands against one home: `machine("status")` runs `zenmesh status --home HOME`."""

    def __init__(self, home: Home) -> None:
        self.home = home

    def __call__(self, *arguments: str) -> Ran:
        return command(*arguments, "--home", str(self.home.path))

    def json(self, *arguments: str) -> Any:
        """Return the `--json` output, after checking it against its schema."""
        ran = self(*arguments, "--json")
        assert ran.code == 0, ran
        value = ran.json
        conforms(value, schema_name(arguments))
        return value


class SimControl:
    """Serves the control API from a simulated host. Each request advances the simulated time by half a second."""

    def __init__(self, sim: SimFederation, name: str) -> None:
        self._sim = sim
        self._name = name

    async def execute(self, operation: Operation) -> Outcome:
        self._sim.world.run(SECOND // 2)
        outcome = self._sim.world.ask(self._sim[self._name], operation)
        if isinstance(operation, GetStatus) and isinstance(outcome, Success):
            return Success(result={**outcome.result, "pid": 1, "mdns_problems": []})
        return outcome

    def metrics(self) -> Metrics:
        return Metrics(counters={}, gauges={}, info={})


def machine(directory: Path, name: str) -> Machine:
    """Create a home that has no running node."""
    return Machine(found_home(directory / name, name, "demo", "lan", []))


@contextlib.contextmanager
def serving_sim(sim: SimFederation, directory: Path, *names: str) -> Iterator[list[Machine]]:
    """Yield a `Machine` for each named host of `sim`, and serve its control socket. Send one request at a time."""
    machines = [machine(directory, name) for name in names]
    with contextlib.ExitStack() as stack:
        for name, one in zip(names, machines, strict=True):
            stack.enter_context(serving_in_thread(SimControl(sim, name), prepare_socket(one.home.path)))
        yield machines


@contextlib.contextmanager
def street(directory: Path, *names: str) -> Iterator[list[Machine]]:
    """Form a simulated federation, and yield a `Machine` for each member. The first name is the creator."""
    sim = SimFederation(*names)
    sim.form()
    with serving_sim(sim, directory, *names) as machines:
        yield machines


@functools.cache
def schema(name: str) -> dict[str, Any]:
    """Load a published schema."""
    found: dict[str, Any] = json.loads((SCHEMAS / f"{name}.json").read_text())
    return found


def schema_name(arguments: tuple[str, ...]) -> str:
    """Return the name of the schema for the command in `arguments`."""
    grouped = arguments[0] in GROUPS
    return "-".join(arguments[: 1 + grouped])


def conforms(value: object, name: str) -> None:
    """Validate a value against a published schema. Unlisted fields also fail."""
    jsonschema.Draft202012Validator(schema(name)).validate(value)
    unlisted = list(_unlisted(value, schema(name), name))
    assert not unlisted, f"fields that the schema does not list: {unlisted}"


def _unlisted(value: object, rule: Any, where: str) -> Iterator[str]:
    if "anyOf" in rule and isinstance(value, list | dict):
        fitting = [one for one in rule["anyOf"] if jsonschema.Draft202012Validator(one).is_valid(value)]
        yield from min((list(_unlisted(value, one, where)) for one in fitting), key=len)
    if isinstance(value, list):
        for item in value:
            yield from _unlisted(item, rule.get("items", {}), f"{where}[]")
    if isinstance(value, dict) and "properties" in rule:
        for key, inner in value.items():
            if key in rule["properties"]:
                yield from _unlisted(inner, rule["properties"][key], f"{where}.{key}")
            else:
                yield f"{where}.{key}"
    elif isinstance(value, dict) and isinstance(rule.get("additionalProperties"), dict):
        for inner in value.values():
            yield from _unlisted(inner, rule["additionalProperties"], f"{where}.*")
