"""Apply the user's settings file to a task, for all frontends.

The file's *restrictions* limit which lenders receive tasks, what they may cost, and which files are sent. An option
that the user types overrides a restriction. Requests from a plan or a model must stay within them.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, cast

from zenmesh.client.session import Session
from zenmesh.client.submission import as_list, blocked_swarms
from zenmesh.codes import Code, Coded
from zenmesh.common.policy import trusted_members
from zenmesh.common.settings import Derived, TaskOptions
from zenmesh.errors import Rejected

if TYPE_CHECKING:
    from zenmesh.client.settings_file import UserSettings

CAPS = ("max_usd", "max_tokens", "conversation_usd")
RESTRICTIONS = ("to", "exclude", *CAPS)


def user_settings(warn: Callable[[str], None] = lambda _: None, *, ignored: bool = False) -> UserSettings | None:
    """Read the user's settings file. Raises UsageError.

    Returns None inside an agent, because HOME may then be the lender's home directory.
    """
    if ignored or os.environ.get("ZENMESH_SOCKET"):
        return None
    from zenmesh.client.settings_file import UserSettings
    from zenmesh.common.directories import settings_file

    return UserSettings(settings_file(), warn)


def with_defaults(
    settings: UserSettings | None, types: Sequence[str], options: TaskOptions, turn: Derived | None
) -> tuple[list[str], TaskOptions]:
    """Return a command's agent types and options, using the user's defaults for any that were not specified."""
    if settings is None:
        return list(types), options
    defaults = {name: value for name, value in settings.defaults(types, turn).items() if not options.get(name)}
    defaults.pop("exclude", None)  # `restricted` adds these to each turn's excludes
    if defaults.get("to"):
        defaults["despite_block"] = ()
    if not types and turn is None and "type" in settings.values:
        types = [settings.values["type"]]
    return list(types), cast(TaskOptions, {**options, **defaults})


def restrictions(*, ignored: bool = False) -> dict[str, Any]:
    """Return the restrictions currently in the settings file. Raises UsageError."""
    values = settings.values if (settings := user_settings(ignored=ignored)) else {}
    return {name: values[name] for name in RESTRICTIONS if values.get(name)}


def own_excludes(*, ignored: bool = False) -> tuple[str, ...]:
    """Return the patterns that the user excludes in every project. Raises UsageError."""
    return tuple(as_list(restrictions(ignored=ignored).get("exclude")))


def askable(*, ignored: bool = False) -> list[str] | None:
    """Return the projects to which the user's local agent may send questions, or None if all projects are allowed.

    The result is based on the `ask` and `to` settings.
    """
    values = settings.values if (settings := user_settings(ignored=ignored)) else {}
    names = [*as_list(values.get("ask")), *(f"{swarm}/*" for swarm in as_list(values.get("to")))]
    return [*names, *changeable(ignored=ignored)] if names or "ask" in values else None


def changeable(*, ignored: bool = False) -> list[str]:
    """Return the projects in which the user's local agent may request changes without confirmation."""
    return as_list(settings.values.get("request_changes")) if (settings := user_settings(ignored=ignored)) else []


def restricted(
    session: Session,
    types: Sequence[str],
    options: TaskOptions,
    last_turn: Mapping[str, Any] | None = None,
    *,
    keep_limits: bool = False,
) -> TaskOptions:
    """Apply the restrictions from the user's settings file to a task's options. Raises UsageError.

    The options are returned unchanged if restrictions are disabled for this client. They are also unchanged unless
    the task sends files, continues a conversation or uses a coding agent.
    """
    if not (rules := restrictions(ignored=session.restrictions is None)):
        return options
    if not (options.get("repo") or options.get("dir") or (last_turn and last_turn.get("sent_files"))):
        if not (last_turn or has_coding_agent(session.retry("agents"), types)):
            return options
        rules.pop("exclude", None)
    if last_turn is not None:  # a conversation keeps the user's earlier choices
        inherited = {"to", "conversation_usd", *(last_turn.get("limits", ()) if keep_limits else ())}
        rules = {name: value for name, value in rules.items() if name not in inherited or options.get(name)}
    return cast(TaskOptions, within(rules, options, strict=session.restrictions == "strict"))


def within(rules: Mapping[str, Any], options: Mapping[str, Any], *, strict: bool) -> dict[str, Any]:
    """Apply the restrictions in `rules` to a task's `options`, and return the result. Raises Rejected.

    If `strict` is true, an explicit option cannot loosen a restriction.
    """
    bound = dict(options)
    for name, rule in rules.items():
        own = options.get(name)
        if name == "exclude":  # the last matching pattern wins, so a `!` cannot undo the user's excludes
            bound[name] = [*(one for one in as_list(own) if one not in as_list(rule)), *as_list(rule)]
        elif name in CAPS:
            bound[name] = rule if own is None else min(own, rule) if strict else own
        elif not own:
            bound[name] = as_list(rule)
            bound["despite_block"] = ()
        elif strict:
            bound[name] = [swarm for swarm in as_list(own) if swarm in as_list(rule)]
            if not bound[name]:
                allowed, named = ", ".join(as_list(rule)), ", ".join(as_list(own))
                raise Rejected(f"`to` in your settings file allows only {allowed}, not {named}")
    return bound


def check_model_choice(session: Session, swarms: Sequence[str]) -> None:
    """Raise Rejected if a model has named a lender that the user has neither trusted nor put in the `to` setting."""
    own = as_list(restrictions(ignored=session.restrictions is None).get("to"))
    if not (others := [swarm for swarm in swarms if swarm not in own]):
        return
    status = session.retry("status")
    trusted = trusted_members(status)
    for row in status.get("members", ()):
        if row not in trusted and {row["swarm"], row["swarm_id"]} & {*others, *map(str.lower, others)}:
            why = f"{row['swarm']} is not a trusted lender: the user can run `zenmesh trust {row['swarm']}`"
            raise Rejected(Coded(Code.UNTRUSTED_LENDER, why))


def restricted_request(session: Session, fields: Mapping[str, Any]) -> dict[str, Any]:
    """Like `restricted`, but for the fields of a `task/submit` request from the web UI."""
    named = {name: fields.get(name) for name in (*CAPS, "repo")} | {"to": fields.get("swarm") or fields.get("swarms")}
    bound = restricted(session, [fields.get("type", "")], cast(TaskOptions, named))
    added = {name: value for name in (*CAPS, "to") if (value := bound.get(name)) != named[name]}
    if "despite_block" in bound and blocked_swarms(session):
        added["despite_block"] = ()
    return {**fields, **{"swarms" if name == "to" else name: value for name, value in added.items()}}


def has_coding_agent(agents: Mapping[str, Any], types: Sequence[str]) -> bool:
    """Return True if any of `types` is a coding agent that works on the borrower's files.

    An agent that works on its lender's own project does not count.
    """
    rows = (*agents["offers"], *agents["agents"])
    return any(row["type"] in types and row.get("coding_agent") and not row.get("works_on") for row in rows)
