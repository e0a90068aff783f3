"""`lend --tool` and `--read`: test tools in the sandbox, and warn about files that would be exposed to borrowers."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from pathlib import Path

from bootstrap.daemon.pool_trial import MISSING, run_in_sandbox
from bootstrap.home.config import Config
from bootstrap.home.home import Home
from frontends.cli.console import can_ask, confirm
from lending.protocol.effects.agent_io import Pool
from lending.sandbox.tools import is_environment, needs_of, rustup_home
from wire.errors import UsageError

TRY_S = 30.0
_ASKS_VERSION = '"$0" --version || "$0" version || "$0" -version'
_TOKEN_FILES = ("credentials.toml", "credentials", ".npmrc", "etc/npmrc", ".pypirc", ".netrc", "settings.xml")


def try_tools(home: Home, config: Config, pool: Pool) -> Iterator[str]:
    """Run each tool's version command in the sandbox, and yield warnings.

    Raises UsageError if a tool cannot start.
    """
    for tool in map(os.path.expanduser, pool.tools if pool.confined else ()):
        name = os.path.basename(tool)
        found = run_in_sandbox(home, config, pool, ("/bin/sh", "-c", 'command -v "$0"', name), TRY_S).output.strip()
        if found and os.path.realpath(found) != os.path.realpath(tool):
            yield f"in the sandbox, {name} resolves to {found} instead of {tool}: list the preferred tool first"
        ran = run_in_sandbox(home, config, pool, ("/bin/sh", "-c", _ASKS_VERSION, tool), TRY_S)
        if ran.status in (126, 127) or (ran.status and MISSING.search(ran.errors)):
            advice = "If it needs another program, add --tool NAME; if it needs more files, add --read PATH"
            raise UsageError(f"--tool {name} does not work in the sandbox: {ran.complaint}. {advice}")
        if ran.status != 0:
            yield f"{name} starts in the sandbox, but failed to report its version: {ran.complaint}"


def environment_warnings(pool: Pool, earlier: Sequence[str]) -> Iterator[str]:
    """Warn if a newly added tool would let tasks read the whole environment that it is installed in.

    For example, a tool in a virtual environment exposes every package in that environment. In an interactive session,
    the user is asked to confirm, and UsageError is raised if they decline.
    """
    known = needs_of(map(os.path.expanduser, earlier)).places
    for place in needs_of(map(os.path.expanduser, pool.tools)).places:
        if place in known or not is_environment(place):
            continue
        opened = f"--tool exposes {place}: all {pool.type} tasks can read every package in it"
        if not can_ask():
            yield opened
        elif not confirm(f"{opened}. Continue?"):
            raise UsageError(
                "nothing was changed. Use `uv tool install NAME` to install the tool in its own environment"
            )


def read_warnings(paths: Sequence[str]) -> Iterator[str]:
    """Warn about `--read` directories that contain tokens, version manager shims or rustup.

    Tokens would be exposed to borrowers. Shims and rustup may not work in the sandbox.
    """
    for path in map(Path, paths):
        if any(os.path.exists(path / name) for name in ("rustup", "bin/rustup")) and not rustup_home(paths):
            yield f"--read {path}: rustup will not find a toolchain in the sandbox. Use --tool cargo instead"
        elif path.name == "shims" or os.path.isdir(path / "shims"):
            yield (
                f"--read {path}: shims may not work in the sandbox. Use --tool NAME, which resolves a shim to the"
                " real program"
            )
        for file in (path / name for name in _TOKEN_FILES if os.path.isfile(path / name)):
            yield (
                f"--read {path}: borrowers can read {file}, which may contain a token. Use --tool NAME to expose only"
                " the code"
            )
