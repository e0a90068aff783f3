"""`zenmesh mcp`: expose the federation to a coding agent over MCP."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Annotated

from frontends.cli.asking import warn
from frontends.cli.options import CredentialsOption, JsonOption, NodeOption, option
from frontends.cli.programs.extras import missing_extra
from frontends.cli.work.task_options import setting_option
from frontends.coding.cli.user_settings import NoSettingsOption
from wire.errors import UsageError

REQUIREMENT = "mcp>=2.4,<3"  # the extra `mcp` of pyproject.toml


def mcp(
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
    no_settings: NoSettingsOption = False,
    agents: Annotated[
        list[str] | None,
        option("--agent TYPE", "Offer this agent as a typed tool, instead of the generic tools. Repeatable."),
    ] = None,
    to: Annotated[str | None, option("--to SWARM", "With --agent, use only this swarm's agents.")] = None,
    subtask_depth: Annotated[int | None, setting_option("subtask_depth")] = None,
) -> None:
    """Serve tasks and memory, or the chosen agents, as MCP tools.

    This speaks the Model Context Protocol on standard input and output. It sends only repositories under the current
    directory.
    """
    if not agents and (to is not None or subtask_depth is not None):
        raise UsageError("--to and --subtask-depth require --agent")
    try:
        from frontends.mcp.server import make_server
    except ModuleNotFoundError as error:
        if (error.name or "").partition(".")[0] != "mcp":
            raise
        raise missing_extra("mcp", REQUIREMENT) from None
    if sys.stdin.isatty():
        warn(
            "this command is normally started by a coding agent, for example after `claude mcp add zenmesh --"
            " zenmesh mcp`"
        )
    if agents:
        from frontends.mcp.agent_server import make_agent_server

        serve = make_agent_server(
            home, credentials, Path.cwd(), agents, to=to, subtask_depth=subtask_depth, no_settings=no_settings
        ).run
    else:
        serve = make_server(home, credentials, Path.cwd(), no_settings).run
    try:
        serve()
    except* (BrokenPipeError, ConnectionResetError):
        pass  # the client exited without reading a response
