"""Slash commands that act on a conversation's changes, shared by the chat and editor frontends."""

from __future__ import annotations

import re
import shlex
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple

from zenmesh.codes import Coded
from zenmesh.coding.conversation.conversation import Conversation
from zenmesh.coding.conversation.offers import coding_offers
from zenmesh.coding.conversation.user import User, waiting
from zenmesh.coding.conversation.words import UserMessage
from zenmesh.common.text import counted, shortened
from zenmesh.errors import OperationFailed, UsageError, ZenmeshError
from zenmesh.files import Conflict

PROMPT = 100  # characters of each prompt shown in the /rewind menu

_CONFLICTS = "--conflicts"


class Command(NamedTuple):
    """A slash command.

    The `run` callback receives the text after the command name, and may return a prompt to send to the agent. It
    raises ZenmeshError on failure.
    """

    run: Callable[[User, Conversation, str], Awaitable[UserMessage | None]]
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
        raise UsageError("usage: /undo [--conflicts]")
    with _advising("/undo"):
        changes = await waiting(user, "Writing your files", lambda: conversation.undo(conflicts=conflicts))
    if changes:
        user.done(f"Restored {counted(len(changes), 'file')}", changes)
    else:
        user.tell(
            "Undid the last apply. Nothing had to be restored, because your files no longer contained any of its"
            " changes"
        )


async def _rewind(user: User, conversation: Conversation, line: str) -> None:
    words, conflicts = _words(line, _CONFLICTS)
    if len(words) > 1 or not all(word.isdecimal() and len(word) < 6 for word in words):
        raise UsageError("usage: /rewind [N], where N is a number of turns")
    if not (turns := (await waiting(user, "Contacting your node", conversation.lineage))[::-1]):
        raise UsageError("the conversation has no turns yet")
    prompts = [shortened(" ".join(turn["prompt"].split()), PROMPT) for turn in turns]
    if (
        chosen := int(words[0]) - 1
        if words
        else await user.choose("Which turn should be discarded, along with all later turns?", prompts)
    ) is None:
        return
    count = chosen + 1
    with _advising(f"/rewind {count}"):
        changes = await waiting(user, "Writing your files", lambda: conversation.rewind(count, conflicts=conflicts))
    restored = f" and restored {counted(len(changes), 'file')}" * bool(changes)
    user.done(f"Rewound {counted(count, 'turn')}{restored}", changes)
    # The last turn's diff omits changes that were applied before it, so list every turn.
    diffs = ", ".join(f"`zenmesh task diff {turn['id'][:8]}`" for turn in reversed(turns[:count]))
    user.tell(f"To view the discarded changes, run {diffs}")


async def _check(user: User, conversation: Conversation, line: str) -> UserMessage | None:
    def require() -> None:
        client = conversation._client
        if not any(offer.preset and not offer.works_on for offer in coding_offers(client, conversation.type)):
            raise UsageError("/check requires a coding agent that works on your own files")
        if conversation.id is not None and not line:
            conversation._check_ended("its files may still change")

    if line not in ("", "on", "off"):
        raise UsageError("usage: /check [on|off]. To send this text to the agent, start the line with a space")
    await waiting(user, "Contacting your node", require)
    if not line:
        return UserMessage("/check")  # the node handles this prompt specially
    conversation.options["checks"] = "changes" if line == "on" else "never"
    user.tell(
        "The check will run after each turn that changes files"
        if line == "on"
        else "The check is disabled for future turns"
    )
    return None


async def _commit(user: User, conversation: Conversation, line: str) -> UserMessage | None:
    from zenmesh.coding.conversation.committing import Committing

    option = re.match(r"--(no-)?hooks(\s+|\Z)", line)
    message = _commit_message(line[option.end() if option else 0 :])
    committing = Committing(user, conversation, await waiting(user, "Comparing", conversation._finished_work))
    with _advising("/apply"):
        await committing.run(message, not option[1] if option else None)
    return UserMessage(committing.prompt) if committing.prompt else None


async def _branch(user: User, conversation: Conversation, name: str) -> None:
    if not name:
        raise UsageError("a branch name is required: /branch NAME")
    branch = await waiting(user, "Writing the branch", lambda: conversation.branch(name))
    if branch.commits:
        user.done(f"Branch {branch.name} has {counted(len(branch.commits), 'commit')}", commits=branch.commits)
    else:
        user.tell("There are no changes, so no branch was created")


async def _pr(user: User, conversation: Conversation, line: str) -> UserMessage | None:
    from zenmesh.coding.conversation import feedback
    from zenmesh.coding.conversation.publishing import publish
    from zenmesh.coding.conversation.pulls.destination import PullRequestOptions

    if line.split() in (["fix"], ["fix", "--again"]):  # to push a branch named "fix", also specify its base
        return await feedback.request_fix(user, conversation, again=line != "fix")
    words, draft = _words(line, "--draft", "--title")
    title = ""
    if "--title" in words[:-1]:
        at = words.index("--title")
        title, words = words[at + 1], words[:at] + words[at + 2 :]
    if len(words) > 2 or any(word.startswith("-") for word in words):
        raise UsageError('usage: /pr [BRANCH [BASE]] [--draft] [--title "TITLE"], or /pr fix [--again]')
    if not words and not await waiting(user, "Comparing", conversation.last_work):
        await feedback.show(user, conversation)
        return None
    if not words:
        with suppress(ZenmeshError):  # no pull request exists yet, or the push will report the same error
            await feedback.show(user, conversation)
    options = PullRequestOptions("".join(words[:1]) or None, "".join(words[1:]) or None, draft=draft)
    with _advising("/apply"):
        prompt = await publish(user, conversation, options, title)
    return UserMessage(prompt) if prompt else None


COMMANDS = {
    "diff": Command(_diff, "[PATH]", "show the unapplied changes"),
    "apply": Command(_apply, "[PATH…]", "merge the changes into your files"),
    "undo": Command(_undo, "", "undo the last apply"),
    "check": Command(_check, "[on|off]", "run the project's check now, or turn it on or off"),
    "commit": Command(_commit, "[MESSAGE]", "apply the changes and commit them to your branch"),
    "rewind": Command(_rewind, "[N]", "discard the last N turns and their changes"),
    "branch": Command(_branch, "NAME", "save the agent's commits to a git branch"),
    "pr": Command(_pr, "[fix]", "show your pull request and push to it, or have the agent fix it"),
}


def _words(line: str, flag: str, *others: str) -> tuple[list[str], bool]:
    """Split a slash command's arguments as a shell would.

    Return the arguments with `flag` removed, and a boolean that says whether `flag` was present.
    """
    try:
        words = shlex.split(line)
    except ValueError as error:
        raise UsageError(f"{str(error).lower()}: enclose names that contain an apostrophe in double quotes") from None
    if unknown := [word for word in words if word.startswith("--") and word not in (flag, *others)]:
        raise UsageError(f"unknown option {unknown[0]}: expected {' or '.join((flag, *others))}")
    return [word for word in words if word != flag], flag in words


@contextmanager
def _advising(command: str) -> Iterator[None]:
    """Add a hint about `--conflicts` to any Conflict raised in the block."""
    try:
        yield
    except Conflict as error:
        text = f"{error}. Run `{command.strip()} --conflicts` to apply the other changes and mark the conflicts"
        raise OperationFailed(Coded(error.error_code, text)) from error


def _commit_message(line: str) -> str:
    """Extract the commit message from the arguments of `/commit`. Git's `-m "MESSAGE"` form is also accepted."""
    message = re.sub(r"\A-m\s+", "", line)
    if message.startswith("-"):
        raise UsageError(f"unknown option {message.split()[0]}: usage is /commit [--hooks|--no-hooks] [MESSAGE]")
    return quoted[2] if (quoted := re.fullmatch(r"""(["'])((?:(?!\1).)*)\1""", message, re.DOTALL)) else message
