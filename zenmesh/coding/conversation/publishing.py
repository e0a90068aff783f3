"""Implements `/pr`, which previews a pull request's commits, title and description, then pushes the branch."""

from __future__ import annotations

from zenmesh.client.task import Task
from zenmesh.coding.conversation.committing import Committing
from zenmesh.coding.conversation.conversation import Conversation, warn_of_rejected_edits
from zenmesh.coding.conversation.pulls.destination import PullRequestOptions
from zenmesh.coding.conversation.pulls.own_branch import OwnBranch
from zenmesh.coding.conversation.user import User, approved, waiting
from zenmesh.files.borrower import origins


async def publish(user: User, conversation: Conversation, options: PullRequestOptions, title: str = "") -> str:
    """Open or update the pull request, after offering to commit the agent's work.

    If a git hook rejects that commit and the user chooses to send the hook's output to the agent, return the prompt
    to send. Otherwise, return an empty string.
    """
    work = await waiting(user, "Comparing", conversation._finished_work)
    committing = Committing(user, conversation, work)
    if await waiting(user, "Comparing", lambda: is_uncommitted(conversation, work)):
        chosen = await user.choose(
            "Some of the agent's work is not committed", ["Commit it first", "Continue without it"]
        )
        if chosen is None or (chosen == 0 and not await committing.run()):
            user.tell("Nothing was pushed")
            return committing.prompt
    await waiting(user, "Comparing", lambda: warn_of_rejected_edits(conversation, work))
    branch = await waiting(user, "Querying the forge", lambda: OwnBranch(work, committing.drafts, options))
    pull = branch.pull
    if not title and await waiting(user, "Comparing", lambda: pull.is_current):
        user.tell(f"There is nothing new to push to {pull.url}")
        return ""
    draft = (
        "" if pull.url else await waiting(user, "The agent is drafting the description", lambda: pull.draft(title))
    )
    user.tell("zenmesh maintains this section at the end of the description:")
    user.quote(await waiting(user, "Comparing", pull.facts))
    for text in (*(f"Before the push: {one.text}" for one in pull.concerns), *branch.news):
        user.tell(text, warning=True)
    if pull.url:
        if title:
            user.tell(
                "The pull request is already open, so its title is not changed. Edit it on the forge", warning=True
            )
        confirmed = await user.choose(f"Push, and update {pull.url}?", ["Yes"], careful=bool(pull.concerns)) == 0
    else:
        question = f"Push, and open this {'draft' if options.draft else 'pull request'} {pull.to}?"
        pull.description = await approved(user, "title and text", draft, question, careful=bool(pull.concerns))
        confirmed = bool(pull.description)
    if confirmed:
        saved = await waiting(user, f"Pushing to {pull.to.source.name}", branch.publish)
        user.done(
            f"{'Opened' if saved['opened'] else 'Updated'} the pull request into {saved['base']}: {saved['url']}"
        )
    else:
        user.tell("Nothing was pushed")
    return ""


def is_uncommitted(conversation: Conversation, work: Task) -> bool:
    """Return True if the agent has work to commit. Changes that the user applied and then reverted do not count."""
    sent, result = work._roots()
    origin = origins.recall(sent)
    was_applied = origin and result.hex() in origin.applied and not origin.unapplied.get(result.hex())
    return any(conversation._commits(work).planned()) or bool(not was_applied and conversation.changes())
