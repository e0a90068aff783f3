"""`zenmesh lend` and `zenmesh reload`: change a node's agents without restarting it."""

from __future__ import annotations

import os
import shlex
import sys
from typing import TYPE_CHECKING, Annotated

from frontends.cli import console
from frontends.cli.asking import Result, home_of, print_result, warn
from frontends.cli.options import HomeOption, JsonOption, argument, between, option
from frontends.cli.slow_notice import notice_if_slow
from wire.errors import UsageError
from wire.text import counted
from zenmesh.coding.presets import PRESETS, listed
from zenmesh.common.directories import absolute_path

if TYPE_CHECKING:
    from bootstrap.home.home import Home
    from frontends.cli.lending.lend_change import Lent
    from lending.protocol.effects.agent_io import Pool

Text = str | None
Texts = list[str] | None
Number = int | None
Switch = bool | None

_TERMS = (
    "your model vendor's terms may forbid sharing your API access with outsiders; see"
    " docs/coding/start.md#whom-you-may-lend-to"
)
_TESTING = "testing that the agent starts; large imports can take a while"
_TRIED = {"preset", "key_file", "key_env", "model_api", "model_url", "models", "model_headers", "context_window"}


_Force = Annotated[bool, option("--force", "Deploy the change even if it would break unfinished tasks.")]


def lend(
    type_: Annotated[str, argument("TYPE", "The agent type that borrowers request, such as coder.")],
    command: Annotated[
        Texts, argument("-- COMMAND...", "The program and its arguments, or a Python MODULE:FUNCTION.")
    ] = None,
    preset: Annotated[Text, option("--preset NAME", f"Lend this coding agent: {listed(PRESETS)}.")] = None,
    to: Annotated[
        Texts, option("--to SWARM", "Lend to this swarm, or to '*' for all members, replacing the list. Repeatable.")
    ] = None,
    count: Annotated[
        Number, option("--count N", "Run up to N agent processes. Default: 1, or 2 for a coding agent.")
    ] = None,
    key_file: Annotated[
        Text, option("--key-file FILE", "Read your API key from this file. Agents never see the key.")
    ] = None,
    key_env: Annotated[
        Text, option("--key-env NAME", "Read your API key from this environment variable of the node.")
    ] = None,
    model: Annotated[Texts, option("--model NAME", "Offer this model. Repeatable; the first is the default.")] = None,
    model_url: Annotated[Text, option("--model-url URL", "Use this model server, such as Ollama or vLLM.")] = None,
    model_api: Annotated[
        Text, option("--model-api API", "The model server's API: anthropic, openai or gemini.")
    ] = None,
    tokens_per_day: Annotated[
        Number, option("--tokens-per-day N", "Limit each borrower to N tokens per day. 0 means no limit.")
    ] = None,
    knows: Annotated[Text, option("--knows DIR", "Let the agent and its borrowers read this git repository.")] = None,
    allow_host: Annotated[
        Texts, option("--allow-host HOST", "Allow the agent to connect to this host. Repeatable.")
    ] = None,
    vendor_tools: Annotated[
        Switch, option("--vendor-tools/--no-vendor-tools", "Allow the vendor's tools, such as web search.")
    ] = None,
    available: Annotated[
        Text, option("--available WHEN", 'Lend to others only at these times, for example "Mon-Fri 19:00-07:00".')
    ] = None,
    move_to: Annotated[
        Texts, option("--move-to SWARM", "Allow the agent's tasks to migrate to this swarm. Repeatable.")
    ] = None,
    mode: Annotated[Text, option("--mode MODE", "How COMMAND receives tasks: once (default), lines or acp.")] = None,
    runs_code: Annotated[
        bool, option("--runs-code", "Declare that COMMAND executes code sent by the borrower.")
    ] = False,
    open_: Annotated[
        Switch, option("--open/--closed", "Give the agent access to your files and network. Default: closed.")
    ] = None,
    read: Annotated[Texts, option("--read PATH", "Also allow the agent to read this path. Repeatable.")] = None,
    env: Annotated[
        Texts,
        option("--env NAME[=VALUE]", "Set an environment variable, by default to the node's value. Repeatable."),
    ] = None,
    max_duration: Annotated[Text, option("--max-duration DURATION", "The time limit per task. Default: 2h.")] = None,
    memory_mib: Annotated[
        Number, option("--memory-mib N", "The memory limit per agent, in MiB. Default for a closed sandbox: 4096.")
    ] = None,
    disk_mib: Annotated[
        Number, option("--disk-mib N", "The disk limit per agent, in MiB. Default for a closed sandbox: 10240.")
    ] = None,
    max_processes: Annotated[
        Number, option("--max-processes N", "The process limit per agent. Default for a closed sandbox: 512.")
    ] = None,
    standby: Annotated[
        Number, option("--standby N", "Start N spare processes in advance (with --mode lines).")
    ] = None,
    cost: Annotated[
        float | None, option("--cost N", "The price per hour, in any unit that the members agree on.")
    ] = None,
    tag: Annotated[Texts, option("--tag WORD", "Add a tag that borrowers can see. Repeatable.")] = None,
    stop: Annotated[
        bool, option("--stop", "Remove the agents of this type. Running tasks are allowed to finish.")
    ] = False,
    home: HomeOption = None,
    as_json: JsonOption = False,
    usd_per_day: Annotated[
        float | None,
        option("--usd-per-day N", "Limit each borrower to N dollars per day. Default: 10. 0 means no limit."),
    ] = None,
    price: Annotated[
        Texts,
        option(
            "--price MODEL=RATES",
            "Set a model's price in dollars per million tokens: IN,OUT,CACHE_READ,CACHE_WRITE. Repeatable.",
        ),
    ] = None,
    premium_tiers: Annotated[
        Switch, option("--premium-tiers/--no-premium-tiers", "Allow the vendor's faster, more expensive tiers.")
    ] = None,
    model_header: Annotated[
        Texts, option("--model-header HEADER", 'Send this header to the model server, as "name: value". Repeatable.')
    ] = None,
    context_window: Annotated[
        Number, option("--context-window N", "The context window of your server's model, in tokens.")
    ] = None,
    index: Annotated[
        Texts, option("--index KIND=URL", "Use this package index for pypi, npm or go. Repeatable.")
    ] = None,
    tool: Annotated[
        Texts,
        option("--tool NAME", "Make this program from your PATH, such as cargo, available to the agent. Repeatable."),
    ] = None,
    keep_mib: Annotated[
        Number, option("--keep-mib N", "The disk limit for each borrower's workspaces, in MiB. Default: 20480.")
    ] = None,
    try_: Annotated[
        Switch, option("--try/--no-try", "Test the model first with one short turn. Default: ask if interactive.")
    ] = None,
    install: Annotated[
        bool, option("--install", "Download the preset's tested version, and Node.js if needed.")
    ] = False,
    warm_s: Annotated[
        Number, option("--warm-s N", "Keep the agent running for N seconds between turns. Default: 300.")
    ] = None,
    effort: Annotated[
        Texts, option("--effort LEVEL", "Offer this effort level. Repeatable; the first is the default.")
    ] = None,
    works_on: Annotated[
        Text,
        option(
            "--works-on REPO",
            "Have the agent work on your own git repository. It answers borrowers' questions and proposes changes"
            " for you to review.",
        ),
    ] = None,
    base: Annotated[
        Text, option("--base BRANCH", "With --works-on or --follow, use this branch instead of the default branch.")
    ] = None,
    about: Annotated[Text, option("--about TEXT", "Describe the agent in one line for borrowers.")] = None,
    review_days: Annotated[
        Number, option("--review-days N", "Keep a change for N days while it awaits your review. Default: 7.")
    ] = None,
    notify: Annotated[
        Text, option("--notify COMMAND", "Run this command for each new review, with JSON on standard input.")
    ] = None,
    index_token: Annotated[
        Texts,
        option(
            "--index-token KIND=[URL,]FILE", "Authenticate to a package index with the token in FILE. Repeatable."
        ),
    ] = None,
    allow_image: Annotated[
        Texts, option("--allow-image NAME", "Allow projects to use this container image or registry. Repeatable.")
    ] = None,
    images_mib: Annotated[
        Number, option("--images-mib N", "The disk limit for all container images, in MiB. Default: 20480.")
    ] = None,
    add: Annotated[Texts, option("--add SWARM", "Add a borrower. Repeatable.")] = None,
    remove: Annotated[Texts, option("--remove SWARM", "Remove a borrower. Repeatable.")] = None,
    add_host: Annotated[Texts, option("--add-host HOST", "Add an allowed host. Repeatable.")] = None,
    add_tool: Annotated[Texts, option("--add-tool NAME", "Add a tool. Repeatable.")] = None,
    project: Annotated[Text, option("--project NAME", "Your project's name. Default: its directory name.")] = None,
    follow: Annotated[
        Switch, option("--follow/--no-follow", "Use the latest commit from your project's remote.")
    ] = None,
    concurrency: Annotated[
        Number, option("--concurrency N", "Run up to N tasks in each process. A Python function must be async.")
    ] = None,
    force: _Force = False,
    hosted: Annotated[
        Switch, option("--hosted/--no-hosted", "Run requests as your own tasks, whose steps callers cannot see.")
    ] = None,
    requests_per_day: Annotated[
        Number,
        option("--requests-per-day N", "Limit each caller to N requests per day. Default: 100000. 0 means no limit."),
    ] = None,
    subtask_depth: Annotated[
        Number, option("--subtask-depth N", "Allow the agent to start N levels of subtasks. Default: 2.")
    ] = None,
    memory_prefix: Annotated[
        Text, option("--memory-prefix PREFIX", "Allow the agent to use the shared memory keys with this prefix.")
    ] = None,
    topic_prefix: Annotated[
        Text, option("--topic-prefix PREFIX", "Allow the agent to publish on the topics with this prefix.")
    ] = None,
    uses_model: Annotated[
        Switch, option("--uses-model/--no-model", "Without a gateway, only --no-model allows spending limits.")
    ] = None,
) -> None:
    """Lend a Python agent, a coding agent or any program.

    Other swarms can borrow it only if you name them, or they are machines of your fleet.

    This command tests the program in its sandbox, writes config.toml, and updates the running node. If TYPE already
    exists, only the options that you specify are changed. An empty value, such as --available "", removes a setting.
    If the code of TYPE has changed, its workers restart after their current task. Other types are not redeployed.
    """
    from frontends.cli.lending.lend_change import change_pool, remove_pool
    from lending.protocol.effects.agent_io import Lack

    fields = {
        "preset": preset or None,
        "command": command or None,
        "mode": mode,
        "count": count,
        "concurrency": concurrency,
        "hosted": hosted,
        "requests_per_day": requests_per_day,
        "subtask_depth": subtask_depth,
        "memory_prefix": memory_prefix,
        "topic_prefix": topic_prefix,
        "lend_to": to or None,
        "move_to": move_to or None,
        "key_file": key_file and _absolute(key_file),
        "key_env": key_env,
        "uses_model": uses_model,
        "model_api": model_api,
        "model_url": model_url,
        "models": model or None,
        "efforts": effort or None,
        "model_headers": model_header or None,
        "context_window": context_window,
        "vendor_tools": vendor_tools,
        "tokens_per_day": tokens_per_day,
        "usd_per_day": usd_per_day,
        "prices": price or None,
        "premium_tiers": premium_tiers,
        "knows": knows and _absolute(knows),
        "works_on": works_on and _absolute(works_on),
        "base": base,
        "follow": follow,
        "project": project,
        "about": about,
        "review_days": review_days,
        "notify": notify and _words("--notify", notify),
        "allow_hosts": allow_host or None,
        "indexes": index or None,
        "index_tokens": index_token or None,
        "tools": tool or None,
        "images": allow_image or None,
        "images_mib": images_mib,
        "available": available,
        "runs_code": runs_code or None,
        "closed": None if open_ is None else not open_,
        "readable": [path and _absolute(path) for path in read or ()] or None,
        "environment": env or None,
        "max_duration_s": max_duration and round(between("--max-duration", max_duration, "1s", "366d")),
        "memory_mib": memory_mib,
        "disk_mib": disk_mib,
        "keep_mib": keep_mib,
        "warm_s": warm_s,
        "max_processes": max_processes,
        "standby": standby,
        "cost": cost,
        "tags": tag or None,
    }
    given = {name: value for name, value in fields.items() if value is not None}
    if to and (add or remove):
        raise UsageError("--to replaces all borrowers, so it cannot be used with --add or --remove")
    if stop and (given or try_ or add or remove or add_host or add_tool):
        raise UsageError("--stop removes all agents of this type, so it cannot be used with other options")
    if install:
        _install(home, preset)
    if stop:
        removed = remove_pool(home_of(home), type_)
        print_result(removed, as_json, _show_removed)
    else:
        from frontends.cli.lending.reloading import showing_progress

        with notice_if_slow(_TESTING), showing_progress(home):
            pool, lent = change_pool(
                home_of(home),
                type_,
                given,
                with_trial=bool(try_),
                add=add or (),
                remove=remove or (),
                more=Lack(tuple(add_host or ()), tuple(add_tool or ())),
                force=force,
            )
        problem = _try_hard_work(home_of(home), pool, lent) if try_ else ""
        if not (problem and as_json):
            print_result(lent, as_json, lambda result: _show_pool(pool, result))
        if problem:
            raise UsageError(f"{pool.type} is now lent, but its model for hard tasks does not work: {problem}")
        if try_ is None and not as_json and pool.model_api and _TRIED & given.keys():
            _offer_trial(home_of(home), pool)


def reload(home: HomeOption = None, as_json: JsonOption = False, force: _Force = False) -> None:
    """Reload the agent settings from config.toml.

    Running tasks continue. Workers whose code has changed are restarted after their current task. If new code fails
    its startup test, or would break an unfinished task, nothing changes. The `notify` setting is also reloaded.
    Changing any other setting requires a restart.
    """
    from frontends.cli.lending.reloading import reload_pools, showing_progress

    with notice_if_slow(_TESTING), showing_progress(home):
        reloaded = reload_pools(home, force=force)
    print_result(reloaded, as_json, _show_reloaded)


def _install(home: str | None, preset: str | None) -> None:
    from bootstrap.system.agents import install_agent

    if preset is None or preset not in PRESETS:
        raise UsageError(f"--install requires --preset {'|'.join(PRESETS)}")
    home_of(home)  # report an invalid home before the download starts
    install_agent(PRESETS[preset], warn)


def _try_hard_work(home: Home, pool: Pool, lent: Lent) -> str:
    """Run an extra test if the pool's agent uses a separate model for hard tasks.

    Returns an error message, or "" if the test passed or was not needed.
    """
    from frontends.coding.cli.model_trial import model_for_hard_work, try_model

    if not model_for_hard_work(pool):
        return ""
    tried = try_model(home, home.config(), pool.type)
    lent["trial"] = f"{lent['trial']}; a second test, of the model used for hard tasks, cost {tried.cost}"
    return str(tried) if tried.problem else ""


def _offer_trial(home: Home, pool: Pool) -> None:
    from frontends.coding.cli.model_trial import try_model

    if console.can_ask() and console.confirm("Test the model with one short turn? This may cost a few cents."):
        tried = try_model(home, home.config(), pool.type)
        if tried.problem:
            raise UsageError(f"{pool.type} is now lent, but {tried}")
        console.say(tried)


def _words(option: str, command: str) -> list[str]:
    try:
        return shlex.split(command)
    except ValueError as error:
        raise UsageError(f"{option}: {error}") from None


def _absolute(path: str) -> str:
    return absolute_path(os.path.expanduser(path))


def _show_pool(pool: Pool, result: Result) -> None:
    from bootstrap.daemon.worker_code import function_of
    from bootstrap.home.kept_borrowers import kept_notes
    from frontends.cli.lending.lend_change import restart_notice
    from frontends.cli.lending.lend_quota import quota_text

    function, _ = function_of(pool.command)
    network = "network limited to " + ", ".join(pool.allow_hosts) if pool.allow_hosts else "no network"
    limits = {"MiB of memory": pool.memory_mib, "MiB of disk": pool.disk_mib, "processes": pool.max_processes}
    serves = "answers questions" + " and accepts change requests" * bool(pool.works_on)
    branch = (pool.base or "main") + ", from its remote" * pool.follow
    console.facts(
        {
            "type": f"{pool.type}, {counted(pool.slots, 'agent')}",
            "processes": f"{pool.count}, each for {pool.concurrency} tasks" if pool.concurrency > 1 else None,
            "program": pool.preset
            or (f"{function}, with {pool.command[0]}" if function else shlex.join(pool.command)),
            "about": pool.about or None,
            "project": f"{pool.project}: it {serves}" if pool.project else None,
            "works on": f"{pool.works_on}, branch {branch}" if pool.works_on else None,
            "follows": f"branch {branch}" if pool.follow and not pool.works_on else None,
            "reviews": f"kept for {pool.review_days} days in `zenmesh review`" if pool.works_on else None,
            "notifies": shlex.join(pool.notify) or None,
            "lent to": _borrowers_text(pool),
            "upgrade": list(kept_notes(pool)) or None,
            "hosted": _hosting_lines(pool) if pool.hosted else None,
            "blocked": ", ".join(pool.blocked) or None,
            "terms": _TERMS if pool.lend_to and (pool.key_file or pool.key_env) else None,
            "available": pool.available or None,
            "model": f"{', '.join(pool.models) or 'any'} at {pool.model_url}" if pool.model_api else None,
            "uses model": None if pool.uses_model else "no",
            "efforts": ", ".join(pool.efforts) or None,
            "context": f"{pool.context_window:,} tokens" if pool.context_window else None,
            "headers": ", ".join(header.partition(":")[0] for header in pool.model_headers) or None,
            "key": (pool.key_file or pool.key_env or "none") if pool.model_api else None,
            "prices": pool.prices or None,
            "quota": quota_text(pool) if pool.model_api else None,
            "sandbox": f"closed, {network}" if pool.confined else "open",
            "limits": ", ".join(f"{most:,} {what}" for what, most in limits.items() if most) or "none",
            "indexes": pool.indexes or None,
            "tokens": [one.replace(",", " from ", 1) for one in pool.index_tokens] or None,
            "tools": pool.tools or None,
            "images": f"{', '.join(pool.images)}, within {pool.images_mib:,} MiB" if pool.images else None,
            "variables": ", ".join((*pool.environment, *dict(pool.variables))) or None,
            "can read": pool.readable or None,
            "trial": result.get("trial"),
            "node": "updated" if result["running"] else "not running; start it with `zenmesh up`",
        }
    )
    if "code_changed" in result:
        console.say(restart_notice(result["code_changed"]))
    if pool.hosted:
        console.say(
            f"see its requests with `zenmesh task list --type {pool.type}`,"
            " and its questions with `zenmesh task questions`"
        )
    sys.stdout.flush()
    for warning in result["warnings"]:
        warn(warning)


def _borrowers_text(pool: Pool) -> str:
    if pool.has_default_borrowers:
        return f"{', '.join(('your swarm and its fleet', *pool.lend_to))}; add others with --add SWARM"
    borrowers = "every member" if "*" in pool.lend_to else ", ".join(pool.lend_to)
    return borrowers or "only your own swarm; add others with --to SWARM"


def _hosting_lines(pool: Pool) -> list[str]:
    limit = f"up to {pool.requests_per_day:,}" if pool.requests_per_day else "any number of"
    allowed = [
        f"{counted(pool.subtask_depth, 'level')} of subtasks",
        pool.memory_prefix and f"the memory prefix {pool.memory_prefix}",
        pool.topic_prefix and f"the topic prefix {pool.topic_prefix}",
    ]
    return [
        "requests run as your own tasks, whose steps and approvals callers cannot see",
        f"each caller may send {limit} requests per day",
        f"the agent may use {', '.join(filter(None, allowed))}",
    ]


def _show_removed(result: Result) -> None:
    console.say(f"Stopped lending {result['type']}. Running tasks will finish")
    for warning in result["warnings"]:
        warn(warning)


def _show_reloaded(result: Result) -> None:
    from frontends.cli.lending.lend_change import restart_notice

    if changes := {name: ", ".join(result[name]) for name in ("added", "changed", "removed") if result[name]}:
        console.facts(changes)
    if "code_changed" in result:
        console.say(restart_notice(result["code_changed"]))
    elif not changes:
        console.say("no changes to the agents")
    for warning in result.get("schema_warnings", ()):
        warn(warning)
