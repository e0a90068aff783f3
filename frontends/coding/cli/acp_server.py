"""`zenmesh acp`: connect an editor to a borrowed coding agent."""

from __future__ import annotations

import os
import stat
from functools import partial
from typing import Annotated

from frontends.cli.options import CredentialsOption, JsonOption, NodeOption, option
from frontends.cli.work.task_options import MaxUsdOption, ProjectOption
from frontends.coding.cli.user_settings import NoSettingsOption
from wire.errors import UsageError
from zenmesh import Client


def acp(
    type_: Annotated[
        str | None, option("--type TYPE", "Use this agent type for new sessions, if several are available.")
    ] = None,
    to: Annotated[str | None, option("--to SWARM", "Use this lender for new sessions.")] = None,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
    max_usd: MaxUsdOption = None,
    no_settings: NoSettingsOption = False,
    project: ProjectOption = None,
) -> None:
    """Run an ACP agent for an editor such as Zed or Neovim.

    This speaks the Agent Client Protocol on standard input and output, which JetBrains IDEs also support. Each
    session is a conversation with a teammate's coding agent about the editor's repository.
    """
    if project and (type_ or to):
        raise UsageError("--project cannot be used with --type or --to")
    if not all(stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode) for mode in (os.fstat(0).st_mode, os.fstat(1).st_mode)):
        raise UsageError(
            "this command must be started by an editor, which communicates with it over pipes. In a terminal, use"
            " `zenmesh chat`"
        )
    from lending.coding.acp.library import import_acp_lean

    import_acp_lean()
    from frontends.coding.acp.server import serve

    lender = (type_ or "") + (f"@{to}" if to else "")
    chosen = {"lender": lender, "project": project, "max_usd": f"{max_usd:g}" if max_usd else ""}
    given = {name: value for name, value in chosen.items() if value}
    serve(
        partial(Client, home, credentials=credentials, restrictions=None if no_settings else "default"),
        given,
        no_settings,
    )
