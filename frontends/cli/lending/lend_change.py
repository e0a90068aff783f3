"""The steps of `zenmesh lend`: modify a pool, validate and test it, save it, and reload the running node."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from fnmatch import fnmatchcase
from functools import partial
from pathlib import Path
from typing import Any, NotRequired, TypedDict
from urllib.parse import urlsplit

from bootstrap.daemon.hosting_check import check_hosting, new_outsiders
from bootstrap.daemon.pool_trial import try_pool
from bootstrap.daemon.pools import BUILT_IN, pools_of, sandbox_of
from bootstrap.daemon.pools_file import config_with_all_pools
from bootstrap.daemon.releases.deployment import Deployment
from bootstrap.daemon.releases.startup import declared_hosting
from bootstrap.daemon.releases.store import ReleaseStore
from bootstrap.daemon.worker_code import function_of
from bootstrap.home.config import Config
from bootstrap.home.config_edit import ConfigFile, editing
from bootstrap.home.format import holder_of
from bootstrap.home.home import Home
from bootstrap.home.kept_borrowers import is_upgraded, narrow_kept, with_kept
from bootstrap.system.agents import newest_of
from frontends.cli.asking import Result, ask, warn
from frontends.cli.lending.borrowers import Members, access_warnings, edited, losing
from frontends.cli.lending.lend_function import function_command, names_function, shell_python
from frontends.cli.lending.lend_indexes import allowed_indexes, index_hints, token_entry
from frontends.cli.lending.lend_program import find_command, find_preset
from frontends.cli.lending.lend_quota import cache_warnings, default_quota_notice, price_warnings, with_quota
from frontends.cli.lending.lend_tools import environment_warnings, read_warnings, try_tools
from frontends.cli.lending.reloading import reload_pools
from frontends.coding.cli.lend_project import knows_warnings, name_warnings, project_fields, project_warnings
from lending.gateway.addresses import is_loopback
from lending.gateway.apis import APIS
from lending.gateway.control import has_open_gateway, key_problem, open_gateway_warning
from lending.gateway.mirrors.names import mirror_problem
from lending.gateway.private.tokens import token_problem
from lending.protocol.effects.agent_io import Engine, Lack, Pool
from lending.protocol.messages.fixed_texts import pool_names
from lending.sandbox.images.pulling import INSTALL, missing_programs
from lending.sandbox.launch import GATEWAY_PORT
from lending.sandbox.sandbox import Sandbox
from lending.sandbox.tool_search import find_tools
from wire.errors import ConfigError, NotRunning, UsageError, ZenmeshError
from zenmesh.codes import Code
from zenmesh.coding.images.registry import has_login
from zenmesh.coding.presets import PRESETS
from zenmesh.common.checker import CHECKER
from zenmesh.common.coded_rows import warning_fields, warnings_in
from zenmesh.common.version import node_too_old

LIMITS = {"memory_mib": 4096, "disk_mib": 10240, "max_processes": 512}  # defaults for new closed pools
_PROGRAM = ("preset", "command", "mode", "readable", "efforts")
_OF_HOSTED = ("subtask_depth", "memory_prefix", "topic_prefix", "requests_per_day")
_KEY = ("key_file", "key_env")
_MODEL = ("model_api", "model_url", "models", "model_headers", "context_window", "prices")
_OPTIONS = {  # config field to option, where their names differ
    "type": "TYPE",
    "command": "COMMAND",
    "lend_to": "--to",
    "models": "--model",
    "efforts": "--effort",
    "model_headers": "--model-header",
    "prices": "--price",
    "allow_hosts": "--allow-host",
    "indexes": "--index",
    "index_tokens": "--index-token",
    "tools": "--tool",
    "images": "--allow-image",
    "readable": "--read",
    "environment": "--env",
    "uses_model": "--no-model",
    "closed": "--open",
    "tags": "--tag",
    "max_duration_s": "--max-duration",
}
_ARGUMENTS = {"command": "worker", "lend_to": "to", "readable": "read", "environment": "env"}  # of `Client.lend`


class Lent(TypedDict):
    """The result of `zenmesh lend`."""

    type: str
    """The agent type that was configured."""
    pool: dict[str, Any] | None
    """The pool's table as saved in config.toml, with header and variable values masked; null after --stop."""
    running: bool
    """Whether a running node has applied the change. If false, it takes effect when the node starts."""
    warnings: list[str]
    """Human-readable warnings about the change."""
    warning_codes: list[str]
    """The code of each warning, in the same order."""
    trial: str | None
    """The outcome of --try; null if no trial was run."""
    lost: list[str]
    """The swarms that can no longer borrow this agent type."""
    code_changed: NotRequired[list[str]]
    """The agent types whose workers restart because their code was edited. Omitted if there are none."""
    hosted: NotRequired[bool]
    """True if the pool's table or its function makes the agent hosted. Omitted otherwise."""


def change_pool(
    home: Home,
    type_: str,
    given: Mapping[str, Any],
    *,
    with_trial: bool = False,
    add: Sequence[str] = (),
    remove: Sequence[str] = (),
    more: Lack | None = None,
    python: tuple[str, Sequence[str]] | None = None,
    trusted: bool = False,
    force: bool = False,
) -> tuple[Pool, Lent]:
    """Add a pool, or update an existing pool's borrowers and the fields in `given`.

    On error, config.toml is left unchanged.

    `python` is the interpreter and module search path for a `module:function` command, and defaults to those of the
    user's shell. `trusted` means that all borrowers are the user's own programs, so a new pool defaults to an open
    sandbox. `force` overrides the checks of a hosted agent's unfinished tasks.
    """
    _check_not_declared(home, type_)
    if names_function(command := given.get("command", ())):
        if given.get("mode", "lines") != "lines":
            raise UsageError(f"{command[0]} is a Python function, which requires --mode lines")
        given = {**given, "mode": "lines", "command": function_command(command[0], *(python or shell_python()))}
    if type_ == CHECKER and any(given.get("lend_to", add)):
        raise UsageError(f"{CHECKER} runs your own checks and cannot be lent: omit --to")
    members = Members(home)
    with editing(home.config_file) as file:
        old = _configured(home, file, type_)
        if add or remove:
            if old and old.has_default_borrowers and not is_upgraded(home.path):
                raise UsageError(f"the past borrowers of {type_} are not known yet: restart the node, or use --to")
            listed = members.listed(old) if old else file.pool(type_).get("lend_to", ())
            given = {**given, "lend_to": edited(listed, add, remove, members)}
        new: dict[str, Any] = {"type": type_}
        if not trusted or given.get("closed"):
            new |= {"closed": True, **(LIMITS if given.get("closed", True) else {})}
        if type_ == CHECKER:
            new |= {"command": list(BUILT_IN.command), "runs_code": True, "max_duration_s": BUILT_IN.max_duration_s}
            new |= {"lend_to": []}
        if "preset" in given or given.get("mode") == "acp":
            # Use two agents, because a chat with an unanswered question occupies one. An idle agent costs no process.
            new["count"] = 2
        before = file.pool(type_)
        for name, added in {"allow_hosts": more.hosts, "tools": more.tools}.items() if more else ():
            if added:
                given = {**given, name: list(dict.fromkeys([*given.get(name, before.get(name, ())), *added]))}
        if any(given.get("environment", ())) and python is None:  # a program states its whole environment each time
            given = {**given, "environment": _with_variables(before.get("environment", ()), given["environment"])}
        table = with_quota(_merged(before or new, given), before, given)
        new_hosts = set(table.get("allow_hosts", ())).difference(before.get("allow_hosts", ()))
        if "indexes" not in given and (own := allowed_indexes(new_hosts, table.get("indexes", ()))):
            table["indexes"] = [*table.get("indexes", ()), *own]
        if "tools" in given and "tools" in table:
            table["tools"] = find_tools(filter(None, given["tools"]))
        if "index_tokens" in given and "index_tokens" in table:
            table["index_tokens"] = [token_entry(one, table.get("indexes", ())) for one in given["index_tokens"]]
        table |= project_fields(table, given)
        _, pool = _checked(file, table, for_python=python is not None)
        _check_models(pool, given.get("models", ()))
        if "command" in given or "preset" in given or "" in given.get("readable", ()):
            if "command" in given or not pool.preset:
                found = find_command(pool.command, scripts=None if pool.runs_code else home.agents)
            else:
                found = find_preset(newest_of(PRESETS[pool.preset], pool.command))
            table["command"] = found.command
            if found.readable:
                table["readable"] = list(dict.fromkeys([*found.readable, *pool.readable]))
        config, pool = _checked(file, table, for_python=python is not None)
        if pool.has_default_borrowers and not (before or is_upgraded(home.path)):
            table["lend_to"] = members.listed(pool)  # 0.11 would serve everyone, and the upgrade would add others
            config, pool = _checked(file, table, for_python=python is not None)
        pool = with_kept(home.path, pool)
        if pool.key_file and (problem := key_problem(pool)):
            raise UsageError(problem)
        if problem := token_problem(pool.index_tokens) or mirror_problem(pool.indexes):
            raise UsageError(problem)
        if any(given.get("images", ())) and (problem := missing_programs()):
            raise UsageError(f"--allow-image: {problem} ({INSTALL})")
        for path in filter(None, given.get("readable", ())):
            if not os.path.exists(path):
                raise UsageError(f"--read {path}: no such file or directory")
        sandbox = sandbox_of(home, config)
        pools_of(home, config, sandbox)  # raises if the node could not start with this configuration
        warnings = [] if trusted else list(_sandbox_warnings(pool, sandbox))
        warnings += _warnings(pool, sandbox, shares_environment=trusted)
        warnings += name_warnings(pool, config.agents)
        warnings += environment_warnings(pool, before.get("tools", ()))
        # A broken agent must not prevent removing a borrower.
        deploys = given.keys() != {"lend_to"}
        outputs: list[str] = []
        if pool.engine is Engine.LOCAL and (deploys or new_outsiders(old, pool, members.fleet)):
            warnings += try_pool(home, config, pool, outputs.append)
        check = partial(check_hosting, old, fleet=members.fleet)
        if not function_of(pool.command)[0]:
            check(pool := pool.with_hosting(declared_hosting("".join(outputs))))
        elif not deploys:  # otherwise, the deployment checks the new code
            check(_as_released(home, pool))
        warnings += read_warnings(table.get("readable", ()) if "readable" in given else ())
        warnings += _key_warnings(home, config.agents) if {"key_file", "readable"} & given.keys() else ()
        warnings += default_quota_notice(pool, before, given) if python else ()
        warnings += cache_warnings(given.get("prices", ()))
        if "tools" in given and pool.engine is Engine.LOCAL:
            warnings += try_tools(home, config, pool)
        trial = _trial(home, config, pool) if with_trial else None
        reloaded = _save_and_deploy(home, file, [type_] if deploys else [], check, force=force)
    running, reloaded = reloaded is not None, reloaded or {}
    warnings += reloaded.get("schema_warnings", ())
    # A local federation has its own warning, and cannot be restarted.
    if (unset := reloaded.get("unset_variables")) and not trusted:
        warnings.append(
            f"agents will not receive {', '.join(unset)}, which the node's environment lacks: use"
            f" --env {unset[0]}=VALUE, or restart the node with {'it' if len(unset) == 1 else 'them'} set"
        )
    pool = _as_released(home, pool)
    if not running:
        narrow_kept(home.path, {type_: pool})
    warnings += _hosting_warnings(pool, given)
    if pool.confined and "command" in given and not trusted:
        warnings[:0] = _release_warnings(home, pool)
    lost = losing(old, pool, members)
    warnings += [
        *access_warnings(type_, lost, pool, members),
        *(_unknown_borrower_warnings(home, pool) if running else ()),
    ]
    if pool.model_headers:  # a proxy header may contain a second key
        table["model_headers"] = [f"{header.partition(':')[0]}: ***" for header in pool.model_headers]
    if pool.variables:
        table["environment"] = [*pool.environment, *(f"{name}=***" for name, _ in pool.variables)]
    lent = _result(type_, table, running, warnings, lost)
    lent["trial"] = trial
    if edited_types := reloaded.get("code_changed"):
        lent["code_changed"] = edited_types
    if pool.hosted:
        lent["hosted"] = True
    return pool, lent


def _as_released(home: Home, pool: Pool) -> Pool:
    """Return `pool` with the settings that the current release of its function declares."""
    if not (function_of(pool.command)[0] and (release := ReleaseStore(home).current().get(pool.type))):
        return pool
    declared = release.applied_to(pool)
    return replace(pool, concurrency=declared.concurrency, hosted=declared.hosted)


def _hosting_warnings(pool: Pool, given: Mapping[str, Any]) -> Iterator[str]:
    if pool.hosted and given.get("hosted") is False:
        yield f"{pool.type} is still hosted, because its code declares hosted=True"
    if not pool.hosted and (unused := [name for name in _OF_HOSTED if given.get(name)]):
        yield f"only a hosted agent uses {' and '.join(unused)}: add --hosted (in Python: hosted=True)"


def remove_pool(home: Home, type_: str) -> Lent:
    """Remove the pool. Its running tasks are allowed to finish."""
    _check_not_declared(home, type_)
    with editing(home.config_file) as file:
        if not file.pool(type_):
            raise UsageError(f"this swarm has no agents of type {type_}: see `zenmesh agents`")
        lost = losing(_configured(home, file, type_), None, members := Members(home))
        file.set_pool(type_, {})
        if not (running := save_and_reload(home, file)):
            narrow_kept(home.path, {type_: None})
    return _result(type_, None, running, list(access_warnings(type_, lost, None, members)), lost)


def _result(type_: str, table: dict[str, Any] | None, running: bool, warnings: list[str], lost: list[str]) -> Lent:
    told = warning_fields(warnings)
    texts, codes = told["warnings"], told["warning_codes"]
    return Lent(type=type_, pool=table, running=running, warnings=texts, warning_codes=codes, trial=None, lost=lost)


def _check_not_declared(home: Home, type_: str) -> None:
    with suppress(ConfigError):  # the change may fix config.toml
        if any(pool.type == type_ and pool.declared for pool in config_with_all_pools(home).agents):
            raise UsageError(f"{type_} is declared in the pools file: edit that file, and run `zenmesh reload`")


def _configured(home: Home, file: ConfigFile, type_: str) -> Pool | None:
    with suppress(ConfigError):  # the change may fix the file
        pools = (pool for pool in file.checked().agents if pool.type == type_)
        return next((_as_released(home, with_kept(home.path, pool)) for pool in pools), None)
    return None


def _with_variables(old: Sequence[str], given: Sequence[str]) -> list[str]:
    """Apply `--env` options. Bare names replace the earlier bare names, and only an empty entry removes values."""
    has_names = any("=" not in entry for entry in given)
    kept = [] if "" in given else [entry for entry in old if "=" in entry or not has_names]
    return list({entry.partition("=")[0]: entry for entry in (*kept, *given) if entry}.values())


def _merged(old: Mapping[str, Any], given: Mapping[str, Any]) -> dict[str, Any]:
    """Return the pool's config.toml table, updated with the fields in `given`.

    If the model server changes, the old key, headers and prices are dropped. Keeping them could leak credentials to
    the new server, or make the quota wrong.
    """
    if not {"command", "preset"} & {*old, *given}:
        raise UsageError(f"specify what to lend: --preset {'|'.join(PRESETS)}, or a command after --")
    if given.get("uses_model") or (given.keys() & {"model_api", "model_url", "preset"} and "uses_model" not in given):
        given = {**given, "uses_model": ""}  # removes the field, which 0.11 would reject after a rollback
    changed = {name for name in given if given[name] != old.get(name, "")}
    dropped = {name for name in given if given[name] in ("", [""])}
    if "preset" in changed or ("command" in given and "preset" in old and "preset" not in given):
        dropped |= {*_PROGRAM, *_MODEL, *_KEY} - given.keys()
    if changed & {"model_api", "model_url", *_KEY}:
        dropped |= {*_KEY} - given.keys()
    if changed & {"model_api", "model_url"}:
        dropped |= {"model_headers", "prices"} - given.keys()
    if "works_on" in changed:
        dropped |= {"base", *(() if given["works_on"] else ("follow", "review_days", "notify"))} - given.keys()
    if changed & {"works_on", "knows"} and not any({**old, **given}.get(name) for name in ("works_on", "knows")):
        dropped |= {"project", "follow"} - given.keys()
    if changed & {"knows", "follow"} and not {**old, **given}.get("works_on"):
        dropped |= {"base"} - given.keys()
    table = {name: value for name, value in {**old, **given}.items() if name not in dropped}
    if "readable" in given:
        kept = () if "preset" in changed or "" in given["readable"] else old.get("readable", ())
        table["readable"] = list(dict.fromkeys(filter(None, [*kept, *given["readable"]])))
    # Images accumulate, so that allowing one for a borrower does not remove those of others.
    if any(given.get("images", ())):
        kept = () if "" in given["images"] else old.get("images", ())
        table["images"] = list(dict.fromkeys(filter(None, [*kept, *given["images"]])))
    # Omitting these fields would allow more swarms.
    table |= {name: [] for name in ("lend_to", "move_to") if given.get(name) == [""]}
    if given.get("closed") is False and table.get("runs_code"):
        raise UsageError("--open cannot be used for an agent that executes code sent by borrowers")
    return table


def _checked(file: ConfigFile, table: Mapping[str, Any], *, for_python: bool) -> tuple[Config, Pool]:
    """Store the pool's table in the config file, and validate the file.

    Error messages refer to the command-line option, or to the argument of `Client.lend`, instead of the config field.
    """
    file.set_pool(table["type"], table)
    try:
        config = file.checked()
    except ConfigError as error:
        place, _, name = error.field.rpartition(".")
        if place != f"agents[{table['type']}]" or error.error_code == Code.UNKNOWN_SETTING:
            raise
        given = _ARGUMENTS.get(name, name) if for_python else _OPTIONS.get(name, "--" + name.replace("_", "-"))
        raise UsageError(f"{given}: {error.rule}") from None
    return config, next(pool for pool in config.agents if pool.type == table["type"])


def _check_models(pool: Pool, names: Iterable[str]) -> None:
    """Raise UsageError if a model name is an alias that the vendor's API would not accept.

    Some coding agents define their own aliases for the vendor's models, but the API requires the real model ID. Pools
    that use another model server are not checked, because the same names may be valid there.
    """
    if pool.preset and APIS[pool.model_api].is_vendor(pool.model_url):
        for name in names:
            if any(fnmatchcase(name, alias) for alias in PRESETS[pool.preset].aliases):
                raise UsageError(
                    f"--model {name}: this is an alias that only {pool.preset} understands; use the vendor's model ID"
                )


def _trial(home: Home, config: Config, pool: Pool) -> str:
    from frontends.coding.cli.model_trial import try_model

    if not pool.model_api:
        raise UsageError(f"--try: agents of type {pool.type} do not use a model")
    tried = try_model(home, config, pool.type, as_hard_work=False)
    if tried.problem:
        raise UsageError(f"nothing was changed, because {tried}")
    return str(tried)


def _release_warnings(home: Home, pool: Pool) -> Iterator[str]:
    if not (release := ReleaseStore(home).current().get(pool.type)):
        return
    parents = dict.fromkeys(map(os.path.dirname, release.manifest.entries))
    if directories := [path for path in parents if path not in release.manifest.installed]:
        yield f"agents of type {pool.type} can read the Python modules and packages in {', '.join(directories)}"
    for file in () if pool.environment or pool.variables else (Path(path, ".env") for path in directories):
        # `load_dotenv` silently ignores a missing file.
        if os.path.isfile(file) and not any(map(file.is_relative_to, pool.readable)):
            yield f"agents cannot read {file}: pass the variables that they need with --env"


def _sandbox_warnings(pool: Pool, sandbox: Sandbox) -> Iterator[str]:
    if not pool.confined:
        yield (
            "an agent without a closed sandbox can use the network, and can read and write all your files outside the"
            " node's home"
        )
    if sandbox.problem:
        yield f"without a sandbox, the agent can also read the node's keys ({sandbox.problem}): {sandbox.remedy}"


def _warnings(pool: Pool, sandbox: Sandbox, *, shares_environment: bool = False) -> Iterator[str]:
    if has_open_gateway(pool):
        yield open_gateway_warning(pool)
    if pool.knows:
        yield from knows_warnings(pool, sandbox)
    if pool.works_on:
        yield from project_warnings(pool, sandbox)
    elif private := [rule for rule in pool.images if "@" not in rule and has_login(rule)]:
        yield f"with your registry login, borrowers can read your private images in {', '.join(private)}"
    if pool.project and not pool.about:
        yield 'describe the project for borrowers with --about "TEXT"'
    if pool.index_tokens and pool.lend_to:
        yield "borrowers can download every package that your tokens can read"
    if pool.key_env and (key_problem(pool) or not shares_environment):
        unset = "; it is not set in this shell" if key_problem(pool) else ""
        yield f"the node must have been started with {pool.key_env} in its environment{unset}"
    for host in filter(is_loopback, pool.allow_hosts):
        if urlsplit(f"//{host}").port in (None, GATEWAY_PORT):
            yield (
                f"agents can reach {host} on this machine only through the sandbox's proxy. For most programs to"
                f" connect, specify a port other than {GATEWAY_PORT}"
            )
    yield from price_warnings(pool)
    yield from index_hints(pool)
    if pool.vendor_tools:
        yield "the vendor's tools can reach the internet, and their fees do not count towards quotas"


def _key_warnings(home: Home, pools: Sequence[Pool]) -> Iterator[str]:
    """Warn about API key files that are in directories which sandboxed agents can read.

    The sandbox hides a key file by mounting over it. If the file is replaced, that mount disappears and the agent can
    read the new file.
    """

    def real(path: str | Path) -> Path:
        return Path(os.path.realpath(home.path / os.path.expanduser(path)))

    seen = list(map(real, ("/usr", "/opt", *(path for pool in pools for path in pool.readable))))
    for key in dict.fromkeys(real(pool.key_file) for pool in pools if pool.key_file):
        if any(map(key.is_relative_to, seen)) and not key.is_relative_to(real(home.path)):
            yield (
                f"{key} is in a directory that agents can read. If an editor or `mv` replaces the file, a running"
                f" task could read the key. To prevent this, move the file to {home.path}"
            )


def restart_notice(types: Sequence[str]) -> str:
    return f"the code of {', '.join(types)} has changed: each worker restarts after its current task"


def save_and_reload(home: Home, file: ConfigFile) -> bool:
    """Save the config file and reload the node, without deploying code. Return False if no node is running."""
    reloaded = _save_and_deploy(home, file, (), lambda pool: None)
    if reloaded and (types := reloaded.get("code_changed")):
        warn(restart_notice(types))
    return reloaded is not None


def _save_and_deploy(
    home: Home, file: ConfigFile, deploy: Sequence[str], check_hosting: Callable[[Pool], None], *, force: bool = False
) -> Result | None:
    """Save the config file, reload the node, and deploy the code of the agent types in `deploy`.

    Return the node's result, or None if no node is running. In that case, `check_hosting` replaces the node's check
    of new code. If the reload or the deployment fails, the previous file is restored.
    """
    file.save()
    try:
        with suppress(NotRunning):
            return reload_pools(str(home.path), deploy, force=force)
        _deploy_without_node(home, file.checked(), deploy, check_hosting, force=force)
        return None
    except KeyboardInterrupt:
        file.restore()
        with suppress(ZenmeshError):
            reload_pools(str(home.path), ())  # this cancels the node's test of the new code
        raise
    except ZenmeshError as error:
        file.restore()
        if error.error_code == Code.UNKNOWN_SETTING:  # a node of the previous release may lack a new field
            file.checked()  # raises if this version does not know the field either
            raise node_too_old() from None
        raise


def _deploy_without_node(
    home: Home, config: Config, types: Sequence[str], check: Callable[[Pool], None], *, force: bool
) -> None:
    """Create and test the releases that the node will run. Unless forced, it checks them against its tasks first."""
    if not types:
        return
    sandbox, store = sandbox_of(home, config), ReleaseStore(home)
    accept = (lambda *_: None) if force else None
    try:
        for pool in pools_of(home, config, sandbox):
            if pool.type in types:
                Deployment(store, sandbox, check_release=accept, check_hosting=check).deploy_one(pool)
    finally:
        if holder_of(home.path) is None:  # a node that is starting may be using an earlier release
            store.remove_unused()


def _unknown_borrower_warnings(home: Home, pool: Pool) -> list[str]:
    """Warn about borrower names that do not match any member.

    With a mistyped name, the pool would be lent to nobody, or to a swarm that later joins under that name.
    """
    status = ask(str(home.path), "status")
    of_all_pools = (warning for warning in warnings_in(status) if warning.code == Code.POOL_NAMES_NOBODY)
    return [one for one in of_all_pools if one.startswith(pool_names(pool.type))]
