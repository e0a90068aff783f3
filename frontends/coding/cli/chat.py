"""`zenmesh chat`: chat with a coding agent about the current repository."""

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

from frontends.cli.asking import node_of, warn
from frontends.cli.options import CredentialsOption, JsonOption, NodeOption, argument, option
from frontends.cli.work import task_options as shared
from frontends.cli.work.trust import ask_for_lender
from frontends.coding.cli.user_settings import NoSettingsOption, offer_personal
from wire.errors import ConfigError, NotRunning
from zenmesh import Client, TaskOptions, UsageError, ZenmeshError
from zenmesh.client.projects import at_project
from zenmesh.client.restrictions import user_settings, with_defaults
from zenmesh.client.submission import as_list
from zenmesh.client.target import is_home
from zenmesh.coding.presets import MOVABLE, listed

if TYPE_CHECKING:
    from zenmesh import Conversation
    from zenmesh.coding.conversation.opening import ConversationOptions

PIPE_S = 3.0  # how long to wait for piped input if the command line also has a prompt


@shared.with_task_options
def chat(
    words: Annotated[
        list[str] | None,
        argument("TEXT", "The first prompt. With --resume, you can put a conversation ID before the prompt."),
    ] = None,
    last: Annotated[bool, option("--continue -c", "Continue the latest conversation on this branch.")] = False,
    resume: Annotated[bool, option("--resume -r", "Resume a conversation, by ID or from a list.")] = False,
    print_: Annotated[bool, option("--print -p", "Print the response to TEXT and exit.")] = False,
    type_: Annotated[str | None, option("--type TYPE", "Use this agent type, if several are available.")] = None,
    to: shared.ToOption = None,
    repo: Annotated[
        str | None, option("--repo DIR", "Send this directory. Default: the whole current repository.")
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
    apply: Annotated[bool, option("--apply", "Merge the changes into your files. Requires -p.")] = False,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
    no_settings: NoSettingsOption = False,
    from_: Annotated[
        str | None, option("--from AGENT[:ID]", f"Import and continue a local {listed(MOVABLE)} conversation.")
    ] = None,
    dry_run: Annotated[bool, option("--dry-run", "List what would be sent, without sending it.")] = False,
    *,
    options: TaskOptions,
    project: shared.ProjectOption = None,
) -> int:
    """Chat with a coding agent about this repository."""
    from zenmesh.coding.conversation.opening import ConversationOptions

    if last and resume:
        raise UsageError("--continue cannot be used with --resume")
    if from_ is not None and (last or resume):
        raise UsageError("--from starts a new conversation, so it cannot be used with --continue or --resume")
    if dry_run and as_json:
        raise UsageError(
            "--dry-run cannot be used with --json here: use `zenmesh task submit --dry-run --json` instead"
        )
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
        type_, options = at_project(connect().project(project), as_list(type_), options)
    types, completed = with_defaults(settings, [type_] if type_ else [], options, None)
    if not (last or resume or dry_run or print_ or as_json):
        with suppress(NotRunning, ConfigError):  # a first chat offers to start the node below
            options["to"] = ask_for_lender(connect(), types, completed, home) or options["to"]
    only_words = options.get("read_only") or (
        bool(types) and _takes_only_words(home, credentials, types[0], as_list(completed.get("to")))
    )
    directory = directory_of(repo, needed=not (last or resume or only_words))
    is_interactive = sys.stdin.isatty() and sys.stdout.isatty() and not (print_ or as_json)
    if resume and id_ is None and (dry_run or not is_interactive):
        raise UsageError(
            "--resume requires a conversation ID in non-interactive mode: see `zenmesh conversation list`"
        )
    if is_interactive and not dry_run:
        from frontends.coding.cli.first_chat import offer_agent, offer_node

        _check_terminal(apply=apply)
        if is_home(home) and not credentials:
            offer_node(home)
            if not (last or resume or completed.get("to")):
                offer_agent(home, next(iter(types), None))
        if not only_words:
            offer_personal(settings, lambda: connect().status())
    # Scripts rely on the exit code, so always run the check.
    options["checks"] = "always" if check and not is_interactive else "changes"
    if to:  # --to overrides the blocks that exist now, but not later ones
        options["despite_block"] = connect().status().get("blocked", [])
    chat_options = ConversationOptions(
        directory, type_, options, plan, files, only_words, settings, start_in=_start_in(directory)
    )
    text = " ".join(words)
    if from_ is not None:
        from frontends.coding.cli import handover

        outbound = handover.prepared(from_, chat_options)
        if dry_run:
            handover.show_all(outbound)
        elif not handover.agreed(connect(), outbound, chat_options, asks=is_interactive):
            return 0
    if dry_run:
        _show_files(connect(), chat_options, id_)
        return 0
    if not is_interactive:
        from frontends.cli.work.tasks import wait

        task = _send(connect(), chat_options, id_, text)
        return wait(task, apply=apply, home=home, credentials=credentials, as_json=as_json)
    import asyncio

    from frontends.coding.chat.app import Chat

    async def run() -> None:
        await Chat(connect, chat_options).run(last or resume, id_, text)

    asyncio.run(run())
    return 0


def _check_terminal(*, apply: bool) -> None:
    if apply:
        raise UsageError("--apply requires -p. In an interactive chat, use /apply to apply the changes")
    if os.environ.get("TERM") in ("dumb", "unknown"):
        raise UsageError("this terminal does not support cursor movement: use `zenmesh chat -p TEXT` instead")


def _takes_only_words(home: str | None, credentials: str | None, type_: str, to: Sequence[str]) -> bool:
    from zenmesh.coding.conversation.offers import accepts_no_files

    with suppress(ZenmeshError):  # the chat reports the error later
        return accepts_no_files(node_of(home, credentials), type_, to)
    return False


def directory_of(repo: str | None, *, needed: bool) -> Path:
    """Return `repo` if given, otherwise the root of the current git repository.

    If `needed` is false, the current directory does not have to be in a repository. This is the case when a
    conversation is resumed.
    """
    from zenmesh.files import DirectoryError
    from zenmesh.files.git import git

    if repo == "":
        raise UsageError("the directory name is empty: use '.' for the current directory")
    named = Path(repo or ".").expanduser()
    try:
        top = git.top_of(named)
    except DirectoryError as error:
        if needed or repo:
            raise UsageError(
                f"{error}. The chat requires a git repository: change to one, or run `git init`"
            ) from None
        top = named
    return (named if repo else top).resolve()


def _start_in(directory: Path) -> str:
    """Return the current directory relative to `directory`, or "" if there is no usable relative path."""
    with suppress(OSError, ValueError):
        path = "/".join(Path.cwd().relative_to(directory).parts)
        return path if path.isprintable() and len(path) <= 256 else ""
    return ""


def _show_files(node: Client, chat_options: ConversationOptions, id_: str | None) -> None:
    """List the files that the next turn would send."""
    from frontends.coding.cli.task_changes import show_preview

    conversation = chat_options.new(node, chat_options.type or "") if id_ is None else chat_options.resumed(node, id_)
    if not chat_options.only_words:
        _warn_of_unsent_files(conversation, chat_options, "")
    continues = None if conversation.task is None else conversation.task.id
    show_preview(node.preview(continues=continues, **conversation.options), as_json=False)


def _with_piped(text: str) -> str:
    mode = os.fstat(sys.stdin.fileno()).st_mode
    if text == "-" or not (text or sys.stdin.isatty()):
        return sys.stdin.buffer.read().decode(errors="replace").rstrip()
    if not (stat.S_ISFIFO(mode) or stat.S_ISREG(mode)):
        return text
    if not select.select([sys.stdin], [], [], PIPE_S)[0]:
        warn(f"no data arrived on standard input within {PIPE_S:g} s, so only the prompt is sent")
        return text
    return f"{text}\n\n{sys.stdin.buffer.read().decode(errors='replace')}".rstrip()


def _send(node: Client, chat_options: ConversationOptions, id_: str | None, typed: str) -> str:
    """Send the prompt `typed`, together with any piped input, as a new turn. Return the turn's ID.

    When a conversation is resumed without a prompt, nothing is sent, and the ID of its last turn is returned.
    """
    if typed.split() in (["/pr"], ["/pr", "fix"]):
        raise UsageError("/pr works only in an interactive chat: use `zenmesh pr show` or `zenmesh pr fix` instead")
    text = _with_piped(typed)
    if id_ is not None:
        conversation = chat_options.resumed(node, id_)
    elif not text:
        raise UsageError("no prompt given: run `zenmesh chat -p TEXT`. An interactive chat requires a terminal")
    else:
        conversation = begin(node, chat_options)
    if text and not chat_options.only_words:
        _warn_of_unsent_files(conversation, chat_options, typed)
    task = conversation.send(text, attach=chat_options.attach, plan=chat_options.plan) if text else conversation.task
    assert task is not None
    return task.id


def begin(node: Client, options: ConversationOptions) -> Conversation:
    """Start a conversation without prompting the user. Exactly one coding agent must match the options."""
    from zenmesh.coding.conversation.offers import coding_offers

    types = sorted({offer.type for offer in coding_offers(node, options.type, as_list(options.options.get("to")))})
    if len(types) > 1:
        raise UsageError(f"several coding agents are available: specify --type with one of {', '.join(types)}")
    return options.new(node, types[0])


def _warn_of_unsent_files(conversation: Conversation, chat_options: ConversationOptions, typed: str) -> None:
    """Warn about instruction files and mentioned files that will not be sent to the agent.

    This function never prompts. If the user agreed to send a file in an earlier interactive chat, that choice still
    applies.
    """
    from zenmesh.coding.conversation.mentions import include_instructions, missing_files

    if conversation.id is not None and conversation.info()["directory"] != str(chat_options.directory):
        return
    for name in include_instructions(conversation, chat_options.directory):
        warn(f"{name} is ignored by git and is not sent: use --include to send it")
    for path in missing_files(conversation, chat_options.directory, typed):
        if path.resolve() not in map(Path.resolve, chat_options.attach):
            warn(f"{path} is not sent to the agent: use --attach to send it")
