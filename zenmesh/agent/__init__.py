"""Write an agent as a Python function.

```python
from zenmesh.agent import Task, agent

@agent(version="1")
def count(task: Task) -> int:
    return len(task.input.split())

count.run()
```

The return value is the task's result, and an exception or `sys.exit` fails the task. If the task is cancelled or the
agent has to move to another node, `progress`, `save`, `check`, `sleep` and `once` raise `Interrupted`. After a move,
the function is called again and can resume from `task.saved`.

A function with a second parameter is typed: in `def f(task: Task, ticket: Ticket) -> Reply`, the annotations validate
the input and the result. This requires pydantic.

The function can be `async`. All tasks of a process then share one event loop, asyncio or trio, and a cancellation or
a move cancels the current `await`.

This package implements the JSON-lines contract, so the pool needs `mode = "lines"`. It requires only the standard
library, and the node makes it importable for every agent. docs/reference/stability.md lists the stable names.

`task.py` is the API that a function uses, and `runner.py` calls the function. Each folder uses only those below it:

    process/      the connection to the node, the event loop and threads, and reporting a task's outcome
    steps/        the kinds of durable step: `step`, `once`, `call`, `start`, `ask`, `receive` and named sleeps
    replay/       gives a later attempt the same outcomes, in the same order
    attempt/      the state of one attempt: stopping, suspension, requests to the borrower, and the stream
    conversion/   typed values as JSON
    common/       helpers that know nothing about tasks
"""

from zenmesh.agent.cancellation import CancelHandler
from zenmesh.agent.errors import AnswerTimeout, Failed, Interrupted, InvalidInput, MessageTimeout, UnknownOutcome
from zenmesh.agent.runner import Agent, agent
from zenmesh.agent.session import TaskSession
from zenmesh.agent.task import Task

__all__ = [
    "Agent",
    "AnswerTimeout",
    "CancelHandler",
    "Failed",
    "Interrupted",
    "InvalidInput",
    "MessageTimeout",
    "Task",
    "TaskSession",
    "UnknownOutcome",
    "agent",
]
