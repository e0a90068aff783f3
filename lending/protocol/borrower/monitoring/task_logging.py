"""The fields that identify a task and its error in the node's log.

The log cannot be erased along with a task. It therefore names an error by its code and type, and omits the agent's
message, which may quote the user's text or files.
"""

from __future__ import annotations

from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from lending.protocol.common.error_types import join_code, split_code
from zenmesh.common.keys import is_default_key


def identify_task(task: Task, store: TaskStore) -> dict[str, str]:
    """Return a task's type and key. A subtask's own key is a hash, so it is named by its top-level task's key."""
    fields = {"type": task.type}
    if task.parent:
        fields["parent"] = task.parent
    *_, root = task, *store.ancestors(task)
    if not (root.parent or root.key == root.id or is_default_key(root.key)):
        fields["root_key" if task.parent else "key"] = root.key
    return fields


def identify_error(error: str) -> dict[str, str]:
    """Return the code and the type of an error, as far as it has them."""
    code, type_ = split_code(join_code(error))
    return {name: value for name, value in (("error", code), ("error_type", type_)) if value}
