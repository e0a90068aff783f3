"""The slash commands that zenmesh handles itself. Any other goes to the agent."""

from __future__ import annotations

from pathlib import Path

from acp import schema

from frontends.acp import markdown, patches
from frontends.acp.editor import Editor
from zenmesh import Conversation, UsageError
from zenmesh._async import in_thread
from zenmesh._task import ENDED

COMMANDS = {  # the description, and the hint for the argument
    "diff": ("Show the changes that you have not applied", ""),
    "apply": ("Review the changes, and apply them to your files", "[conflicts]"),
    "undo": ("Take back the last apply", "[conflicts]"),
    "branch": ("Put the agent's work on a git branch", "NAME"),
    "pr": ("Push the agent's work, and open or update a pull request", "[BRANCH [BASE]]"),
    "follow": ("Show the rest of a turn that still runs", ""),
    "model": ("Choose the model, also one that the lender does not list", "NAME"),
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
    """Return the name and the argument of a command. Raises UsageError."""
    first = next((block.text for block in blocks if isinstance(block, schema.TextContentBlock)), "")
    word, *rest = first.split(maxsplit=1) or [""]
    if not word.startswith("/") or (name := word[1:]) not in COMMANDS:
        return None
    argument, hint = "".join(rest).strip(), COMMANDS[name][1]
    if name != "pr" and not (len(argument.split()) == 1 if hint == "NAME" else argument in ("", hint.strip("[]"))):
        raise UsageError(f"write `{f'/{name} {hint}'.strip()}`")
    return name, argument


async def run(name: str, argument: str, editor: Editor, conversation: Conversation, directory: Path) -> None:
    """Run a command about the agent's work. Raises ZenmeshError."""
    if name == "undo":
        undone = await in_thread(lambda: conversation.undo(conflicts=bool(argument)))
        editor.note(
            f"Taken back:\n\n{patches.listed(undone)}" if undone else "Your files no longer had any of these changes."
        )
    elif name == "branch":
        branch = await in_thread(lambda: conversation.branch(argument))
        lines = [f"- `{id_[:8]}` {markdown.label(subject)}" for id_, subject in branch.commits]
        made = "\n".join([f"The branch {markdown.code(branch.name)} has these commits:", "", *lines])
        editor.note(made if lines else "There are no changes, so no branch was made.")
    elif name == "pr":
        await _pull_request(argument, editor, conversation)
    else:
        work = await in_thread(conversation.last_work)
        if name == "apply" and conversation.task is not None and conversation.task.info["state"] not in ENDED:
            raise UsageError("a turn still runs: wait for it with `/follow`, or stop it")
        if not (work and await patches.offer(editor, work, directory, ask=name == "apply", markers=bool(argument))):
            editor.note("There are no changes that you do not have.")


async def _pull_request(argument: str, editor: Editor, conversation: Conversation) -> None:
    from bootstrap.pulls.pull import Pull, publish
    from bootstrap.pulls.sources import conversation_work

    to, work = await in_thread(lambda: conversation_work(conversation, argument))
    if not work.tip:
        editor.note("There are no changes, so no pull request was made.")
        return
    pull = await in_thread(lambda: Pull(to, work))
    for text in (*(f"Before the push: {one.text}" for one in pull.concerns), *pull.news()):
        editor.note(markdown.label(text))
    if pull.concerns:
        call, chosen = await editor.permission(f"Push {to}", "execute", ["Push"], "Not now")
        if chosen is None:
            editor.note("Nothing was pushed.")
            return
        editor.change_call(call, "completed")
    (saved,) = await in_thread(lambda: publish([pull]))
    editor.note(f"{'Opened' if saved['opened'] else 'Updated'} the pull request: {saved['url']}")
