"""Reviews one Python file, and adds what it finds to a set that all swarms share."""

from __future__ import annotations

import ast
from collections.abc import Iterator

import zenmesh
from zenmesh.agent import Task, agent


def faults(source: str) -> Iterator[tuple[int, str]]:
    """Yield line and description of three common mistakes. A real reviewer would ask its model here."""
    for part in ast.walk(ast.parse(source)):
        match part:
            case ast.ExceptHandler(type=None):
                yield part.lineno, "a bare except also catches Ctrl-C"
            case ast.Call(func=ast.Name(id="eval")):
                yield part.lineno, "eval runs its input"
            case ast.FunctionDef() if any(isinstance(one, ast.List | ast.Dict) for one in part.args.defaults):
                yield part.lineno, "all calls share this default value"


@agent(version="1")
def review(task: Task) -> int:
    """Return the number of findings."""
    found = list(faults(task.input["source"]))
    with zenmesh.connect() as node:
        for line, fault in found:
            node.memory.add(task.input["findings"], f"{task.input['name']}:{line}: {fault}")
    return len(found)


if __name__ == "__main__":
    review.run()
