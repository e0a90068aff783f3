"""The steps of `zenmesh lent update`. Each step downloads and tests a version before it writes config.toml."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import TypedDict

from bootstrap.home.config_edit import editing
from bootstrap.home.home import Home
from bootstrap.system import agents
from frontends.cli.asking import warn
from frontends.cli.lending.lend_change import save_and_reload
from frontends.cli.lending.lend_program import find_command
from frontends.coding.cli.model_trial import try_agent
from lending.gateway.named_prices import named_price
from lending.gateway.price_table import PACKAGE, Rates, rates_in, version_in
from lending.protocol.effects.agent_io import Engine, Pool
from wire.errors import UsageError, ZenmeshError
from zenmesh.coding.presets import PRESETS
from zenmesh.coding.presets.preset import Preset

LATEST = "latest"


class Update(TypedDict):
    """The outcome of updating one agent type, or the model prices."""

    type: str | None
    """The agent type; null for the model prices."""
    package: str
    """The name of the package that provides the agent or the prices."""
    before: str
    """The version that was in use before the update."""
    version: str
    """The version that is now in use. If the update failed, `before` remains in use."""
    problem: str | None
    """Why the update failed; null if it succeeded."""
    notes: list[str]
    """Human-readable details, for example the command to roll back."""


class Updated(TypedDict):
    """The result of `lent update`."""

    updates: list[Update]
    """One entry for each agent type or price table that the command tried to update."""


def update_all(home: Home, type_: str | None, agent: str | None, prices: str | None) -> Updated:
    """Update the coding agents to version `agent`, and the model prices to version `prices`.

    Pass None to skip either update. Invalid arguments raise UsageError before anything is downloaded.
    """
    for option, version in (("--agent", agent), ("--prices", prices)):
        if version is not None and version != LATEST and not agents.VERSION.fullmatch(version):
            raise UsageError(f"{option} {version}: expected a version such as 1.2.3, or {LATEST}")
    pools = [pool for pool in home.config().agents if type_ in (None, pool.type)]
    if type_ is not None and not pools:
        raise UsageError(f"this swarm has no agents of type {type_}: see `zenmesh agents`")
    pools = [pool for pool in pools if pool.preset]
    if not pools and (prices is None or agent not in (None, LATEST)):
        raise UsageError("--agent applies only to agent types that are lent with --preset")
    if agent not in (None, LATEST) and len({pool.preset for pool in pools}) > 1:
        raise UsageError(
            f"--agent {agent}: specify which type to update, one of {', '.join(one.type for one in pools)}"
        )
    updates = [_update_prices(home, prices)] if prices else []
    return {"updates": updates + [_update_agent(home, pool, agent) for pool in pools if agent]}


@contextmanager
def _step(type_: str | None, package: str, before: str) -> Iterator[Update]:
    """Yield the result row for one update step.

    An error in the block is recorded in the row's `problem` field, so that the remaining steps can continue.
    """
    row = Update(type=type_, package=package, before=before, version=before, problem=None, notes=[])
    try:
        yield row
    except (ZenmeshError, OSError) as error:
        row["problem"] = str(error)


def _update_prices(home: Home, wanted: str) -> Update:
    config, own = home.config(), version_in("")
    with _step(None, PACKAGE, version_in(config.price_table) or own) as row:
        table = "" if wanted == own else str(agents.install_prices(None if wanted == LATEST else wanted, warn))
        version = version_in(table)
        if wanted == LATEST and agents.is_newer(row["before"], version):
            row["notes"].append(f"the latest version on your package index is {version}")
            return row
        models = [(pool, model) for pool in config.agents for model in pool.models]
        rates = rates_in(table, [(pool.model_url, model) for pool, model in models])
        with editing(home.config_file) as file:
            file.set_field("price_table", None if version == own else table)
            save_and_reload(home, file)
        row["version"] = version
        row["notes"] += dict.fromkeys(_price_note(*pair, one) for pair, one in zip(models, rates, strict=True))
    return row


def _price_note(pool: Pool, model: str, rates: Rates) -> str:
    is_named = any(named_price(price).model in (model, "*") for price in pool.prices)
    if rates is None:
        return f"{model} is not in the price table" + (
            ", so your --price applies" if is_named else ": specify its price with --price"
        )
    listed = "{} costs ${:g} for input, ${:g} for output, ${:g} for cache reads and ${:g} for cache writes".format(
        model, *rates
    )
    return listed + f", but your own price applies until you run `zenmesh lend {pool.type} --price ''`" * is_named


def _update_agent(home: Home, pool: Pool, wanted: str) -> Update:
    preset = PRESETS[pool.preset]
    old = agents.installation_of(preset, pool.command)
    with _step(pool.type, preset.package, old.version if old else "") as row:
        if pool.engine is Engine.RAY:
            raise UsageError("this agent runs on Ray: update it on the Ray workers")
        if old is None:
            remedy = (
                f"run `zenmesh lend {pool.type} --preset {pool.preset} --install` to switch to a copy managed by"
                " zenmesh"
            )
            raise UsageError(f"the agent's command was not installed from the preset's npm package: {remedy}")
        version = agents.latest_version(preset, warn) if wanted == LATEST else wanted
        if version == old.version or (wanted == LATEST and agents.is_newer(old.version, version)):
            row["notes"].append(
                "npm has no newer version" if wanted == LATEST else "that version is already installed"
            )
            return row
        with agents.provisional_install(new := replace(preset, version=version), warn):
            _switch(home, pool, new, old)
        row["version"] = version
        row["notes"].append("it passed a test turn with the scripted model")
        if old.version:
            row["notes"].append(f"to roll back, run: zenmesh lent update {pool.type} --agent {old.version}")
    return row


def _switch(home: Home, pool: Pool, preset: Preset, old: agents.Installation) -> None:
    """Test the agent version in `preset`, and switch the pool to it if the test passes. Raises ZenmeshError."""
    found = find_command(
        [*(agents.installed_command(replace(preset, command=preset.command[:1])) or ()), *old.arguments]
    )
    with editing(home.config_file) as file:
        if (table := file.pool(pool.type)).get("preset") != pool.preset:
            raise ZenmeshError("the agent's pool was modified during the update")
        readable = dict.fromkeys([*found.readable, *_without_agent(table.get("readable", ()), old)])
        file.set_pool(pool.type, table | {"command": found.command, "readable": list(readable)})
        warn(f"testing {preset.version} for {pool.type} with a scripted model")
        if problem := try_agent(home, file.checked(), pool.type):
            raise ZenmeshError(f"{preset.version} failed its test: {problem}")
        save_and_reload(home, file)


def _without_agent(readable: Sequence[str], old: agents.Installation) -> list[str]:
    """Return a sandbox's `readable` paths without those that belong to the `old` agent installation.

    Once the sandbox no longer refers to that installation, it can be deleted.
    """
    return [path for path in readable if not ("node_modules" in path and old.program.is_relative_to(path))]
