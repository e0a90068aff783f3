"""`/pr` shows where the pull request stands, and `/pr fix` hands that to the agent. Nothing watches the forge."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import NamedTuple

from zenmesh.client.client import Client
from zenmesh.client.submission import work_of
from zenmesh.common.text import clean, counted
from zenmesh.conversation.conversation import Conversation
from zenmesh.conversation.publishing import is_uncommitted
from zenmesh.conversation.pulls.destination import PullRequestOptions
from zenmesh.conversation.pulls.finding import current_destination
from zenmesh.conversation.pulls.fixing import MAX_CHECKS, Fix, place_of
from zenmesh.conversation.pulls.forges import Comment
from zenmesh.conversation.pulls.status import PullRequestStatus
from zenmesh.conversation.user import User, waiting
from zenmesh.conversation.words import Words
from zenmesh.errors import UsageError
from zenmesh.files.git import git
from zenmesh.files.trees.errors import some
from zenmesh.handover.masking import Secrets

SHOWN_LINES = 8  # of a log. The agent gets more


class Row(NamedTuple):
    """A sentence of zenmesh, and the text of others below it."""

    text: str
    quote: str = ""
    is_warning: bool = False


def look(conversation: Conversation, *, again: bool = False, prompts: bool = False) -> Fix:
    """Ask the forge about the open pull request of the user's branch, or of the conversation. Raises ZenmeshError."""
    if work := conversation.last_work():
        top = git.top_of(conversation._place(work._roots()[0].hex()))
        secrets = work._secrets(top)
    else:
        top = git.top_of(Path(conversation._directory or "."))
        secrets = Secrets()
        secrets.add_untracked_files(top)
    to = current_destination(top, conversation.id or "", secrets, PullRequestOptions(prompts=prompts))
    if to.ended:
        raise UsageError(f"{to.ended.url} is {to.ended.state}")
    if not to.open:
        raise UsageError("neither your branch nor this conversation has an open pull request")
    return Fix(PullRequestStatus(to, to.open, secrets), partial(is_lost, conversation._client), again)


def is_lost(client: Client, turn: str) -> bool:
    """Return True if a turn of any conversation has failed, or was taken back. Raises ZenmeshError."""
    try:
        lineage = Conversation(client, turn).lineage()
    except UsageError:  # the node has forgotten it, or another node has sent it
        return False
    return all(one["id"] != turn or one["state"] in ("FAILED", "CANCELLED") for one in lineage)


def has_uncommitted_work(conversation: Conversation, fix: Fix) -> bool:
    """Return True if a merge must wait, since its commit would hide work of the agent."""
    work = conversation.last_work()
    return bool(work and fix.standing.to.is_start and is_uncommitted(conversation, work))


def words_for(conversation: Conversation, fix: Fix, comments: list[Comment], merges: bool) -> Words:
    """Prepare the user's files, and return the message. Raises ZenmeshError."""
    return fix.words(comments, merges, work_of(conversation.task.info) if conversation.task else None)


def rows_of(fix: Fix) -> Iterator[Row]:
    """Describe the pull request. A stranger gets one line, which has only the name."""
    standing = fix.standing
    yield Row(f"{standing.found.url} is open, at {standing.head[:8]}. {_checks(standing)}")
    for check in standing.failed[:MAX_CHECKS]:
        end = "\n".join(check.log.split("\n")[-SHOWN_LINES:])
        yield Row(f"The check {check.name} has failed {check.url}".rstrip(), end, is_warning=True)
    for comment in fix.comments:
        if comment.can_write:
            yield Row(f"{place_of(comment)}:", comment.text)
    for author, count in Counter(comment.author for comment in fix.comments if not comment.can_write).items():
        yield Row(f"{author} has written {counted(count, 'comment')}, and is not known to have write access")
    if sent := len(standing.comments) - len(fix.comments):
        yield Row(f"The agent has got {counted(sent, 'open comment')} already")
    if standing.outdated:
        yield Row(f"Left out: {counted(standing.outdated, 'comment')} on lines that have changed since")
    if standing.conflicts:
        yield Row(f"It is in conflict with {standing.base}: {some(standing.conflicts)}", is_warning=True)
    if standing.unpushed:
        yield Row(f"It lacks {counted(standing.unpushed, 'commit')} of your branch, which no check has seen")
    if standing.unpulled:
        text = f"Your branch {standing.to.local_branch} lacks {counted(standing.unpulled, 'commit')} of it"
        yield Row(text, is_warning=True)
    for gap in standing.gaps:
        yield Row(clean(gap), is_warning=True)


async def show(user: User, conversation: Conversation) -> None:
    """Show the open pull request. Raises ZenmeshError."""
    fix = await waiting(user, "Asking the forge", lambda: look(conversation))
    _show(user, fix)
    if fix.standing.unpushed:
        return
    if fix.parts(fix.chosen(())[0], bool(fix.standing.conflicts)):
        user.tell("/pr fix hands that to the agent")
    elif fix.strangers:
        user.tell("/pr fix shows what they have written, and asks whether to send it")


async def hand_over(user: User, conversation: Conversation, again: bool) -> Words | None:
    """Show the pull request, and return the message for the agent if the user agrees. Raises ZenmeshError."""
    if conversation.id is not None:
        await waiting(user, "Asking your node", lambda: conversation._check_ended("it cannot take more work"))
    fix = await waiting(user, "Asking the forge", lambda: look(conversation, again=again))
    _show(user, fix)
    comments, later = fix.chosen([author for author in fix.strangers if await _trusts(user, fix, author)])
    merges = bool(fix.standing.conflicts)
    if merges and await waiting(user, "Comparing", lambda: has_uncommitted_work(conversation, fix)):
        user.tell("The conflict waits until the agent's work is committed: /commit does that", warning=True)
        merges = False
    if not (parts := fix.parts(comments, merges)):
        user.tell("There is nothing to send")
        if len(fix.comments) < len(fix.standing.comments):
            user.tell("/pr fix --again sends the earlier comments once more")
        return None
    if later:
        user.tell(f"The next /pr fix sends the rest: {counted(later, 'comment')}")
    for step in fix.steps(merges):
        user.tell(step, warning=True)
    if await user.choose(f"Send this to the agent: {', '.join(parts)}?", ["Yes"]) is None:
        user.tell("Nothing was sent")
        return None
    return await waiting(user, "Writing your files", lambda: words_for(conversation, fix, comments, merges))


async def _trusts(user: User, fix: Fix, author: str) -> bool:
    for comment in fix.comments:
        if comment.author == author:
            user.tell(f"{place_of(comment)}:")
            user.quote(comment.text)
    question = f"{author} is not known to have write access. Send these words too?"
    return await user.choose(question, ["Yes"], careful=True) is not None


def _show(user: User, fix: Fix) -> None:
    for row in rows_of(fix):
        user.tell(row.text, warning=row.is_warning)
        if row.quote:
            user.quote(row.quote)


def _checks(standing: PullRequestStatus) -> str:
    states = [check.state for check in standing.checks]
    counts = [f"{states.count(state)} {state}" for state in ("failed", "running", "passed") if state in states]
    return f"Checks: {', '.join(counts) or 'none'}"
