"""Lets a task name a project in place of a type."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from zenmesh.client.submission import several
from zenmesh.common.project_names import full_name
from zenmesh.common.version import node_too_old
from zenmesh.errors import UsageError

if TYPE_CHECKING:
    from zenmesh.common.settings import TaskOptions
    from zenmesh.results import Agents, OfferedProject


def projects_in(agents: Agents) -> list[OfferedProject]:
    """Return the projects in the answer to `agents`. Raises an error if the node is too old to list them."""
    if "projects" not in agents:
        raise node_too_old("projects")
    return agents["projects"]


def find_project(name: str, projects: Sequence[OfferedProject]) -> OfferedProject:
    """Return the project that `name` means. Raises Rejected and UsageError."""
    by_name = {project["name"]: project for project in projects}
    return by_name[full_name(name, by_name)]


def at_project(project: OfferedProject, types: Sequence[str], options: TaskOptions) -> tuple[str, TaskOptions]:
    """Return the type and the options of a task at a project. Raises UsageError.

    A project that takes no changes gets a question.
    """
    if types:
        raise UsageError("name a project or a type, not both")
    if options.get("repo") or options.get("dir"):
        raise UsageError(f"the project {project['name']} gets only words, and none of your files")
    if (to := several(options.get("to"))) and project["owner"] not in to:
        raise UsageError(f"the project {project['name']} is not at {', '.join(to)}: leave out --to")
    read_only = options.get("read_only") or not project["takes_changes"]
    return project["type"], options | {"to": [project["owner"]], "despite_block": (), "read_only": read_only}
