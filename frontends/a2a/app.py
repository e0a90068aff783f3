"""Builds the ASGI application: a card and both bindings below /TYPE for each agent."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from a2a.server.context import ServerCallContext
from a2a.server.routes import (
    DefaultServerCallContextBuilder,
    create_agent_card_routes,
    create_jsonrpc_routes,
    create_rest_routes,
)
from a2a.utils.constants import AGENT_CARD_WELL_KNOWN_PATH, VERSION_HEADER
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route, Router
from starlette.types import ASGIApp

from frontends.a2a.cards import FRESH_S, SchemaCache, make_card
from frontends.a2a.gate import CALL, Gate, HttpError
from frontends.a2a.handler import AgentHandler
from frontends.a2a.quota import TaskQuota
from frontends.a2a.tasks import AgentTasks, list_open
from zenmesh import AsyncClient


class _ContextBuilder(DefaultServerCallContextBuilder):
    def build(self, request: Request) -> ServerCallContext:
        context = super().build(request)
        context.state[CALL] = request.scope[CALL]
        if version := request.query_params.get(VERSION_HEADER):  # the SDK reads only the header
            context.state["headers"].setdefault(VERSION_HEADER.lower(), version)
        return context


def make_app(
    node: AsyncClient,
    agent_types: Sequence[str],
    options: Mapping[str, Any],
    gate: Gate,
    max_tasks: int,
    public_url: str | None,
) -> ASGIApp:
    """`options` are passed to `submit`. The card of the first agent is also served at the root."""

    async def count_open(user: str) -> int:
        return len(await list_open(node, user))

    quota, builder = TaskQuota(max_tasks, count_open), _ContextBuilder()
    routes: list[Route] = []
    for agent_type in agent_types:
        tasks, prefix = AgentTasks(node, agent_type, options, quota), f"/{agent_type}"
        for place in [prefix] if routes else [prefix, ""]:
            routes.append(_card_route(place + AGENT_CARD_WELL_KNOWN_PATH, tasks.schema, public_url))
        handler = AgentHandler(tasks)
        for route in (
            *create_jsonrpc_routes(handler, prefix, builder),
            *create_jsonrpc_routes(handler, f"{prefix}/", builder),
            *create_rest_routes(handler, builder, path_prefix=prefix),
        ):
            if isinstance(route, Route):  # the other one repeats the routes for tenants
                route.app = gate.protect(route.app, is_jsonrpc=route.path.rstrip("/") == prefix)
                routes.append(route)
    return Router(routes, redirect_slashes=False)


def _card_route(path: str, schemas: SchemaCache, public_url: str | None) -> Route:
    async def show_card(request: Request) -> Response:
        try:
            schema = await schemas.get()
        except HttpError as error:
            return error.response()
        card = make_card(schema, f"{(public_url or str(request.base_url)).rstrip('/')}/{schema['type']}")
        (route,) = create_agent_card_routes(card, cache_control=f"max-age={FRESH_S}")
        response: Response = await route.endpoint(request)
        return response

    return Route(path, show_card, methods=["GET"])
