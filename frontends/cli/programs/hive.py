"""`zenmesh hive attach`: attach a claude-flow or ruflo Hive Mind as this node's swarm."""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping, Sequence
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, TypedDict

import zenmesh
from frontends.cli import console
from frontends.cli.asking import Result, home_of, print_result, warn
from frontends.cli.options import HomeOption, JsonOption, argument, option
from wire.errors import UsageError

if TYPE_CHECKING:
    from bootstrap.home.config import Config
    from bootstrap.home.home import Home

Text = str | None
Texts = list[str] | None


class Attached(TypedDict):
    """The result that `hive attach` prints when the bridge starts."""

    directory: str
    """The project directory that contains the hive."""
    kind: str
    """The program that created the hive, with its major version, for example `ruflo 3`."""
    swarm: str
    """The name of this node's swarm."""
    workers: int
    """The number of workers in the hive."""
    shared: list[str]
    """The hive's memory namespaces that all members can read."""
    lent: list[str]
    """The hive roles that this node lends."""
    votes: bool
    """Whether the hive may submit proposals and vote for this swarm."""


def attach(
    directory: Annotated[str, argument("DIR", "The project in which you ran `hive-mind init`.")],
    share: Annotated[Texts, option("--share NAMESPACE", "Let all members read this namespace. Repeatable.")] = None,
    vote: Annotated[bool, option("--vote", "Let the hive submit proposals and vote for this swarm.")] = False,
    lend: Annotated[
        Texts, option("--lend ROLE", "Lend this role: researcher, coder, analyst or tester. Repeatable.")
    ] = None,
    preset: Annotated[
        Text, option("--preset NAME", "Use this coding agent for the roles specified with --lend.")
    ] = None,
    to: Annotated[Texts, option("--to SWARM", "Lend the roles to this swarm. Repeatable.")] = None,
    key_file: Annotated[Text, option("--key-file FILE", "Read your API key from this file.")] = None,
    model: Annotated[Texts, option("--model NAME", "Allow only this model. Repeatable.")] = None,
    model_url: Annotated[Text, option("--model-url URL", "Use this model server.")] = None,
    home: HomeOption = None,
    as_json: JsonOption = False,
) -> None:
    """Connect a claude-flow 2 or ruflo 3 hive to the federation.

    The bridge runs until you stop it. The hive uses its own memory commands: it stores requests in the
    federation:requests namespace, and reads the responses from federation:results.
    """
    from frontends.hive.bridge import Bridge
    from frontends.hive.hives import ROLES, open_hive
    from frontends.hive.journal import Journal

    shared, place = _namespaces(share or ()), home_of(home)
    hive = open_hive(Path(directory).expanduser(), shared)
    workers = hive.workers()
    roles = list(dict.fromkeys([*ROLES, *(worker.type for worker in workers)]))
    if unknown := [role for role in lend or () if role not in roles]:
        raise UsageError(f"--lend {unknown[0]}: unknown role; this hive's roles are {', '.join(roles)}")
    key_file = key_file and os.path.abspath(os.path.expanduser(key_file))
    pool = {"preset": preset, "lend_to": to, "key_file": key_file, "models": model, "model_url": model_url}
    with (
        zenmesh.connect(place.path, reconnect_s=0, on_warning=warn, restrictions="strict") as node,
        closing(Journal(place.path / "hive.db")) as journal,
    ):
        swarm = node.status()["swarm"]
        _lend(place, lend or (), {name: value for name, value in pool.items() if value})
        config = place.config()
        if vote:
            _warn_of_other_voters(config)
        attached = Attached(
            directory=str(hive.directory),
            kind=hive.kind,
            swarm=swarm,
            workers=len(workers),
            shared=shared,
            lent=[
                one.type for one in config.agents if one.type in roles and (one.lend_to or one.has_default_borrowers)
            ],
            votes=vote,
        )
        print_result(attached, as_json, _show)
        sys.stdout.flush()
        Bridge(hive, node, journal, shared=shared, votes=vote, say=warn).run()


def _namespaces(names: Sequence[str]) -> list[str]:
    from frontends.hive.sharing import NAMESPACE
    from frontends.hive.stores import FEDERATION, SWARM

    for name in names:
        if name.startswith((FEDERATION, SWARM)):
            raise UsageError(
                f"--share {name}: namespaces that start with {FEDERATION} or {SWARM} are reserved for the bridge"
            )
        if not NAMESPACE.fullmatch(name):
            raise UsageError(f"--share {name}: expected one namespace of up to 64 letters, digits and . : _ -")
    return list(dict.fromkeys(names))


def _lend(home: Home, roles: Sequence[str], given: Mapping[str, object]) -> None:
    """Lend each hive role as an ordinary agent pool. Each pool is tested before it is offered."""
    from frontends.cli.lending.lend_change import change_pool

    if given and not roles:
        raise UsageError("--preset, --to and the model options require --lend ROLE")
    pools = [pool.type for pool in home.config().agents]
    if "preset" not in given and (idle := [role for role in roles if role not in pools]):
        raise UsageError(
            f"no agent is configured for the role {idle[0]}: specify a coding agent, for example --preset claude"
        )
    for role in roles:
        pool, lent = change_pool(home, role, given)
        for warning in lent["warnings"]:
            warn(warning)
        if not (pool.lend_to or pool.has_default_borrowers):
            warn(f"only your own swarm can use {role}; add others with --to SWARM")


def _warn_of_other_voters(config: Config) -> None:
    from mesh.protocol.config import ROUTINE

    policy = config.voting
    actions = [
        one for one in sorted({*ROUTINE, *policy.rules}) if policy.is_routine(one) or policy.choice(one) is not None
    ]
    if config.hook.program or policy.default is not None:
        warn("voting.hook or voting.default in config.toml will cast the vote before the hive can")
    elif actions:
        warn(
            f'the node votes on {", ".join(actions)} before the hive can: set these actions to "ask" in voting.rules'
        )


def _show(result: Result) -> None:
    console.facts(
        {
            "hive": f"{result['directory']} ({result['kind']})",
            "swarm": result["swarm"],
            "workers": str(result["workers"]),
            "shares": ", ".join(result["shared"]) or "nothing; add --share NAMESPACE",
            "lends": ", ".join(result["lent"]) or "nothing; add --lend ROLE",
            "votes": "yes" if result["votes"] else "no",
        }
    )
    console.say(
        "The hive is attached and can store requests in federation:requests. Press Ctrl-C to stop the bridge."
    )
