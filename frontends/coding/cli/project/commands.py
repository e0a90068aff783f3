"""The commands `project init` and `project check`."""

from __future__ import annotations

import json
import os
import shlex
import time
from contextlib import suppress
from pathlib import Path
from typing import Annotated

from frontends.cli.asking import Result, node_of, print_result, warn, write_new
from frontends.cli.console import say, show_text
from frontends.cli.options import CredentialsOption, JsonOption, NodeOption, argument, option
from frontends.cli.work import task_options as shared
from frontends.cli.work.task_progress import Bar, follow
from frontends.cli.work.tasks import SILENT_S
from frontends.coding.cli.project import allowing
from frontends.coding.cli.project.managers import Directory, has_version_from_git
from frontends.coding.cli.project.proposal import propose
from frontends.coding.cli.task_changes import has_changes
from wire.errors import FailureKind
from zenmesh import Client, NotRunning, Task, UsageError
from zenmesh.client.session import session_of, without_none
from zenmesh.coding.conversation.offers import STARTING_S, offline_members
from zenmesh.coding.conversation.trial import submit_trial
from zenmesh.coding.images.names import parse
from zenmesh.coding.project.needs import lend_options
from zenmesh.coding.project.project_file import FILE, project_fields
from zenmesh.common.checker import CHECKER
from zenmesh.common.settings import TaskOptions

LOG_LINES = 30
LOOK_S = 0.2
CANNOT_START = (126, 127)  # the shell's exit statuses for a program that is missing or not executable

DirectoryArgument = Annotated[str, argument("[DIR]", "The project directory. Default: the current directory.")]


def init(
    directory: DirectoryArgument = ".",
    dry_run: Annotated[bool, option("--dry-run", "Print the generated file without writing it.")] = False,
    as_json: JsonOption = False,
    image: Annotated[bool, option("--image", "Use the dev container's image and commands.")] = False,
) -> None:
    """Generate a .zenmesh.toml from the project's lock files.

    A devcontainer.json is also read, if present. This command runs nothing, does not require a node, and never
    overwrites a file.
    """
    proposal, file = propose(top := _directory(directory), image), top / FILE
    exists = os.path.lexists(file)
    if is_written := not (dry_run or exists):
        write_new(file, proposal.text)
    print_result({"file": str(file), "written": is_written, **proposal._asdict()}, as_json, _show_proposal)
    if as_json:
        return
    if not proposal.files:
        warn(f"no supported lock file or manifest found in {top}: fill in the commands yourself")
    needs = lend_options(proposal.hosts, proposal.tools)
    if needs := f"{needs} --allow-image {parse(proposal.image).repository}".strip() if image else needs:
        warn(f"a lender can allow what the project needs with `zenmesh lend TYPE {needs}`")
    if is_written:
        allow = ["--allow"] * bool(proposal.hosts or proposal.tools)
        trial = shlex.join(["zenmesh", "project", "check", *[str(top)] * (directory != "."), *allow])
        warn(f"wrote {file}. Test it with `{trial}`, then commit it. Add --to SWARM to test it on a lender")
    elif exists:
        warn(f"{file} already exists and was not changed: the output above is only a suggestion")


def check(
    directory: DirectoryArgument = ".",
    command: shared.CheckOption = None,
    setup: shared.SetupOption = None,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
    type_: Annotated[str | None, option("--type TYPE", "Run the test on a lender of this agent type.")] = None,
    to: Annotated[str | None, option("--to SWARM", "Run the test on this lender.")] = None,
    history: shared.HistoryOption = False,
    allow: Annotated[
        bool, option("--allow", "Allow your local checks of this repository to use its hosts and tools.")
    ] = False,
) -> int:
    """Test the project's setup and check without a model.

    The commands run on a copy of your files, in your own closed sandbox or a lender's, with the project's image and
    services. Exits with 0 if they pass, or 6 if not.
    """
    top = _directory(directory)
    settings = project_fields(top, lambda _: None, command is not None) | without_none(setup=setup, check=command)
    if not any(settings.get(name) for name in ("setup", "check", "services", "image")):
        raise UsageError(f"{top} has no setup or check command: run `zenmesh project init` to generate a {FILE}")
    if allow:
        allowing.allow(home, top, settings)
    with Bar() as bar:
        node = node_of(home, credentials, bar.transfer)
        options: TaskOptions = {"repo": top, "setup": setup, "check": command, "to": to or (), "history": history}
        type_ = type_ or (_type_at(node, to) if to else CHECKER)
        task = submit_trial(session_of(node), type_, f"check {top.resolve().name}", options)
    try:
        follow(task, as_json, SILENT_S)
    except KeyboardInterrupt:
        with suppress(NotRunning):
            task.cancel()
        raise
    print_result(task.info, as_json, lambda _: _show_outcome(task, settings))
    if task.info["state"] == "DONE":
        return 0
    proposal = propose(top)
    unnamed = [name for name in ("hosts", "tools") if name not in settings and getattr(proposal, name)]
    check_ran = (outcome := task.info["check"]) and outcome["exit_status"] not in (None, *CANNOT_START)
    if type_ == CHECKER and not (allow or as_json or check_ran):
        allowing.warn_of_exposed_paths(home, top, settings)
    if unnamed and not (as_json or check_ran):
        lines = " and ".join(f"{name} = {json.dumps(getattr(proposal, name))}" for name in unnamed)
        warn(f"{FILE} does not declare what the project needs. Try adding {lines}")
    if not (as_json or history) and has_version_from_git(Directory(top)):
        warn(
            "the project derives its version from git tags, which are not sent by default. Add --history to this"
            " command and to your tasks. That option sends the tags and all commits"
        )
    return int(FailureKind.REJECTED)


def _directory(name: str) -> Path:
    if not name or not (path := Path(name).expanduser()).is_dir():
        raise UsageError(f"{name!r} is not a directory; use '.' for the current directory")
    return path


def _show_proposal(result: Result) -> None:
    show_text(result["text"].rstrip("\n"))


def _show_outcome(task: Task, settings: Result) -> None:
    info, short = task.info, task.id[:8]
    if info["state"] != "DONE":
        show_text(log := "\n".join(f"    {line}" for line in task.logs().splitlines()[-LOG_LINES:]))
        warn(
            (info["error"] or "the test was cancelled") + f"; run `zenmesh task logs {short}` for details" * bool(log)
        )
        return
    where = "" if info["type"] == CHECKER else f" on {info['swarm']}"
    for name in ("setup", "check"):
        say(f"the {name} passed{where}" if settings.get(name) else f"no {name} is configured")
    if has_changes(task):
        warn(f"these commands modify your files, and would do so in every task: see `zenmesh task diff {short}`")


def _type_at(node: Client, swarm: str) -> str:
    """Return the agent type to borrow from the lender `swarm`.

    If the lender offers any coding agents, its other agents are ignored. Raises UsageError unless exactly one type
    remains.
    """
    end = time.monotonic() + STARTING_S  # either node may just have started
    while not (types := _types_at(node, swarm)) and time.monotonic() < end:
        time.sleep(LOOK_S)
    if len(types) == 1:
        return types.pop()
    if types:
        raise UsageError(
            f"{swarm} offers you several agent types ({', '.join(sorted(types))}): specify one with --type"
        )
    if offline_members(node.status(), [swarm]):
        raise UsageError(f"{swarm} is offline: try again when its node is running")
    raise UsageError(f"{swarm} is not currently offering you any agents: see `zenmesh agents`")


def _types_at(node: Client, swarm: str) -> set[str]:
    listed = node.call("agents")
    rows = [
        row for row in (*listed["offers"], *listed["agents"]) if row["swarm"] == swarm and not row.get("works_on")
    ]
    return {row["type"] for row in [row for row in rows if row.get("coding_agent")] or rows} - {CHECKER}
