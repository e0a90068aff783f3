"""The jobs of a task's record, each with its own view of it.

    task.budget    what it may spend, and what is reserved
    task.turn      its place in a conversation, and the saved work of its agent
    task.change    its change to a lender's project, and the review of that
    task.step      the tasks that it runs after
    task.best_of   its attempts that compete

`Task` stores all fields in one order, which never changes. The `Record` of a view names the fields that the view may
use, and mypy compares them with `Task`. A view has no state of its own.
"""
