"""`zenmesh a2a`: serve agents to A2A clients."""

from __future__ import annotations

import ipaddress
import re
import sys
from importlib.util import find_spec
from pathlib import Path
from typing import Annotated

import zenmesh
from consensus.fields import NAME_RULE, is_name
from frontends.cli.asking import Result, print_result, warn
from frontends.cli.console import say
from frontends.cli.options import CredentialsOption, JsonOption, NodeOption, option
from frontends.cli.programs.a2a_tokens import TokensOption
from frontends.cli.programs.extras import missing_extra
from frontends.cli.work.task_options import setting_option
from frontends.web.addresses import parse_listen, url_of
from wire.errors import UsageError

REQUIREMENT = "a2a-sdk[http-server]>=1.4.1,<2"  # the extra `a2a` of pyproject.toml
RECONNECT_S = 10.0  # if the node is down for longer, clients should turn to another machine


def a2a(
    agents: Annotated[list[str], option("--agent TYPE", "Serve this agent at /TYPE. Repeatable.")],
    tokens: TokensOption,
    listen: Annotated[
        str, option("--listen HOST:PORT", "Listen on this address. Beyond loopback, use --tls-cert or --public-url.")
    ] = "127.0.0.1:7434",
    public_url: Annotated[
        str | None, option("--public-url URL", "The URL of your proxy or load balancer, for the agent cards.")
    ] = None,
    certificate: Annotated[
        Path | None, option("--tls-cert FILE", "Serve HTTPS with this PEM certificate chain.")
    ] = None,
    key: Annotated[Path | None, option("--tls-key FILE", "The certificate's key, if it is in its own file.")] = None,
    shared: Annotated[
        bool | None,
        option("--shared/--no-shared", "Use the fleet's shared tasks, so that any machine can serve any request."),
    ] = None,
    to: Annotated[str | None, option("--to SWARM", "Use only this swarm's agents.")] = None,
    subtask_depth: Annotated[int | None, setting_option("subtask_depth")] = None,
    retries: Annotated[int | None, setting_option("retries")] = None,
    max_usd: Annotated[float | None, setting_option("max_usd")] = None,
    max_tasks: Annotated[int, option("--max-tasks N", "Unfinished tasks for each token.", min=1, max=10_000)] = 100,
    max_requests: Annotated[
        int, option("--max-requests N", "Open requests and streams for each token.", min=1)
    ] = 250,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
) -> None:
    """Serve agents to A2A clients, over JSON-RPC and REST.

    Clients need a bearer token from `zenmesh a2a-token add`.
    """
    host, port = parse_listen(listen)
    _check_exposure(host, public_url, certificate, key)
    for name in agents:
        if not is_name(name):
            raise UsageError(f"--agent {name}: an agent type consists of {NAME_RULE}")
    if not (find_spec("a2a") and find_spec("sse_starlette")):
        raise missing_extra("a2a", REQUIREMENT)
    import asyncio
    import logging

    from frontends.a2a.app import make_app
    from frontends.a2a.gate import Gate
    from frontends.a2a.server import load_certificate, serve
    from frontends.a2a.tokens import Tokens
    from zenmesh.client.session import without_none

    tls = load_certificate(certificate, key) if certificate else None
    known = Tokens(tokens)
    if not known.names():
        warn(f"{tokens} contains no token, so every request will be refused")
    logging.basicConfig(format="zenmesh: %(message)s")
    logging.getLogger("a2a").setLevel(logging.CRITICAL)  # the SDK logs every client's mistake, without escaping it

    def started(port: int) -> None:
        base = (public_url or url_of("https" if tls else "http", host, port)).rstrip("/")
        print_result({"port": port, "agents": {name: f"{base}/{name}" for name in agents}}, as_json, _show)
        sys.stdout.flush()

    async def run() -> None:
        client = zenmesh.AsyncClient(
            home, credentials=credentials, reconnect_s=RECONNECT_S, on_warning=warn, shared=shared
        )
        async with client as node:
            for name in agents:
                await _check_agent(node, name, to)
            options = without_none(to=to, subtask_depth=subtask_depth, retries=retries, max_usd=max_usd)
            app = make_app(
                node, list(dict.fromkeys(agents)), options, Gate(known, max_requests), max_tasks, public_url
            )
            await serve(app, host, port, tls, started)

    asyncio.run(run())


async def _check_agent(node: zenmesh.AsyncClient, name: str, lender: str | None) -> None:
    """Only warn about a missing agent, because its lender may start later."""
    try:
        await node.schema(name, to=lender, timeout=0)
    except zenmesh.WaitTimeout:
        pass
    except zenmesh.UsageError as error:
        warn(str(error))


def _check_exposure(host: str, public_url: str | None, certificate: Path | None, key: Path | None) -> None:
    if key and not certificate:
        raise UsageError("--tls-key requires --tls-cert")
    if public_url is not None and not re.fullmatch(r"https?://[^\s/?#@]+(/[^\s?#]*)?", public_url):
        raise UsageError(f"--public-url {public_url}: expected a URL such as https://agents.example.com")
    try:
        is_loopback = ipaddress.ip_address(host).is_loopback
    except ValueError:
        is_loopback = host == "localhost"
    if not (is_loopback or certificate or public_url):
        raise UsageError(
            f"tokens would be sent to {host} without encryption: specify --tls-cert, or --public-url if a proxy"
            " provides TLS"
        )


def _show(result: Result) -> None:
    for name, url in result["agents"].items():
        say(f"Serving {name} at {url}")
