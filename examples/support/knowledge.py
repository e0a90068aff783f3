"""The knowledge-base agent, in LangGraph. It searches the help articles until it can answer."""

import os

from langchain_core.messages import SystemMessage, messages_from_dict, messages_to_dict
from langchain_core.tools import tool
from langchain_openai import ChatOpenAI
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode, tools_condition

from zenmesh.agent import Task, agent
from zenmesh.contrib.langgraph import call_model, durable_tools

ARTICLES = {
    "shipping": "Shipping takes three to five working days, and is free for orders above $50.",
    "return": "You can return an unused item within 30 days. The return label is in the box.",
    "password": "To reset your password, choose “Forgot password” on the sign-in page.",
}


@tool
def search(query: str) -> str:
    """Search the help articles by keyword."""
    found = [text for keyword, text in ARTICLES.items() if keyword in query.lower()]
    return " ".join(found) or f"No article matches. The topics are: {', '.join(ARTICLES)}."


model = ChatOpenAI(model=os.environ["ZENMESH_MODEL"], use_responses_api=False).bind_tools([search])


async def think(state: MessagesState) -> MessagesState:
    instructions = SystemMessage("Answer from the help articles only.")
    return {"messages": [await call_model(model, [instructions, *state["messages"]])]}


graph = (
    StateGraph(MessagesState)
    .add_node("think", think)
    .add_node("tools", ToolNode([search], awrap_tool_call=durable_tools))
    .add_edge(START, "think")
    .add_conditional_edges("think", tools_condition)
    .add_edge("tools", "think")
    .compile()
)


@agent(concurrency=20)
async def knowledge(task: Task, question: str) -> str:
    """Answer a general question, for example about shipping, returns or accounts."""
    history = messages_from_dict(task.session.state or [])
    state = await graph.ainvoke({"messages": [*history, ("user", question)]})
    task.session.state = messages_to_dict(state["messages"])
    return state["messages"][-1].text
