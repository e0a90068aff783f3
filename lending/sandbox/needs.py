"""Checks whether a pool provides the hosts and tools that a project requires.

For local checks, this module also adds those hosts and tools to the pool once the user has consented.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from urllib.parse import urlsplit

from lending.gateway.addresses import names_for
from lending.gateway.mirrors.names import mirrors_in, public_hosts, replaced_by
from lending.gateway.own_settings import own_indexes
from lending.protocol.effects.agent_io import Lack, Pool, Project
from lending.sandbox.packages import index_host
from lending.sandbox.program import Setup
from zenmesh.coding.project.needs import effect_of, lend_options
from zenmesh.common.checker import CHECKER


def lack_in(setup: Setup, project: Project) -> Lack | None:
    """Return the hosts and tools that `project` requires and the sandbox lacks, or None. This blocks.

    Tools are not checked if the project uses an image, because the image provides them.
    """
    tools = () if project.image else tuple(tool for tool in project.tools if setup.missing([f"program:{tool}"]))
    hosts = _closed_hosts(setup.pool, project)
    return Lack(hosts, tools) if hosts or tools else None


def _closed_hosts(pool: Pool, project: Project) -> tuple[str, ...]:
    allowed = *pool.allow_hosts, *replaced_by(pool.indexes)
    asked = (urlsplit(f"//{host}") for host in project.hosts)
    return tuple(one.netloc for one in asked if one.hostname not in names_for(one.port or 443, allowed))


def remedy_for(type_: str, lack: Lack) -> str:
    """Return the command that adds the missing hosts and tools to a pool, and a note on the access that it grants."""
    return f"`zenmesh lend {type_} {lend_options(lack.hosts, lack.tools)}`. {effect_of(lack.hosts, lack.tools)}"


def request_text(type_: str, lack: Lack) -> str:
    """Return the message that tells the lender about a project's unmet requirements."""
    return f"agents of type {type_}: a project needs {lack}. To allow it: {remedy_for(type_, lack)}"


def explained(type_: str, lack: Lack, awaits_consent: bool = False) -> str:
    """Return the error that tells the borrower about a project's unmet requirements."""
    if awaits_consent:
        remedy = (
            "run `zenmesh project check --allow` in the project's directory."
            f" {effect_of(lack.hosts, lack.tools, 'its checks')}"
        )
        return (
            f"the project requires {lack}, which your local sandbox does not provide. If you trust the project,"
            f" {remedy}"
        )
    whose, who = ("your local sandbox", "You") if type_ == CHECKER else ("the lender's sandbox", "The lender")
    return f"the project requires {lack}, which {whose} does not provide. {who} can run {remedy_for(type_, lack)}"


def equipped(pool: Pool, project: Project, programs: Sequence[str] = ()) -> Pool:
    """Return a copy of the local check pool `pool`, extended with the hosts and tools that `project` requires.

    The copy adds `programs` as tools, allows the project's hosts, and uses the user's package mirrors. This blocks.

    The project may be untrusted, so it must not be able to reach the user's machine or local network. IP addresses in
    the project's host list are therefore dropped, and the gateway rejects names that resolve to private addresses. A
    PyPI or npm mirror is reachable only through the public registry's address, which the gateway intercepts.
    """
    tools = [*pool.tools, *programs]
    wanted = set(_closed_hosts(pool, project))
    mirrors = [f"{kind}={url}" for kind, url in own_indexes().items() if wanted.intersection(public_hosts(kind))]
    pool = replace(pool, tools=tuple(dict.fromkeys(tools)), indexes=(*pool.indexes, *mirrors))
    direct = (index_host(mirror) for mirror in mirrors if not mirrors_in([mirror]))
    hosts = *direct, *filter(_is_domain, _closed_hosts(pool, project))
    return replace(pool, allow_hosts=(*pool.allow_hosts, *hosts))


def _is_domain(host: str) -> bool:
    _, dot, last = host.partition(":")[0].rpartition(".")
    return bool(dot) and last[:1].isalpha()
