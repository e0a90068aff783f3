"""The slash commands that zenmesh handles itself. Any other slash command is forwarded to the agent."""

from __future__ import annotations

from pathlib import Path

from acp import schema

from frontends.coding.acp.editor import Editor
from frontends.coding.acp.user import EditorUser
from zenmesh import Conversation, UsageError
from zenmesh.coding.conversation import commands as shared
from zenmesh.coding.conversation.words import UserMessage

COMMANDS = {  # the description, and the hint for the argument
    **{name: (one.help.capitalize(), one.argument) for name, one in shared.COMMANDS.items()},
    "follow": ("Show the rest of a turn that is still running", ""),
    "model": ("Choose the model, including models that the lender does not list", "NAME"),
}


def listed() -> schema.AvailableCommandsUpdate:
    commands = [
        schema.AvailableCommand.model_validate(
            {"name": name, "description": text, "input": {"hint": hint} if hint else None}
        )
        for name, (text, hint) in COMMANDS.items()
    ]
    return schema.AvailableCommandsUpdate(available_commands=commands)


def command_of(blocks: list[object]) -> tuple[str, str] | None:
    """Parse a zenmesh slash command into its name and argument, or return None. Raises UsageError."""
    first = next((block.text for block in blocks if isinstance(block, schema.TextContentBlock)), "")
    word, *rest = first.split(maxsplit=1) or [""]
    if not word.startswith("/") or (name := word[1:]) not in COMMANDS:
        return None
    argument, hint = "".join(rest).strip(), COMMANDS[name][1]
    if name in ("apply", "undo") and argument == "conflicts":
        argument = "--conflicts"
    if (hint == "NAME" or name not in shared.COMMANDS) and len(argument.split()) != bool(hint):
        raise UsageError(f"usage: `{f'/{name} {hint}'.strip()}`")
    return name, argument


async def run(
    name: str, argument: str, editor: Editor, conversation: Conversation, directory: Path
) -> UserMessage | None:
    """Run one of the slash commands that are available in both editors and the terminal chat.

    Return the prompt for the next turn, if the command produces one. Raises ZenmeshError.
    """
    return await shared.COMMANDS[name].run(EditorUser(editor, conversation, directory), conversation, argument)
