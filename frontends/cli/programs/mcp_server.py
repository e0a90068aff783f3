"""`mcp`: let a coding agent use the federation."""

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
    """Offer tasks and memory as tools to a coding agent.

    It speaks the Model Context Protocol on standard input and output, and sends only repositories below the
    current directory.
    """
    try:
        from frontends.mcp.server import make_server
    except ModuleNotFoundError as error:
        if (error.name or "").partition(".")[0] != "mcp":
            raise
        raise UsageError(f"this needs the extra zenmesh[mcp]: install it with `{_install_command()}`") from None
    if sys.stdin.isatty():
        warn("a coding agent starts this command, for example after `claude mcp add zenmesh -- zenmesh mcp`")
    make_server(home, credentials, Path.cwd(), no_settings).run()


def _install_command() -> str:
    """Return the command that installs into this environment. Environments made by uv have no pip."""
    python = sys.executable
    installer = [python, "-m", "pip", "install"] if find_spec("pip") else ["uv", "pip", "install", "--python", python]
    return shlex.join([*installer, REQUIREMENT])
