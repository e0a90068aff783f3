"""The triage agent, in pydantic-ai. It uses the other two agents as tools, and streams its reply."""

import os
from collections.abc import AsyncIterable

from pydantic_ai import Agent, AgentStreamEvent, PartDeltaEvent, PartStartEvent, RunContext, TextPart, TextPartDelta
from pydantic_ai.messages import ModelMessagesTypeAdapter
from pydantic_ai.models.openai import OpenAIChatModel
from pydantic_ai.toolsets import FunctionToolset
from schemas import Ticket

from zenmesh.agent import Task, agent
from zenmesh.contrib.pydantic_ai import ZenmeshDurability, remote_tool


async def write_tokens(context: RunContext[Task], events: AsyncIterable[AgentStreamEvent]) -> None:
    async for event in events:
        match event:
            case (
                PartStartEvent(part=TextPart(content=text)) | PartDeltaEvent(delta=TextPartDelta(content_delta=text))
            ):
                context.deps.write(text)


assistant = Agent(
    OpenAIChatModel(os.environ["ZENMESH_MODEL"]),
    name="triage",
    instructions="You answer a shop's support tickets. Be brief, and state only what your tools tell you.",
    deps_type=Task,
    capabilities=[ZenmeshDurability(event_stream_handler=write_tokens)],
)


@agent(concurrency=20)
async def triage(task: Task, ticket: Ticket) -> str:
    """Reply to a support ticket."""
    tools = [await remote_tool(name, session=task.session.name, retries=2) for name in ("billing", "knowledge")]
    colleagues = FunctionToolset(tools, id="colleagues")
    history = ModelMessagesTypeAdapter.validate_python(task.session.state or [])
    result = await assistant.run(ticket.text, message_history=history, deps=task, toolsets=[colleagues])
    task.session.state = ModelMessagesTypeAdapter.dump_python(result.all_messages(), mode="json")
    return result.output
