"""Serves the manual's three support agents from one process. A task's input is the name of a framework."""

import support_langgraph
import support_openai_agents
import support_pydantic_ai

from zenmesh.agent import Task, agent

AGENTS = {
    "pydantic_ai": support_pydantic_ai.support,
    "openai_agents": support_openai_agents.support,
    "langgraph": support_langgraph.support,
}


@agent()
async def support(task: Task) -> object:
    return await AGENTS[task.input].work(task)


support.run()
