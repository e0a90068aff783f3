"""`zenmesh mcp`: expose the federation to a coding agent over MCP."""

from __future__ import annotations

import shlex
import sys
from importlib.util import find_spec
from pathlib import Path

from frontends.cli.asking import warn
from frontends.cli.options import CredentialsOption, JsonOption, NodeOption
from frontends.cli.work.user_settings import NoSettingsOption
from wire.errors import UsageError

REQUIREMENT = "mcp>=2.4,<3"  # the extra `mcp` of pyproject.toml


def mcp(
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
    no_settings: NoSettingsOption = False,
) -> None:
    """Serve tasks and memory as MCP tools for a coding agent.

    This speaks the Model Context Protocol on standard input and output. It sends only repositories under the current
    directory.
    """
    try:
        from frontends.mcp.server import make_server
    except ModuleNotFoundError as error:
        if (error.name or "").partition(".")[0] != "mcp":
            raise
        raise UsageError(
            f"this command requires the zenmesh[mcp] extra: install it with `{_install_command()}`"
        ) from None
    if sys.stdin.isatty():
        warn(
            "this command is normally started by a coding agent, for example after `claude mcp add zenmesh --"
            " zenmesh mcp`"
        )
    make_server(home, credentials, Path.cwd(), no_settings).run()


def _install_command() -> str:
    """Return the command that installs the MCP extra into this Python environment.

    The command depends on the environment, because environments created by uv do not include pip.
    """
    python = sys.executable
    installer = [python, "-m", "pip", "install"] if find_spec("pip") else ["uv", "pip", "install", "--python", python]
    return shlex.join([*installer, REQUIREMENT])
