"""The `request_change` tool for the user's own agent. It asks for the user's consent through MCP elicitation."""

# The `mcp` package reads the annotations of local functions here, so they must not be postponed.

import textwrap
from collections.abc import Awaitable, Callable
from typing import Annotated, Any

from mcp.server.elicitation import AcceptedElicitation, ElicitationResult, render_elicitation_schema
from mcp.server.mcpserver import Context, Elicit, Resolve
from mcp.types import ClientCapabilities, ElicitResult
from pydantic import BaseModel, Field, create_model
from rich.cells import chop_cells

from lending.coding.acp.project_tools import Json, ProjectTools
from zenmesh import Rejected
from zenmesh.coding.presets import PRESETS

Call = Callable[[str, Json], Json]
AsTool = Callable[[Callable[..., str]], Callable[..., Awaitable[str]]]

NOT_APPROVED = (
    "the request was not sent, because the user did not approve it. If the client cannot show a confirmation, the"
    " user can list the project under `request_changes` in their zenmesh settings"
)
FOLLOW_UP = (
    "You will not be notified of the owner's decision. Before continuing with work that depends on it, call wait_task"
    " with the `task` below and `seconds` 0. Its `request` contains the state, whose turn it is, the owner's comment"
    " and the branch, and task_diff shows the change. If it has a `next_turn`, use that task instead. Give the user"
    " the task ID for a later session."
)
# What fits Claude Code's dialog in a terminal with 80 columns. It truncates an option's title at 48 columns.
_MESSAGE_LINES, _COLUMNS, _FIELD_COLUMNS = 4, 66, 46


class Consent(BaseModel):
    """Accepting this form sends the request."""

    # Some clients accept a form without fields automatically.
    send: bool = Field(default=True, title="Send this request")


def consent_form(question: str, client: str) -> Elicit[Consent]:
    """Return a consent form that displays `question` in full. `client` is the name of the MCP client."""
    message, overflow = fit_message(question, client)
    fields: dict[str, Any] = {
        f"part_{number}": (str, Field(part["default"], json_schema_extra=part))
        for number, part in enumerate(overflow, 1)
    }
    return Elicit(message, create_model("Consent", __base__=Consent, **fields) if fields else Consent)


def fit_message(question: str, client: str) -> tuple[str, list[Json]]:
    """Return a form's message, and the schemas of the fields that display the rest of `question`.

    `question` is a heading followed by quoted lines. Claude Code truncates a form's message to four lines, and does
    not wrap long lines. A longer question is therefore shown in fields, which the user can scroll through. Each field
    has only one option, so it cannot be edited.
    """
    if not client or all(preset.truncating_mcp_client != client for preset in PRESETS.values()):
        return question, []
    first, *quoted = question.split("\n")
    heading = textwrap.wrap(first, _COLUMNS)
    lines = [f"> {part}".rstrip() for line in quoted for part in _wrap(line.removeprefix("> "))]
    if len(heading) + len(lines) <= _MESSAGE_LINES:
        return "\n".join(heading + lines), []
    fields: list[Json] = []
    for start in range(0, len(lines), 2):
        option, *description = lines[start : start + 2]
        title = f"{start // 2 + 1}/{(len(lines) + 1) // 2}"
        field = {"type": "string", "title": title, "default": "shown", "oneOf": [{"const": "shown", "title": option}]}
        fields.append(field | {"description": description[0]} if description else field)
    return "\n".join(heading), fields


def shows_forms(capabilities: ClientCapabilities | None) -> bool:
    """Return True if the client supports form elicitation. A capability that names no mode means forms."""
    modes = capabilities.elicitation if capabilities else None
    return modes is not None and (modes.form is not None or modes.url is None)


def _wrap(line: str) -> list[str]:
    """Split a line into parts that fit a field. Wide characters count as two columns."""
    parts = textwrap.wrap(line, _FIELD_COLUMNS, break_on_hyphens=False)
    return [piece for part in parts for piece in chop_cells(part, _FIELD_COLUMNS)] or [""]


async def _ask(form: Elicit[Consent], context: Context) -> Elicit[Consent] | Consent:
    """Ask the user to fill in a consent form, and return the answer.

    If the protocol version does not let the server send requests, `form` itself is returned, and the `mcp` package
    presents it to the user.

    A client may accept a form without sending any `content`. MCP allows such a response, but the `mcp` package
    rejects it. This function treats the response as accepting the form's default values.
    """
    if context.session.can_send_request:  # before MCP 2026-07-28
        answer = await context.session.elicit_form(
            form.message, render_elicitation_schema(form.schema), context.request_id
        )
        return Consent(send=answer.action == "accept" and (answer.content or {}).get("send", True) is True)
    for response in (context.input_responses or {}).values():  # the client repeats its call with the answer
        if isinstance(response, ElicitResult) and response.content is None:
            response.content = {}
    return form


def request_change(call: Call, as_tool: AsTool) -> Callable[..., Awaitable[str]]:
    """Build the `request_change` tool.

    `call` sends an API operation on behalf of the user. `as_tool` wraps a blocking function as an async tool.
    """

    def question_for(project: str, request: str) -> str:
        return str(call("project/request", {"project": project, "text": request}).get("question", ""))

    async def ask_user(project: str, request: str, context: Context) -> Elicit[Consent] | Consent:
        has_forms = shows_forms(context.client_capabilities)
        question = has_forms and await as_tool(question_for)(project=project, request=request)
        if not question:
            return Consent(send=False)
        client = context.session.client_params
        return await _ask(consent_form(question, client.client_info.name if client else ""), context)

    def send(project: str, request: str, approved: bool) -> str:
        def with_answer(operation: str, fields: Json) -> Json:
            if (row := call(operation, fields | {"approved": approved}))["state"] == "unapproved":
                raise Rejected(NOT_APPROVED)
            return row

        return ProjectTools(with_answer, FOLLOW_UP).request_change(project, request)

    async def tool(
        project: str, request: str, answer: Annotated[ElicitationResult[Consent], Resolve(ask_user)]
    ) -> str:
        approved = isinstance(answer, AcceptedElicitation) and answer.data.send
        return await as_tool(send)(project=project, request=request, approved=approved)

    return tool
