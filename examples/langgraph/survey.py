"""A LangGraph agent that lists undocumented Python functions. It can move in the middle of its graph.

    START -> plan -> read (once for each file) -> report -> END

LangGraph keeps its checkpoints in `task.state`, and that directory moves with the task.
"""

import ast
import operator
from typing import Annotated, TypedDict

from langgraph.checkpoint.sqlite import SqliteSaver
from langgraph.graph import END, START, StateGraph
from langgraph.runtime import Runtime

from zenmesh.agent import Task, agent


class State(TypedDict, total=False):
    """Paths are relative, because `task.dir` can differ after a move."""

    files: list[str]
    done: int
    findings: Annotated[list[str], operator.add]
    report: dict[str, object]


def plan(state: State, runtime: Runtime[Task]) -> State:
    """List the files to read."""
    root = runtime.context.dir
    return {"files": sorted(str(path.relative_to(root)) for path in root.rglob("*.py") if path.is_file())}


def read(state: State, runtime: Runtime[Task]) -> State:
    """Read the next file. Your graph would ask a model here; `pause_s` in the input stands for that time."""
    task, name = runtime.context, state["files"][state["done"]]
    task.progress(state["done"] / len(state["files"]), name)  # raises Interrupted if the agent must move
    task.sleep((task.input or {}).get("pause_s", 0))
    try:
        nodes = ast.walk(ast.parse((task.dir / name).read_bytes()))
        functions = [node for node in nodes if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)]
        findings = [f"{name}:{one.lineno} {one.name}" for one in functions if not ast.get_docstring(one)]
    except (SyntaxError, ValueError) as error:
        findings = [f"{name}: {error}"]
    task.say(f"read {name}")
    return {"done": state["done"] + 1, "findings": findings}


def report(state: State) -> State:
    """Sum up."""
    return {"report": {"files": state["done"], "undocumented": state["findings"]}}


def next_step(state: State) -> str:
    """Choose the next step: `read` until no file is left, then `report`."""
    return "read" if state["done"] < len(state["files"]) else "report"


builder = StateGraph(State, context_schema=Task).add_node(plan).add_node(read).add_node(report)
builder.add_edge(START, "plan").add_edge("report", END)
builder.add_conditional_edges("plan", next_step).add_conditional_edges("read", next_step)


@agent(version="1")
def survey(task: Task) -> object:
    """Run the graph, from its last checkpoint if there is one."""
    config = {"configurable": {"thread_id": task.id}, "recursion_limit": 100_000}
    with SqliteSaver.from_conn_string(str(task.state / "checkpoints.sqlite")) as saver:
        start = None if saver.get(config) else {"done": 0}
        graph = builder.compile(checkpointer=saver)
        return graph.invoke(start, config, context=task, durability="sync")["report"]


if __name__ == "__main__":
    survey.run()
