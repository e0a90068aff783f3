"""The `request_change` tool for the user's own agent. It asks for the user's consent through MCP elicitation."""

# The `mcp` package reads the annotations of local functions here, so they must not be postponed.

from collections.abc import Awaitable, Callable
from typing import Annotated

from mcp.server.elicitation import AcceptedElicitation, ElicitationResult
from mcp.server.mcpserver import Context, Elicit, Resolve
from pydantic import BaseModel, Field

from mesh.agents.acp.project_tools import Json, ProjectTools
from zenmesh import Rejected

Call = Callable[[str, Json], Json]
AsTool = Callable[[Callable[..., str]], Callable[..., Awaitable[str]]]

NOT_APPROVED = (
    "the request was not sent, because the user did not approve it. If the client cannot show a confirmation, the"
    " user can list the project under `request_changes` in their zenmesh settings"
)
FOLLOW_UP = (
    "You will not be notified of the owner's decision. Before continuing with work that depends on it, call wait_task"
    " with the `task` below and `seconds` 0. Its `review` contains the state, the owner's comment and the branch, and"
    " task_diff shows the change. If it has a `next_turn`, the owner sent the change back: use that task instead."
    " Give the user the task ID for a later session."
)


class Consent(BaseModel):
    """The user's response to a request for consent."""

    send: bool = Field(default=False, title="Send this request")


def request_change(call: Call, as_tool: AsTool) -> Callable[..., Awaitable[str]]:
    """Build the `request_change` tool.

    `call` sends an API operation on behalf of the user. `as_tool` wraps a blocking function as an async tool.
    """

    def question_for(project: str, request: str) -> str:
        return str(call("project/request", {"project": project, "text": request}).get("question", ""))

    async def ask_user(project: str, request: str, context: Context) -> Elicit[Consent] | Consent:
        can = context.client_capabilities.elicitation if context.client_capabilities else None
        has_forms = can is not None and (can.form is not None or can.url is None)
        question = has_forms and await as_tool(question_for)(project=project, request=request)
        return Elicit(question, Consent) if question else Consent()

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
