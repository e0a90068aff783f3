"""The web server's OpenAPI document, generated from the scope table and the operations' types."""

from __future__ import annotations

import functools
import json
from importlib.resources import files

import lending.protocol.application  # noqa: F401  registers the operations of lending
from bootstrap.version import VERSION
from frontends.web.logins import Token
from frontends.web.own_operations import OWN_OPERATIONS
from frontends.web.scopes import SCOPES, Scope
from mesh.api.routes import PREFIX
from mesh.api.schemas import Schema, request_schema, result_schema, schema_of

_FILES = {
    "files/missing": "Send chunk hashes, 32 bytes each. The response lists those that the node does not have.",
    "files/put": "Upload a chunk. The response is its hash.",
    "files/get": "Send a chunk's hash. The response is the chunk.",
}


@functools.cache
def document() -> Schema:
    """Build the web server's OpenAPI 3.1 document."""
    error = json.loads((files("bootstrap") / "schemas" / "error.json").read_text())["properties"]["error"]
    token = {
        "operationId": "token",
        "description": "Get a token for the client certificate of this connection.",
        "security": [{"certificate": []}],
        "responses": _responses(_json(schema_of(Token))),
    }
    operations = {"token": token, **{name: _operation(name, scope) for name, scope in SCOPES.items()}}
    return {
        "openapi": "3.1.0",
        "info": {"title": "zenmesh", "version": VERSION, "description": "One node of a zenmesh federation."},
        "paths": {PREFIX + name: {"post": operation} for name, operation in operations.items()},
        "components": {
            "responses": {
                "Error": {"description": "The operation failed.", "content": _envelope(False, "error", error)}
            },
            "securitySchemes": {
                "certificate": {"type": "mutualTLS"},
                "token": {"type": "http", "scheme": "bearer", "bearerFormat": "JWT"},
            },
        },
    }


def _operation(name: str, scope: Scope) -> Schema:
    takes: Schema = {"application/octet-stream": {}}
    gives, description = takes, _FILES.get(name)
    if description is None:
        own = OWN_OPERATIONS.get(name)
        request = schema_of(own.request) if own else request_schema(name)
        result = schema_of(own.result) if own else result_schema(name)
        description, takes, gives = request["description"], _json(request), _envelope(True, "result", result)
    return {
        "operationId": name.replace("/", "_").replace("-", "_"),
        "description": description,
        "security": [{"certificate": [], "token": [scope.value]}],
        "requestBody": {"content": takes},
        "responses": _responses(gives),
    }


def _responses(content: Schema) -> Schema:
    return {"200": {"description": "Done.", "content": content}, "default": {"$ref": "#/components/responses/Error"}}


def _envelope(ok: bool, field: str, schema: Schema) -> Schema:
    return _json({"type": "object", "required": ["ok", field], "properties": {"ok": {"const": ok}, field: schema}})


def _json(schema: Schema) -> Schema:
    return {"application/json": {"schema": schema}}
