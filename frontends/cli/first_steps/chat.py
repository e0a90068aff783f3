"""`chat`: talk to a coding agent about this repository."""

from __future__ import annotations

import os
import re
import select
import stat
import sys
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from frontends.cli.asking import node_of, warn
from frontends.cli.options import CredentialsOption, JsonOption, NodeOption
from frontends.cli.work import task_options as shared
from frontends.cli.work.user_settings import NoSettingsOption, offer_personal
from zenmesh import Client, TaskOptions, UsageError, ZenmeshError
from zenmesh.client.projects import at_project
from zenmesh.client.submission import several
from zenmesh.client.target import is_home
from zenmesh.conversation.settings import user_settings, with_defaults
from zenmesh.presets import MOVABLE, listed

if TYPE_CHECKING:
    from zenmesh import Conversation
    from zenmesh.conversation.opening import Wishes

PIPE_S = 3.0  # the wait for piped input, if the command line has a prompt too


@shared.with_task_options
def chat(
    words: Annotated[
        list[str] | None, typer.Argument(metavar="TEXT", help="The first prompt. With --resume, an id comes first.")
    ] = None,
    last: Annotated[bool, typer.Option("--continue", "-c", help="Continue this branch's last conversation.")] = False,
    resume: Annotated[bool, typer.Option("--resume", "-r", help="Pick a conversation, or give its id.")] = False,
    print_: Annotated[bool, typer.Option("--print", "-p", help="Print the answer to TEXT, and exit.")] = False,
    type_: Annotated[
        str | None, typer.Option("--type", metavar="TYPE", help="The kind of agent, if several are on offer.")
    ] = None,
    to: shared.ToOption = None,
    repo: Annotated[
        str | None, typer.Option("--repo", metavar="DIR", help="Send this directory. Default: this whole repository.")
    ] = None,
    plan: shared.PlanOption = False,
    model: shared.ModelOption = None,
    effort: shared.EffortOption = None,
    attach: shared.AttachOption = None,
    history: shared.HistoryOption = False,
    exclude: shared.ExcludeOption = None,
    include: shared.IncludeOption = None,
    setup: shared.SetupOption = None,
    check: shared.CheckOption = None,
    max_usd: shared.MaxUsdOption = None,
    apply: Annotated[bool, typer.Option("--apply", help="With -p: merge the changes into your files.")] = False,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
    no_settings: NoSettingsOption = False,
    from_: Annotated[
        str | None,
        typer.Option("--from", metavar="AGENT[:ID]", help=f"Go on from a local {listed(MOVABLE)} conversation."),
    ] = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only list what would be sent.")] = False,
    *,
    options: TaskOptions,
    project: shared.ProjectOption = None,
) -> int:
    """Talk to a coding agent about this repository."""
    from zenmesh.conversation.opening import Wishes

    if last and resume:
        raise UsageError("--continue and --resume exclude each other")
    if from_ is not None and (last or resume):
        raise UsageError("--from begins a new conversation, so it takes neither --continue nor --resume")
    if dry_run and as_json:
        raise UsageError("--dry-run prints no JSON here: `zenmesh task submit --dry-run --json` does")
    words = list(words or ())
    id_ = "last" if last else words.pop(0) if resume and words and re.fullmatch("[0-9a-f]{4,32}", words[0]) else None
    options |= TaskOptions(
        repo=repo,
        to=to or (),
        model=model,
        effort=effort,
        history=history,
        exclude=exclude or (),
        include=include or (),
        setup=setup,
        check=check,
        max_usd=max_usd,
    )
    files = [Path(name) for name in attach or ()]
    for path in files:
        if not path.is_file():
            raise UsageError(f"--attach {path}: not a file")
    connect = partial(node_of, home, credentials, restricted=not no_settings)
    settings = user_settings(warn, ignored=no_settings)
    if project is not None:
        type_, options = at_project(connect().project(project), several(type_), options)
    types, completed = with_defaults(settings, [type_] if type_ else [], options, None)
    only_words = options.get("read_only") or (
        bool(types) and _takes_only_words(home, credentials, types[0], several(completed.get("to")))
    )
    directory = directory_of(repo, needed=not (last or resume or only_words))
    is_interactive = sys.stdin.isatty() and sys.stdout.isatty() and not (print_ or as_json)
    if resume and id_ is None and (dry_run or not is_interactive):
        raise UsageError("--resume needs an id here: see `zenmesh conversation list`")
    if is_interactive and not dry_run:
        from frontends.cli.first_steps.first_chat import offer_agent, offer_node

        _check_terminal(apply=apply)
        if is_home(home) and not credentials:
            offer_node(home)
            if not (last or resume or completed.get("to")):
                offer_agent(home, next(iter(types), None))
        if not only_words:
            offer_personal(settings, lambda: connect().status())
    options["checks"] = "always" if check and not is_interactive else "changes"  # a script relies on the exit code
    if to:  # it passes the blocks of this moment, and no later one
        options["despite_block"] = connect().status().get("blocked", [])
    wishes = Wishes(directory, type_, options, plan, files, only_words, settings, start_in=_start_in(directory))
    text = " ".join(words)
    if from_ is not None:
        from frontends.cli.first_steps import handover

        outbound = handover.prepared(from_, wishes)
        if dry_run:
            handover.show_all(outbound)
        elif not handover.agreed(connect(), outbound, wishes, asks=is_interactive):
            return 0
    if dry_run:
        _show_files(connect(), wishes, id_)
        return 0
    if not is_interactive:
        from frontends.cli.work.tasks import wait

        task = _send(connect(), wishes, id_, text)
        return wait(task, apply=apply, home=home, credentials=credentials, as_json=as_json)
    import asyncio

    from frontends.chat.app import Chat

    async def run() -> None:
        await Chat(connect, wishes).run(last or resume, id_, text)

    asyncio.run(run())
    return 0


def _check_terminal(*, apply: bool) -> None:
    if apply:
        raise UsageError("--apply needs -p; in the chat, /apply takes the changes")
    if os.environ.get("TERM") in ("dumb", "unknown"):
        raise UsageError("this terminal cannot move its cursor: use `zenmesh chat -p TEXT`")


def _takes_only_words(home: str | None, credentials: str | None, type_: str, to: Sequence[str]) -> bool:
    from zenmesh.conversation.offers import takes_only_words

    with suppress(ZenmeshError):  # the chat reports the error later
        return takes_only_words(node_of(home, credentials), type_, to)
    return False


def directory_of(repo: str | None, *, needed: bool) -> Path:
    """Return `repo` if given, else the top of the current git repository. A resumed conversation needs none."""
    from zenmesh.files import DirectoryError
    from zenmesh.files.git import git

    if repo == "":
        raise UsageError("the name of the directory is empty; the current directory is '.'")
    named = Path(repo or ".").expanduser()
    try:
        top = git.top_of(named)
    except DirectoryError as error:
        if needed or repo:
            raise UsageError(f"{error}. The chat works on a git repository: go to one, or run `git init`") from None
        top = named
    return (named if repo else top).resolve()


def _start_in(directory: Path) -> str:
    """Return the path from `directory` down to the current one, or nothing."""
    with suppress(OSError, ValueError):
        path = "/".join(Path.cwd().relative_to(directory).parts)
        return path if path.isprintable() and len(path) <= 256 else ""
    return ""


def _show_files(node: Client, wishes: Wishes, id_: str | None) -> None:
    """List the files that the next turn would send."""
    from frontends.cli.work.task_changes import show_preview

    conversation = wishes.new(node, wishes.type or "") if id_ is None else wishes.resumed(node, id_)
    if not wishes.only_words:
        _name_what_stays(conversation, wishes, "")
    continues = None if conversation.task is None else conversation.task.id
    show_preview(node.preview(continues=continues, **conversation.options), as_json=False)


def _with_piped(text: str) -> str:
    mode = os.fstat(sys.stdin.fileno()).st_mode
    if text == "-" or not (text or sys.stdin.isatty()):
        return sys.stdin.buffer.read().decode(errors="replace").rstrip()
    if not (stat.S_ISFIFO(mode) or stat.S_ISREG(mode)):
        return text
    if not select.select([sys.stdin], [], [], PIPE_S)[0]:
        warn(f"nothing came on standard input within {PIPE_S:g} s, so only the prompt is sent")
        return text
    return f"{text}\n\n{sys.stdin.buffer.read().decode(errors='replace')}".rstrip()


def _send(node: Client, wishes: Wishes, id_: str | None, typed: str) -> str:
    """Send `typed` and the piped input as a turn, and return its id. Without any, return that of the last turn."""
    if typed.split() in (["/pr"], ["/pr", "fix"]):
        raise UsageError("a script has commands for that: `zenmesh pr show` and `zenmesh pr fix`")
    text = _with_piped(typed)
    if id_ is not None:
        conversation = wishes.resumed(node, id_)
    elif not text:
        raise UsageError("the prompt is missing: `zenmesh chat -p TEXT`. The chat itself needs a terminal")
    else:
        conversation = begin(node, wishes)
    if text and not wishes.only_words:
        _name_what_stays(conversation, wishes, typed)
    task = conversation.send(text, attach=wishes.attach, plan=wishes.plan) if text else conversation.task
    assert task is not None
    return task.id


def begin(node: Client, wishes: Wishes) -> Conversation:
    """Return a new conversation with the only coding agent that fits. Nobody can be asked here."""
    from zenmesh.conversation.offers import coding_offers

    types = sorted({offer.type for offer in coding_offers(node, wishes.type, several(wishes.options.get("to")))})
    if len(types) > 1:
        raise UsageError(f"several coding agents are on offer: add --type with one of {', '.join(types)}")
    return wishes.new(node, types[0])


def _name_what_stays(conversation: Conversation, wishes: Wishes, typed: str) -> None:
    """Nobody can be asked here. So follow her earlier answers, and name the files that a chat would offer."""
    from zenmesh.conversation.mentions import include_instructions, missing_files

    if conversation.id is not None and conversation.info()["directory"] != str(wishes.directory):
        return
    for name in include_instructions(conversation, wishes.directory):
        warn(f"git ignores {name}, so it stays here: --include sends it")
    for path in missing_files(conversation, wishes.directory, typed):
        if path.resolve() not in map(Path.resolve, wishes.attach):
            warn(f"the agent does not get {path}: --attach sends it")
