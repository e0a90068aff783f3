"""The slash commands of the chat. Any other line goes to the agent, including the agent's own commands."""

from __future__ import annotations

import re
import shlex
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Literal, NamedTuple, TypeVar

from prompt_toolkit.completion import CompleteEvent, Completer, Completion, PathCompleter
from prompt_toolkit.document import Document
from rich.table import Table

from frontends.chat.choice import Choice, Option
from frontends.chat.drawing import BLANK, Marked, note, plain
from frontends.chat.facts import show_cost, show_status
from frontends.chat.follower import change_rows
from frontends.chat.patches import show_patch
from frontends.chat.talk import Talk
from frontends.cli.console import harmless
from wire.text import counted, shortened
from zenmesh import OperationFailed, UsageError
from zenmesh._async import in_thread
from zenmesh._submission import MAX_ATTACHMENTS
from zenmesh.files import Conflict

if TYPE_CHECKING:
    from zenmesh.files import Branch, Change

Result = TypeVar("Result")

MAX_PATCH = 16 << 20  # bytes
FILES = 40  # the most files that /apply and /undo name
PROMPT = 100  # characters of a prompt in the list of /rewind

EXITS = ("/exit", "/quit")
KEYS = {
    "enter": "send; while the agent works, this steers it",
    "esc": "interrupt the agent; its work is kept",
    "alt+enter": "new line; also ctrl+j, or \\ before enter",
    "↑ ↓ ctrl+r": "earlier prompts",
    "tab": "complete a command, or a path after @",
    "shift+tab": "plan mode on or off",
    "ctrl+g": "write the prompt in $EDITOR",
    "ctrl+z": "go to your shell; fg returns",
    "ctrl+d": "leave; a turn that runs goes on",
}


async def _with_warnings(talk: Talk, activity: str, work: Callable[[], Result]) -> Result:
    """Work on the agent's files, and show all warnings again: without one, the user trusts the outcome."""
    talk.view.warned.clear()
    with talk.view.busy(activity):
        return await in_thread(work)


async def _diff(talk: Talk, path: str) -> None:
    patch = await _with_warnings(talk, "Comparing", lambda: talk.conversation.diff(limit=MAX_PATCH))
    task = talk.conversation.task.id[:8] if talk.conversation.task else "last"
    path = path.removeprefix("@").removeprefix("./")
    nothing = "no changes to apply" + f" in a file whose name has {path}" * bool(path and patch)
    talk.view.print(*(list(show_patch(patch, path, task)) or [BLANK, note(nothing)]))
    if len(patch) >= MAX_PATCH:
        talk.view.tell(f"there are more changes: `zenmesh task diff {task}` has all", "yellow")
    await talk.follower.look_at_changes()


async def _apply(talk: Talk, line: str) -> None:
    paths, conflicts = _words(line)
    paths = [path.removeprefix("@") for path in paths]  # Tab completes a path after an @
    changes = await _write(talk, f"/apply {line}", lambda: talk.conversation.apply(conflicts=conflicts, paths=paths))
    unfinished = "The agent still works, so this may be unfinished. " * talk.follower.runs
    _show(talk, changes, f"Applied {counted(len(changes), 'file')}. {unfinished}/undo takes it back", "no changes")


async def _undo(talk: Talk, line: str) -> None:
    words, conflicts = _words(line)
    if words:
        raise UsageError("/undo takes nothing, or --conflicts")
    changes = await _write(talk, "/undo", lambda: talk.conversation.undo(conflicts=conflicts))
    nothing = "The last apply is taken back. Your files had nothing of it"
    _show(talk, changes, f"Restored {counted(len(changes), 'file')}", nothing)


async def _rewind(talk: Talk, line: str) -> None:
    words, conflicts = _words(line)
    if len(words) > 1 or not all(word.isdecimal() and len(word) < 6 for word in words):
        raise UsageError("/rewind takes a number of turns, or nothing")
    with talk.view.busy("Asking your node"):
        turns = (await in_thread(talk.conversation.lineage))[::-1]
    if not turns:
        raise UsageError("the conversation has no turn yet")
    options = [Option(shortened(" ".join(turn["prompt"].split()), PROMPT)) for turn in turns]
    chosen = (
        [int(words[0]) - 1] if words else await talk.view.choose(Choice("Go back to before which turn?", options))
    )
    if not isinstance(chosen, list) or not chosen:
        return
    count = chosen[0] + 1
    changes = await _write(talk, f"/rewind {count}", lambda: talk.conversation.rewind(count, conflicts=conflicts))
    done = f"Took back {counted(count, 'turn')}"
    _show(talk, changes, f"{done}, and restored {counted(len(changes), 'file')}", done)
    if talk.conversation.id is None:
        await talk.begin_again()
    # The last turn's diff lacks what was applied before it, so each turn is named.
    diffs = ", ".join(f"`zenmesh task diff {turn['id'][:8]}`" for turn in reversed(turns[:count]))
    talk.view.tell(f"You can still read what was taken back: {diffs}")


def _words(line: str) -> tuple[list[str], bool]:
    """Split the rest of a command as a shell does. Return its words, and whether it has --conflicts."""
    try:
        words = shlex.split(line)
    except ValueError as error:
        raise UsageError(f"{str(error).lower()}: put a name with an apostrophe in double quotes") from None
    if unknown := [word for word in words if word.startswith("--") and word != "--conflicts"]:
        raise UsageError(f"there is no option {unknown[0]}, only --conflicts")
    return [word for word in words if word != "--conflicts"], "--conflicts" in words


async def _write(talk: Talk, command: str, write: Callable[[], Result]) -> Result:
    """Change the user's files. With --conflicts, `command` would get past a conflict."""
    try:
        return await _with_warnings(talk, "Writing your files", write)
    except Conflict as error:
        raise OperationFailed(f"{error}. `{command.strip()} --conflicts` writes the rest and marks these") from error
    finally:
        await talk.follower.look_at_changes()


def _show(talk: Talk, changes: list[Change], summary: str, nothing: str) -> None:
    if changes:
        talk.view.print(BLANK, Marked("✔ ", plain(summary), "green"), *change_rows(changes, FILES))
    else:
        talk.view.tell(nothing)


async def _commit(talk: Talk, line: str) -> None:
    message = commit_message(line)
    branch = await _write(talk, "/apply", lambda: talk.conversation.commit(message))
    if branch.commits:
        _show_commits(talk, f"Made {counted(len(branch.commits), 'commit')} on {branch.name}", branch)
    else:
        talk.view.tell("there is nothing of the agent's to commit")
    if left := talk.follower.changes:
        talk.view.tell(f"You have taken back the changes of {counted(len(left), 'file')}. /apply brings them again")


def commit_message(line: str) -> str:
    """Return the message of `/commit LINE`. It may be written as for git: `-m "MESSAGE"`."""
    message = re.sub(r"\A-m\s+", "", line)
    if message.startswith("-"):
        raise UsageError(f"/commit has no option {message.split()[0]}: it takes a message, or nothing")
    return quoted[2] if (quoted := re.fullmatch(r"""(["'])((?:(?!\1).)*)\1""", message, re.DOTALL)) else message


async def _branch(talk: Talk, name: str) -> None:
    if not name:
        raise UsageError("name the branch: /branch NAME")
    branch = await _with_warnings(talk, "Writing the branch", lambda: talk.conversation.branch(name))
    if branch.commits:
        _show_commits(talk, f"Branch {branch.name} has {counted(len(branch.commits), 'commit')}", branch)
    else:
        talk.view.tell("no changes, so no branch was made")


async def _pr(talk: Talk, line: str) -> None:
    from bootstrap.pulls.pull import Pull, publish
    from bootstrap.pulls.sources import conversation_work

    to, work = await _with_warnings(talk, "Writing the branch", lambda: conversation_work(talk.conversation, line))
    if not work.tip:
        talk.view.tell("no changes, so no pull request was made")
        return
    with talk.view.busy(f"Comparing with {to.target.name}"):
        pull = await in_thread(lambda: Pull(to, work))
    for text in (*(f"Before the push: {one.text}" for one in pull.concerns), *pull.news()):
        talk.view.tell(text, "yellow")
    if pull.concerns and await talk.view.choose(Choice(f"Push it {to}?", [Option("No"), Option("Yes")])) != [1]:
        talk.view.tell("Nothing was pushed")
        return
    with talk.view.busy(f"Pushing to {to.source.name}"):
        (saved,) = await in_thread(lambda: publish([pull]))
    done = f"{'Opened' if saved['opened'] else 'Updated'} the pull request into {saved['base']}: {saved['url']}"
    talk.view.print(BLANK, Marked("✔ ", plain(done), "green"))


def _show_commits(talk: Talk, title: str, branch: Branch) -> None:
    rows = (Marked(f"  {id_[:8]}  ", plain(text), "yellow") for id_, text in branch.commits)
    talk.view.print(BLANK, Marked("✔ ", plain(title), "green"), *rows)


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
    path = _file(name)
    if len(talk.wishes.attach) >= MAX_ATTACHMENTS:
        raise UsageError(f"at most {MAX_ATTACHMENTS} files can be attached")
    talk.wishes.attach.append(path)
    talk.view.tell(f"{path.name} goes with your next words")


def _file(name: str) -> Path:
    """Return the path of a typed file name. A terminal adds quotes or escapes if a file is dropped on it."""
    for spelling in (name, name.strip("'\""), name.replace("\\ ", " ")):
        if (path := Path(spelling).expanduser()).is_file():
            return path
    raise UsageError(f"{name} is not a file")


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
    for row in [("", ""), *KEYS.items()]:
        table.add_row(*row)
    talk.view.print(BLANK, Marked("  ", table))


class Command(NamedTuple):
    """A slash command. `run` gets the rest of the line."""

    run: Callable[[Talk, str], Awaitable[None]]
    argument: str
    help: str


COMMANDS = {
    "/diff": Command(_diff, "[PATH]", "show the changes that are not applied"),
    "/apply": Command(_apply, "[PATH…]", "merge them into your files"),
    "/undo": Command(_undo, "", "take the last apply back"),
    "/commit": Command(_commit, "[MESSAGE]", "apply them, and commit the agent's work on your branch"),
    "/rewind": Command(_rewind, "[N]", "take back the last turns, with their changes"),
    "/branch": Command(_branch, "NAME", "put the agent's commits on a git branch"),
    "/pr": Command(_pr, "[BRANCH]", "push them, and open or update a pull request"),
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


class Completions(Completer):
    """Completes commands, the file of /attach, and a path in `directory` after an @."""

    def __init__(self, directory: Path) -> None:
        self._in_repository = PathCompleter(get_paths=lambda: [str(directory)])
        self._anywhere = PathCompleter(expanduser=True)

    def get_completions(self, document: Document, complete_event: CompleteEvent) -> Iterator[Completion]:
        text, word = document.text_before_cursor, document.get_word_before_cursor(WORD=True)
        if text.startswith("/attach "):
            yield from self._paths(self._anywhere, text.removeprefix("/attach "), complete_event)
        elif word.startswith("@"):
            yield from self._paths(self._in_repository, word[1:], complete_event)
        elif text.startswith("/"):
            for name, help_ in {**{name: one.help for name, one in COMMANDS.items()}, EXITS[0]: "leave"}.items():
                if name.startswith(text):
                    yield Completion(name, -len(text), display_meta=help_)

    def _paths(self, completer: Completer, beginning: str, event: CompleteEvent) -> Iterator[Completion]:
        for found in completer.get_completions(Document(beginning), event):
            name = harmless(found.display_text)
            yield Completion(harmless(found.text) + "/" * name.endswith("/"), found.start_position, display=name)
