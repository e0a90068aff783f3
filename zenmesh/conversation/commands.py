"""The slash commands that take the work of a conversation. Chat and editor share this table."""

from __future__ import annotations

import re
import shlex
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple

from zenmesh.codes import Coded
from zenmesh.common.text import counted, shortened
from zenmesh.common.version import node_too_old
from zenmesh.conversation.conversation import Conversation
from zenmesh.conversation.offers import coding_offers
from zenmesh.conversation.user import User, waiting
from zenmesh.conversation.words import Words
from zenmesh.errors import OperationFailed, UsageError, ZenmeshError
from zenmesh.files import Conflict

PROMPT = 100  # characters of a prompt in the list of /rewind

_CONFLICTS = "--conflicts"


class Command(NamedTuple):
    """`run` gets the rest of the line, and may return words for the agent's next turn. It raises ZenmeshError."""

    run: Callable[[User, Conversation, str], Awaitable[Words | None]]
    argument: str
    help: str


async def _diff(user: User, conversation: Conversation, path: str) -> None:
    await user.show_diff(path.removeprefix("@").removeprefix("./"))


async def _apply(user: User, conversation: Conversation, line: str) -> None:
    paths, conflicts = _words(line, _CONFLICTS)
    with _advising(f"/apply {line}"):
        await user.apply([path.removeprefix("@") for path in paths], conflicts)  # Tab completes a path after an @


async def _undo(user: User, conversation: Conversation, line: str) -> None:
    words, conflicts = _words(line, _CONFLICTS)
    if words:
        raise UsageError("/undo takes nothing, or --conflicts")
    with _advising("/undo"):
        changes = await waiting(user, "Writing your files", lambda: conversation.undo(conflicts=conflicts))
    if changes:
        user.done(f"Restored {counted(len(changes), 'file')}", changes)
    else:
        user.tell("The last apply is taken back. Your files had nothing of it")


async def _rewind(user: User, conversation: Conversation, line: str) -> None:
    words, conflicts = _words(line, _CONFLICTS)
    if len(words) > 1 or not all(word.isdecimal() and len(word) < 6 for word in words):
        raise UsageError("/rewind takes a number of turns, or nothing")
    if not (turns := (await waiting(user, "Asking your node", conversation.lineage))[::-1]):
        raise UsageError("the conversation has no turn yet")
    prompts = [shortened(" ".join(turn["prompt"].split()), PROMPT) for turn in turns]
    if (
        chosen := int(words[0]) - 1 if words else await user.choose("Go back to before which turn?", prompts)
    ) is None:
        return
    count = chosen + 1
    with _advising(f"/rewind {count}"):
        changes = await waiting(user, "Writing your files", lambda: conversation.rewind(count, conflicts=conflicts))
    restored = f", and restored {counted(len(changes), 'file')}" * bool(changes)
    user.done(f"Took back {counted(count, 'turn')}{restored}", changes)
    # The last turn's diff lacks what was applied before it, so each turn is named.
    diffs = ", ".join(f"`zenmesh task diff {turn['id'][:8]}`" for turn in reversed(turns[:count]))
    user.tell(f"You can still read what was taken back: {diffs}")


async def _check(user: User, conversation: Conversation, line: str) -> Words | None:
    def require() -> None:
        client = conversation._client
        if not client._session.has("chats"):
            raise node_too_old("/check")
        if not any(offer.preset and not offer.works_on for offer in coding_offers(client, conversation.type)):
            raise UsageError("/check needs a coding agent that works on your own files")
        if conversation.id is not None and not line:
            conversation._check_ended("its files may still change")

    if line not in ("", "on", "off"):
        raise UsageError("/check takes on, off or nothing. With a space before it, it goes to the agent")
    await waiting(user, "Asking your node", require)
    if not line:
        return Words("/check")  # the node knows this prompt
    conversation.options["checks"] = "changes" if line == "on" else "never"
    user.tell("The check runs after each turn that changes files" if line == "on" else "The next turns run no check")
    return None


async def _commit(user: User, conversation: Conversation, line: str) -> Words | None:
    from zenmesh.conversation.committing import Committing

    option = re.match(r"--(no-)?hooks(\s+|\Z)", line)
    message = _commit_message(line[option.end() if option else 0 :])
    committing = Committing(user, conversation, await waiting(user, "Comparing", conversation._finished_work))
    with _advising("/apply"):
        is_done = await committing.run(message, not option[1] if option else None)
    if is_done and (left := await waiting(user, "Comparing", conversation.changes)):
        user.tell(f"You have taken back the changes of {counted(len(left), 'file')}. /apply brings them again")
    return Words(committing.prompt) if committing.prompt else None


async def _branch(user: User, conversation: Conversation, name: str) -> None:
    if not name:
        raise UsageError("name the branch: /branch NAME")
    branch = await waiting(user, "Writing the branch", lambda: conversation.branch(name))
    if branch.commits:
        user.done(f"Branch {branch.name} has {counted(len(branch.commits), 'commit')}", commits=branch.commits)
    else:
        user.tell("There are no changes, so no branch was made")


async def _pr(user: User, conversation: Conversation, line: str) -> Words | None:
    from zenmesh.conversation import feedback
    from zenmesh.conversation.publishing import publish
    from zenmesh.conversation.pulls.destination import PullRequestOptions

    if line.split() in (["fix"], ["fix", "--again"]):  # a branch of that name needs its base too
        return await feedback.request_fix(user, conversation, again=line != "fix")
    words, draft = _words(line, "--draft", "--title")
    title = ""
    if "--title" in words[:-1]:
        at = words.index("--title")
        title, words = words[at + 1], words[:at] + words[at + 2 :]
    if len(words) > 2 or any(word.startswith("-") for word in words):
        raise UsageError('write /pr [BRANCH [BASE]] [--draft] [--title "TITLE"], or /pr fix [--again]')
    if not words and not await waiting(user, "Comparing", conversation.last_work):
        await feedback.show(user, conversation)
        return None
    if not words:
        with suppress(ZenmeshError):  # there is no pull request yet, or the push meets the same error
            await feedback.show(user, conversation)
    options = PullRequestOptions("".join(words[:1]) or None, "".join(words[1:]) or None, draft=draft)
    with _advising("/apply"):
        prompt = await publish(user, conversation, options, title)
    return Words(prompt) if prompt else None


COMMANDS = {
    "diff": Command(_diff, "[PATH]", "show the changes that are not applied"),
    "apply": Command(_apply, "[PATH…]", "merge the changes into your files"),
    "undo": Command(_undo, "", "take the last apply back"),
    "check": Command(_check, "[on|off]", "run the project's check now, or switch it"),
    "commit": Command(_commit, "[MESSAGE]", "apply the changes, and commit them on your branch"),
    "rewind": Command(_rewind, "[N]", "take back the last turns, with their changes"),
    "branch": Command(_branch, "NAME", "put the agent's commits on a git branch"),
    "pr": Command(_pr, "[fix]", "show your pull request and push to it, or have the agent fix it"),
}


def _words(line: str, flag: str, *others: str) -> tuple[list[str], bool]:
    """Split the rest of a command as a shell does. Return its words without `flag`, and whether it has that."""
    try:
        words = shlex.split(line)
    except ValueError as error:
        raise UsageError(f"{str(error).lower()}: put a name with an apostrophe in double quotes") from None
    if unknown := [word for word in words if word.startswith("--") and word not in (flag, *others)]:
        raise UsageError(f"there is no option {unknown[0]}, only {' and '.join((flag, *others))}")
    return [word for word in words if word != flag], flag in words


@contextmanager
def _advising(command: str) -> Iterator[None]:
    """Name the command that gets past a conflict."""
    try:
        yield
    except Conflict as error:
        text = f"{error}. `{command.strip()} --conflicts` writes the rest and marks these"
        raise OperationFailed(Coded(error.error_code, text)) from error


def _commit_message(line: str) -> str:
    """Return the message of `/commit LINE`. It may be written as for git: `-m "MESSAGE"`."""
    message = re.sub(r"\A-m\s+", "", line)
    if message.startswith("-"):
        raise UsageError(f"/commit has no option {message.split()[0]}: it takes --hooks or --no-hooks, and a message")
    return quoted[2] if (quoted := re.fullmatch(r"""(["'])((?:(?!\1).)*)\1""", message, re.DOTALL)) else message
