"""The chat's slash commands. All other input is sent to the agent, including the agent's own commands."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Literal, NamedTuple

from rich.table import Table

from frontends.coding.chat.choice import Choice, Option
from frontends.coding.chat.drawing import BLANK, Marked, plain
from frontends.coding.chat.facts import show_cost, show_status
from frontends.coding.chat.talk import ChatController
from frontends.coding.chat.user import ChatUser
from zenmesh import UsageError
from zenmesh.client.submission import MAX_ATTACHMENTS
from zenmesh.coding.conversation import commands as shared
from zenmesh.coding.conversation.mentions import file_named

EXITS = ("/exit", "/quit")
KEYS = {
    "enter": "send the message; while the agent is working, this steers it",
    "esc": "interrupt the agent, keeping its work",
    "alt+enter": "insert a new line; also ctrl+j, or \\ before enter",
    "↑ ↓ ctrl+r": "browse or search earlier prompts",
    "tab": "complete a command, or a file name after @",
    "shift+tab": "toggle plan mode",
    "ctrl+g": "edit the prompt in $EDITOR",
    "ctrl+z": "suspend the chat; resume it with fg",
    "ctrl+d": "exit; a running turn continues",
}


async def _shared(command: shared.Command, talk: ChatController, line: str) -> None:
    talk.view.warn_of_files_again()
    had_turns = talk.conversation.id is not None
    try:
        words = await command.run(ChatUser(talk.view, talk.conversation), talk.conversation, line)
    finally:
        await talk.follower.look_at_changes()
    if had_turns and talk.conversation.id is None:
        await talk.begin_again()
    if words:
        await talk.send_message(words)


async def _model(talk: ChatController, value: str) -> None:
    offers = await talk.require("model")
    await _choose(talk, "model", value, [offer.models for offer in offers])


async def _effort(talk: ChatController, value: str) -> None:
    offers = await talk.require("effort")
    await _choose(talk, "effort", value, [offer.efforts for offer in offers])


async def _choose(
    talk: ChatController, name: Literal["model", "effort"], value: str, offered: list[tuple[str, ...]]
) -> None:
    names, is_open = list(dict.fromkeys(one for some in offered for one in some)), not all(offered)
    if not (value or names):
        now = talk.chosen(name) or "the agent's default"
        talk.view.tell(
            f"The current {name} is {now}. Use `/{name} NAME` to choose any {name} that the agent supports"
        )
        return
    if not value:
        options = [Option(one, "current" * (one == talk.chosen(name))) for one in names]
        given = await talk.view.choose(Choice(f"Which {name}?", options, other="a name" * is_open))
        if not given:
            return
        value = given if isinstance(given, str) else names[given[0]]
    if value not in names and not is_open:
        raise UsageError(f"the {name} {value} is not available; choose one of: {', '.join(names)}")
    talk.conversation.options[name] = value
    talk.view.tell(f"Set the {name} to {value}, starting with the next turn")


async def _plan(talk: ChatController, text: str) -> None:
    await talk.require("plan")
    if talk.follower.runs and (text or (talk.plans and not talk.options.plan)):
        raise UsageError(
            "cannot change the mode while a turn is running: wait for it to finish, or press esc to interrupt it"
        )
    talk.switch_plan(bool(text) or not talk.plans)
    if text:
        await talk.send(text)


async def _attach(talk: ChatController, name: str) -> None:
    if not name:
        talk.options.attach = []
        talk.view.tell("No files are attached. Use `/attach FILE` to send a file with your next message")
        return
    if (path := file_named(name, Path())) is None:
        raise UsageError(f"{name} is not a file")
    if len(talk.options.attach) >= MAX_ATTACHMENTS:
        raise UsageError(f"at most {MAX_ATTACHMENTS} files can be attached")
    talk.options.attach.append(path)
    talk.view.tell(f"{path.name} will be sent with your next message")


async def _new(talk: ChatController, text: str) -> None:
    if await talk.begin() and text:
        await talk.send(text)


async def _resume(talk: ChatController, id_: str) -> None:
    await talk.resume(id_ or None)


async def _help(talk: ChatController, _: str) -> None:
    table = Table.grid(padding=(0, 2))
    table.add_column(style="cyan", overflow="fold")
    table.add_column(overflow="fold")
    for name, command in COMMANDS.items():
        table.add_row(plain(f"{name} {command.argument}"), command.help)
    table.add_row(EXITS[0], "exit the chat")
    table.add_row("/…", "send any other command, such as /compact, to the agent")
    table.add_row("!COMMAND", "run a command in your shell")
    table.add_row("!!COMMAND", "run a command and offer its output to the agent; !! alone repeats the last command")
    for row in [("", ""), *KEYS.items()]:
        table.add_row(*row)
    talk.view.print(BLANK, Marked("  ", table))


class Command(NamedTuple):
    """A slash command. `run` is called with the rest of the line."""

    run: Callable[[ChatController, str], Awaitable[None]]
    argument: str
    help: str


COMMANDS = {
    **{f"/{name}": Command(partial(_shared, one), one.argument, one.help) for name, one in shared.COMMANDS.items()},
    "/plan": Command(_plan, "[TEXT]", "have the agent write a plan and wait for your approval"),
    "/model": Command(_model, "[NAME]", "choose the model"),
    "/effort": Command(_effort, "[LEVEL]", "choose the model's reasoning effort"),
    "/attach": Command(_attach, "FILE", "attach an image or document to your next message"),
    "/status": Command(show_status, "", "show the status of the agent and the conversation"),
    "/cost": Command(show_cost, "", "show token usage and cost for each turn"),
    "/new": Command(_new, "", "start a new conversation"),
    "/resume": Command(_resume, "[ID]", "resume an earlier conversation"),
    "/help": Command(_help, "", "list commands and keyboard shortcuts"),
}
_ALIASES = {"/clear": "/new"}


def command_of(line: str) -> tuple[Command, str] | None:
    """Split a line into a chat command and its argument.

    Return None if the line does not start with a chat command.
    """
    name, *rest = line.split(maxsplit=1) or [""]
    command = COMMANDS.get(_ALIASES.get(name, name))
    return None if command is None else (command, "".join(rest).strip())
