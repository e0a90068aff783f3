"""Resolve a project name to an agent type and lender, for tasks that specify a project instead of an agent type."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from zenmesh.client.submission import as_list
from zenmesh.common.option_names import for_python
from zenmesh.common.project_names import full_name
from zenmesh.errors import UsageError

if TYPE_CHECKING:
    from zenmesh.common.settings import TaskOptions
    from zenmesh.results import OfferedProject


def find_project(name: str, projects: Sequence[OfferedProject]) -> OfferedProject:
    """Return the project that `name` refers to. Raises Rejected or UsageError."""
    by_name = {project["name"]: project for project in projects}
    return by_name[full_name(name, by_name)]


def at_project(project: OfferedProject, types: Sequence[str], options: TaskOptions) -> tuple[str, TaskOptions]:
    """Return the agent type and options for a task on a project. Raises UsageError.

    If the project does not accept changes, the task is made read-only.
    """
    if types:
        raise UsageError("specify either a project or an agent type, not both")
    if options.get("repo") or options.get("dir"):
        raise UsageError(f"cannot send files to project {project['name']}: it accepts only a prompt")
    if (to := as_list(options.get("to"))) and project["owner"] not in to:
        raise UsageError(for_python(f"project {project['name']} is not hosted by {', '.join(to)}: omit --to"))
    read_only = options.get("read_only") or not project["takes_changes"]
    return project["type"], options | {"to": [project["owner"]], "despite_block": (), "read_only": read_only}
