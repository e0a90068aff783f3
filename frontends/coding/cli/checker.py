"""Warns early if the borrower's local sandbox is missing something that a check needs."""

from __future__ import annotations

import os
import re
import shlex
import shutil
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from frontends.cli.asking import Result, home_of, warn
from wire.errors import ZenmeshError
from zenmesh.client.session import without_none
from zenmesh.client.target import is_home
from zenmesh.coding.project.project_file import project_fields
from zenmesh.common.checker import CHECKER
from zenmesh.common.test_files import commands_in

if TYPE_CHECKING:
    from lending.protocol.effects.agent_io import Pool

_PROGRAM = re.compile(r"[A-Za-z][\w.+-]*")
_OF_THE_SHELL = re.compile(
    "alias|break|case|cd|command|continue|done|esac|eval|exec|exit|export|fi|for|hash|local|read|return|set|shift"
    "|source|time|trap|type|ulimit|umask|unset|wait"
)
_DOWNLOAD = re.compile(
    r"\b(pip3?|uv|poetry|pdm|npm|pnpm|yarn|bun|bundle|composer|cargo|go( mod)?|dotnet) "
    r"(install|ci|sync|fetch|download|restore)\b(?!.*--(offline|no-index))"
)


def warn_of_checker(home: str | None, tasks: Sequence[tuple[Path, Result]]) -> None:
    """Warn if the local sandbox is missing something that the checks of `tasks` need.

    Does nothing if the node runs on another machine.
    """
    if not (tasks and is_home(home)):
        return
    with suppress(ZenmeshError):  # the tasks are already submitted, so this must not fail the command
        pool = next((pool for pool in home_of(home).config().agents if pool.type == CHECKER), None)
        lacks: list[str] = []
        has_image = False
        for repo, options in tasks:
            commands: dict[str, Any] = project_fields(repo, lambda _: None, own_check=True)
            commands |= without_none(setup=options.get("setup"), check=options.get("check"))
            if check := commands.get("check"):
                on_image = bool(commands.get("image"))
                found = lacks_of(pool, str(commands.get("setup", "")), str(check), commands.get("services", ()))
                named = {"--tool": on_image or commands.get("tools"), "--allow-host": commands.get("hosts")}
                lacks += [one for one in found if not named[one.split()[0]]]
                has_image |= on_image
        if has_image:
            _warn_of_programs()
        if lacks:
            command = f"zenmesh lend {CHECKER} {' '.join(dict.fromkeys(lacks))}"
            warn(
                "the check also runs in your local sandbox, which may be missing a tool or an allowed host. To add"
                f" it, run: {command}"
            )


def _warn_of_programs() -> None:
    from lending.sandbox.images.pulling import INSTALL, missing_programs

    if missing := missing_programs():
        warn(
            f"the check also runs in your local sandbox using the container image, but {missing}. Install the"
            f" missing programs now ({INSTALL})"
        )


def lacks_of(pool: Pool | None, setup: str, check: str, services: Sequence[Result] = ()) -> Iterator[str]:
    """Yield the `zenmesh lend` options that must be added to the local checker pool before it can run a task's check.

    `pool` is None if the built-in checker pool is used.
    """
    from lending.sandbox.program import PYTHON
    from lending.sandbox.sandbox import is_below
    from lending.sandbox.system import SYSTEM
    from lending.sandbox.tools import needs_of

    tools = [os.path.expanduser(tool) for tool in (pool.tools if pool else ())]
    shown = [*SYSTEM, *PYTHON, *map(os.path.expanduser, pool.readable if pool else ())]
    search = [*needs_of(tools).path, *(one for one in os.get_exec_path() if is_below(Path(one), shown))]
    lacking = []
    has_setup = bool(setup.strip())  # the setup may install the programs used by everything after it
    early = [one for one in services if not (has_setup and one.get("after_setup"))]
    scripts = [*(one[key] for one in early for key in ("command", "ready")), setup if has_setup else check]
    for program in dict.fromkeys(words[0] for script in scripts for words in commands_in(script)):
        if not _PROGRAM.fullmatch(program) or _OF_THE_SHELL.fullmatch(program):
            continue
        if not shutil.which(program, path=os.pathsep.join(search)):
            lacking.append(program)
    for tool in (*tools, *lacking) if lacking else ():  # repeat the existing tools, since --tool replaces the list
        yield f"--tool {shlex.quote(tool)}"
    if _DOWNLOAD.search(setup) and not (pool and pool.allow_hosts):
        yield "--allow-host HOST"
