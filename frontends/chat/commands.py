"""The slash commands of the chat. Any other line goes to the agent, including the agent's own commands."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Literal, NamedTuple

from rich.table import Table

from frontends.chat.choice import Choice, Option
from frontends.chat.drawing import BLANK, Marked, plain
from frontends.chat.facts import show_cost, show_status
from frontends.chat.talk import Talk
from frontends.chat.user import ChatUser
from zenmesh import UsageError
from zenmesh.client.submission import MAX_ATTACHMENTS
from zenmesh.conversation import commands as shared
from zenmesh.conversation.mentions import file_named

EXITS = ("/exit", "/quit")
KEYS = {
    "enter": "send; while the agent works, this steers it",
    "esc": "interrupt the agent; its work is kept",
    "alt+enter": "new line; also ctrl+j, or \\ before enter",
    "↑ ↓ ctrl+r": "earlier prompts",
    "tab": "complete a command, or a part of a file's name after @",
    "shift+tab": "plan mode on or off",
    "ctrl+g": "write the prompt in $EDITOR",
    "ctrl+z": "go to your shell; fg returns",
    "ctrl+d": "leave; a turn that runs goes on",
}


async def _shared(command: shared.Command, talk: Talk, line: str) -> None:
    talk.view.warn_of_files_again()
    had_turns = talk.conversation.id is not None
    try:
        words = await command.run(ChatUser(talk.view, talk.conversation), talk.conversation, line)
    finally:
        await talk.follower.look_at_changes()
    if had_turns and talk.conversation.id is None:
        await talk.begin_again()
    if words:
        await talk.send_words(words)


async def _model(talk: Talk, value: str) -> None:
    offers = await talk.require("model")
    await _choose(talk, "model", value, [offer.models for offer in offers])


async def _effort(talk: Talk, value: str) -> None:
    offers = await talk.require("effort")
    await _choose(talk, "effort", value, [offer.efforts for offer in offers])


async def _choose(talk: Talk, name: Literal["model", "effort"], value: str, offered: list[tuple[str, ...]]) -> None:
    names, is_open = list(dict.fromkeys(one for some in offered for one in some)), not all(offered)
    if not (value or names):
        now = talk.chosen(name) or "the agent's default"
        talk.view.tell(f"The {name} is {now}. `/{name} NAME` chooses any that the agent knows")
        return
    if not value:
        options = [Option(one, "now" * (one == talk.chosen(name))) for one in names]
        given = await talk.view.choose(Choice(f"Which {name}?", options, other="its name" * is_open))
        if not given:
            return
        value = given if isinstance(given, str) else names[given[0]]
    if value not in names and not is_open:
        raise UsageError(f"the {name} {value} is not on offer; there are: {', '.join(names)}")
    talk.conversation.options[name] = value
    talk.view.tell(f"The {name} is {value} from the next turn on")


async def _plan(talk: Talk, text: str) -> None:
    await talk.require("plan")
    if talk.follower.runs and (text or (talk.plans and not talk.wishes.plan)):
        raise UsageError("the turn that runs keeps its mode: wait for its end, or interrupt it with esc")
    talk.switch_plan(bool(text) or not talk.plans)
    if text:
        await talk.send(text)


async def _attach(talk: Talk, name: str) -> None:
    if not name:
        talk.wishes.attach = []
        talk.view.tell("Nothing is attached. `/attach FILE` sends a file with your next words")
        return
    if (path := file_named(name, Path())) is None:
        raise UsageError(f"{name} is not a file")
    if len(talk.wishes.attach) >= MAX_ATTACHMENTS:
        raise UsageError(f"at most {MAX_ATTACHMENTS} files can be attached")
    talk.wishes.attach.append(path)
    talk.view.tell(f"{path.name} goes with your next words")


async def _new(talk: Talk, text: str) -> None:
    if await talk.begin() and text:
        await talk.send(text)


async def _resume(talk: Talk, id_: str) -> None:
    await talk.resume(id_ or None)


async def _help(talk: Talk, _: str) -> None:
    table = Table.grid(padding=(0, 2))
    table.add_column(style="cyan", overflow="fold")
    table.add_column(overflow="fold")
    for name, command in COMMANDS.items():
        table.add_row(plain(f"{name} {command.argument}"), command.help)
    table.add_row(EXITS[0], "leave")
    table.add_row("/…", "other commands go to the agent, such as /compact")
    table.add_row("!COMMAND", "run it in your own shell")
    table.add_row("!!COMMAND", "run it, and offer its output to the agent; !! repeats the last one")
    for row in [("", ""), *KEYS.items()]:
        table.add_row(*row)
    talk.view.print(BLANK, Marked("  ", table))


class Command(NamedTuple):
    """A slash command. `run` gets the rest of the line."""

    run: Callable[[Talk, str], Awaitable[None]]
    argument: str
    help: str


COMMANDS = {
    **{f"/{name}": Command(partial(_shared, one), one.argument, one.help) for name, one in shared.COMMANDS.items()},
    "/plan": Command(_plan, "[TEXT]", "have the agent plan first, and wait for your approval"),
    "/model": Command(_model, "[NAME]", "choose the model"),
    "/effort": Command(_effort, "[LEVEL]", "choose how long the model thinks"),
    "/attach": Command(_attach, "FILE", "send an image or a document with your next words"),
    "/status": Command(show_status, "", "show the agent, the conversation and what it waits for"),
    "/cost": Command(show_cost, "", "show the tokens and the cost of each turn"),
    "/new": Command(_new, "", "begin another conversation"),
    "/resume": Command(_resume, "[ID]", "go to an earlier conversation"),
    "/help": Command(_help, "", "list commands and keys"),
}
_ALIASES = {"/clear": "/new"}


def command_of(line: str) -> tuple[Command, str] | None:
    """Return the command that a line begins with, and the rest."""
    name, *rest = line.split(maxsplit=1) or [""]
    command = COMMANDS.get(_ALIASES.get(name, name))
    return None if command is None else (command, "".join(rest).strip())
