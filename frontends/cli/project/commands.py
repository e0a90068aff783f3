"""`project init` and `project check`."""

from __future__ import annotations

import os
import shlex
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from frontends.cli.asking import Result, hand_over, home_of, node_of, warn, write_new
from frontends.cli.console import say, show_text
from frontends.cli.options import CredentialsOption, JsonOption, NodeOption
from frontends.cli.project.proposal import Proposal, propose
from frontends.cli.work import task_options as shared
from frontends.cli.work.checker import lacks_of
from frontends.cli.work.task_changes import has_changes
from frontends.cli.work.task_progress import Bar, follow
from frontends.cli.work.tasks import SILENT_S
from wire.errors import FailureKind, ZenmeshError
from zenmesh import NotRunning, Task, UsageError
from zenmesh._checker import CHECKER
from zenmesh._project import FILE, project_fields
from zenmesh._session import given
from zenmesh._target import is_home

if TYPE_CHECKING:
    from mesh.protocol.agent_io import Pool

LOG_LINES = 30
CANNOT_START = (125, 126, 127)  # the exit statuses for a service that fails, and for a program that is missing

DirectoryArgument = Annotated[str, typer.Argument(metavar="[DIR]", help="The project. Default: this directory.")]


def init(
    directory: DirectoryArgument = ".",
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only print the proposal.")] = False,
    as_json: JsonOption = False,
) -> None:
    """Propose a .zenmesh.toml from the project's lock files.

    It also reads a devcontainer.json. It runs nothing, needs no node, and never replaces a file.
    """
    proposal, file = propose(top := _directory(directory)), top / FILE
    exists = os.path.lexists(file)
    if is_written := not (dry_run or exists):
        write_new(file, proposal.text)
    hand_over({"file": str(file), "written": is_written, **proposal._asdict()}, as_json, _show_proposal)
    if as_json:
        return
    if not proposal.files:
        warn(f"{top} has no lock file or manifest that is known: write the commands yourself")
    needs = [*(f"--tool {tool}" for tool in proposal.tools), *(f"--allow-host {one}" for one in proposal.hosts)]
    if needs := needs + [f"--allow-image {shlex.quote(proposal.image)}"] * bool(proposal.image):
        warn(f"a lender needs these options of `zenmesh lend`: {' '.join(needs)}")
    if is_written:
        warn(f"wrote {file}. Try it with `zenmesh project check`, and commit it")
    elif exists:
        warn(f"{file} is there already, and stays as it is: this was only a proposal")


def check(
    directory: DirectoryArgument = ".",
    command: shared.CheckOption = None,
    setup: shared.SetupOption = None,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
) -> int:
    """Try the project's set-up and check without a model.

    They run on a copy of your files in your own closed sandbox, with the project's image and services. Exit 0 if
    they pass, 6 if not.
    """
    top = _directory(directory)
    settings = project_fields(top, lambda _: None, command is not None) | given(setup=setup, check=command)
    if not any(settings.get(name) for name in ("setup", "check", "services", "image")):
        raise UsageError(f"{top} has no set-up and no check: `zenmesh project init` proposes a {FILE}")
    with Bar() as bar:
        node = node_of(home, credentials, bar.transfer)
        task = node.submit(CHECKER, text=f"check {top.resolve().name}", repo=top, setup=setup, check=command)
    try:
        follow(task, as_json, SILENT_S)
    except KeyboardInterrupt:
        with suppress(NotRunning):
            task.cancel()
        raise
    hand_over(task.info, as_json, lambda _: _show_outcome(task, settings))
    if task.info["state"] == "DONE":
        return 0
    check_ran = (outcome := task.info["check"]) and outcome["exit_status"] not in (None, *CANNOT_START)
    if not (as_json or check_ran) and is_home(home) and (options := " ".join(_lacking(home, top, settings))):
        warn(f"if your sandbox lacks a program or a host: zenmesh lend {CHECKER} {options}")
    return int(FailureKind.REJECTED)


def _directory(name: str) -> Path:
    if not name or not (path := Path(name).expanduser()).is_dir():
        raise UsageError(f"{name!r} is no directory; the current one is '.'")
    return path


def _show_proposal(result: Result) -> None:
    show_text(result["text"].rstrip("\n"))


def _show_outcome(task: Task, settings: Result) -> None:
    info, short = task.info, task.id[:8]
    if info["state"] != "DONE":
        show_text("\n".join(f"    {line}" for line in task.logs().splitlines()[-LOG_LINES:]))
        warn(f"{info['error'] or 'it was cancelled'}; `zenmesh task logs {short}` shows more")
        return
    for what, name in (("set-up", "setup"), ("check", "check")):
        say(f"the {what} has passed" if settings.get(name) else f"there is no {what}")
    if has_changes(task):
        warn(f"these commands change your files, and would do so in every task: `zenmesh task diff {short}`")


def _lacking(home: str | None, top: Path, settings: Result) -> Iterator[str]:
    """Yield the options of `lend` that may give the local sandbox what it lacks."""
    pool: Pool | None = None
    with suppress(ZenmeshError):
        pool = next((pool for pool in home_of(home).config().agents if pool.type == CHECKER), None)
    lacks = list(lacks_of(pool, settings.get("setup", ""), settings.get("check", ""), settings.get("services", ())))
    if not settings.get("image"):
        yield from (option for option in lacks if option.startswith("--tool"))
    yield from _hosts(propose(top), pool) or (option for option in lacks if option.startswith("--allow-host"))


def _hosts(proposal: Proposal, pool: Pool | None) -> list[str]:
    allowed = pool.allow_hosts if pool else ()
    hosts = dict.fromkeys((*allowed, *proposal.hosts))  # the option replaces the old list
    return [f"--allow-host {shlex.quote(host)}" for host in hosts] if len(hosts) > len(allowed) else []
