"""Describes one agent as an MCP tool, from the description and the schemas that its lender published."""

from __future__ import annotations

from typing import Any

from jsonschema import Draft202012Validator, SchemaError  # type: ignore[import-untyped]
from jsonschema.validators import validator_for  # type: ignore[import-untyped]
from mcp.types import Tool, ToolAnnotations
from referencing import Registry
from referencing.exceptions import Unresolvable

from zenmesh import UsageError
from zenmesh.common.quoting import quoted, visible
from zenmesh.common.tool_schemas import JsonSchema, input_from_arguments, tool_name, tool_parameters, wrap_schema
from zenmesh.results import AgentSchema

_DESCRIPTION_BYTES = 8000


class AgentTool:
    """An agent type with a fixed schema. Raises UsageError if the lender's schemas would break an MCP client."""

    def __init__(self, schema: AgentSchema) -> None:
        self.type = schema["type"]
        self._schema = schema
        output = schema["output"] or {}
        # Before MCP 2026-07-28, a structured result must be an object.
        self._is_wrapped = output.get("type") != "object"
        description = quoted(schema["description"], max_bytes=_DESCRIPTION_BYTES) if schema["description"] else ""
        self.definition = Tool(
            name=tool_name(self.type),
            description=f"Run the agent {self.type}, and return its result.\n{description}".strip(),
            input_schema=self._checked(tool_parameters(schema["input"])),
            output_schema=self._checked(wrap_schema(output, "result") if self._is_wrapped else output),
            annotations=ToolAnnotations(read_only_hint=False, open_world_hint=True),
        )

    def submit_arguments(self, arguments: dict[str, Any]) -> dict[str, Any]:
        """Return the keyword arguments of `Client.submit` for a tool call's arguments. Raises UsageError."""
        try:
            value = input_from_arguments(self._schema["input"], arguments)
        except ValueError as error:
            raise UsageError(str(error)) from None
        if self._schema["hash"] is None and isinstance(value, str):  # a program or a coding agent reads plain text
            return {"text": value}
        return {"input": value, "schema": self._schema["hash"]}

    def structure_result(self, result: object) -> object:
        """Return a task's result in the form that the tool's output schema describes."""
        return {"result": result} if self._is_wrapped else result

    def is_valid(self, structured: Any) -> bool:
        """Return True if the output schema accepts a structured result. MCP clients reject any other result."""
        schema = self.definition.output_schema or {}
        try:
            return bool(_validator_class(schema)(schema, registry=Registry()).is_valid(structured))
        except (Unresolvable, RecursionError):
            return False

    def _checked(self, schema: JsonSchema) -> JsonSchema:
        try:
            _validator_class(schema).check_schema(schema)
        except SchemaError as error:
            lenders, why = ", ".join(self._schema["swarms"]), visible(error.message[:200])
            raise UsageError(f"the schema of {self.type} at {lenders} is not a valid JSON Schema: {why}") from None
        shown: JsonSchema = _reveal_hidden_text(schema)
        return shown


def _validator_class(schema: JsonSchema) -> Any:
    is_named = isinstance(schema.get("$schema"), str)
    return validator_for(schema, Draft202012Validator) if is_named else Draft202012Validator


def _reveal_hidden_text(node: Any, name: str = "") -> Any:
    """Replace the invisible characters in a schema's prose. Names and values must stay exact."""
    if isinstance(node, dict):
        return {key: _reveal_hidden_text(value, key) for key, value in node.items()}
    if isinstance(node, list):
        return [_reveal_hidden_text(item) for item in node]
    return visible(node) if isinstance(node, str) and name in ("title", "description", "$comment") else node
