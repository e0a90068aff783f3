"""Views that each expose the part of a task record needed for one purpose.

    task.budget    what it may spend, and what is reserved
    task.turn      its place in a conversation, and its agent's saved work
    task.change    its change to a lender's project, and the review of that change
    task.step      the tasks that it depends on
    task.best_of   its competing attempts

`Task` stores all fields in one order, which never changes. A view's `Record` lists the fields that the view may use,
and mypy checks them against `Task`. A view has no state of its own.
"""
