"""`/pr` shows the status of a pull request, and `/pr fix` asks the agent to fix it.

The forge is queried only when the user runs one of these commands. A fix always starts by checking out the pull
request's head commit from the forge. The turn is then sent in the conversation that belongs to the pull request, or
in a new one.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from zenmesh.client.client import Client
from zenmesh.client.submission import apply_id_of
from zenmesh.coding.conversation.conversation import Conversation
from zenmesh.coding.conversation.pulls.checkout import Checkout
from zenmesh.coding.conversation.pulls.excerpts import MAX_LINE, tail_of
from zenmesh.coding.conversation.pulls.finding import find_pull_request
from zenmesh.coding.conversation.pulls.fixing import MAX_CHECKS, Feedback, Fix, FixMessage, place_of
from zenmesh.coding.conversation.pulls.forges.forge import FAILED, HARMLESS, STATES, Comment
from zenmesh.coding.conversation.pulls.notes import PushRecords
from zenmesh.coding.conversation.pulls.pushing import check_push
from zenmesh.coding.conversation.pulls.restrictions import conversations_behind, restrict
from zenmesh.coding.conversation.pulls.status import PullRequestStatus
from zenmesh.coding.conversation.user import User, waiting
from zenmesh.coding.handover.masking import Secrets
from zenmesh.common.text import counted, shortened
from zenmesh.errors import OperationFailed, UsageError, ZenmeshError
from zenmesh.files import Branch
from zenmesh.files.borrower import origins
from zenmesh.files.borrower.own_merge import start_merge
from zenmesh.files.git import git
from zenmesh.files.trees.errors import some

SHOWN_LINES = 8  # of a log

_OUTCOMES = {
    "failed": "failed",
    "timed_out": "timed out",
    "cancelled": "cancelled",
    "action_required": "waiting for manual action",
    "running": "queued or running",
    "unknown": "result unknown",
}


class Row(NamedTuple):
    """A line of output, optionally followed by text quoted from the forge."""

    text: str
    quote: str = ""
    is_warning: bool = False


def read_feedback(
    conversation: Conversation, *, is_named: bool = False, again: bool = False, prompts: bool = False
) -> Feedback:
    """Fetch the status of the current branch's pull request, falling back to the conversation's pull request.

    If the user chose the conversation explicitly (`is_named`), the conversation's pull request is preferred. Raises
    ZenmeshError.
    """
    if work := conversation.last_work():
        top = git.top_of(conversation._place(work._roots()[0].hex()))
        secrets = work._secrets(top)
    else:
        top = git.top_of(Path(conversation._directory or "."))
        secrets = Secrets()
        secrets.add_untracked_files(top)
    to = find_pull_request(top, conversation.id or "", prefer_owner=is_named, prompts=prompts)
    return Feedback(PullRequestStatus(to, secrets), partial(is_lost, conversation._client), again)


def is_lost(client: Client, turn: str) -> bool:
    """Return True if the given turn failed, was cancelled or was rewound. It may belong to any conversation.

    Raises ZenmeshError.
    """
    try:
        lineage = Conversation(client, turn).lineage()
    except UsageError:  # the node has removed it, or another node sent it
        return False
    return all(one["id"] != turn or one["state"] in ("FAILED", "CANCELLED") for one in lineage)


def belongs_to(conversation: str, status: PullRequestStatus) -> bool:
    """Return True if `conversation` has pushed to the pull request, or was asked to fix it."""
    return any(one.url == status.found.url for one in PushRecords(status.to.top, conversation).read().values())


def steps_of(fix: Fix) -> list[str]:
    """Describe the changes that `prepare()` will make to the repository before the agent fixes the pull request."""
    merge = f"git will start merging {fix.status.base} into your working tree. To undo that, run `git merge --abort`"
    return fix.status.checkout.steps() + [merge] * fix.merges


def prepare(
    conversation: Conversation, fix: Fix, tell: Callable[[str], None], *, commits: bool = False
) -> FixMessage:
    """Check out the pull request, and return the message that asks the agent to fix it. Raises ZenmeshError.

    `conversation` is continued only if it has already worked on this pull request and has no unapplied changes.
    Otherwise, a new conversation is started with the same settings. Each turn builds on the unapplied changes of
    earlier turns, so continuing could add unrelated changes to the pull request.

    In either case, the turn obeys the restrictions of every conversation that has worked on the pull request.
    """
    status, to = fix.status, fix.status.to
    status.checkout.check(fix.merges)
    sources = conversations_behind(conversation._client, to)
    restrict(conversation, sources, to.top)
    status.checkout.run()
    why = _why_not_continued(conversation, status)
    if commits and not why and _has_uncommitted_work(conversation):  # it would be pushed with the fix, unreviewed
        why = "the previous conversation has uncommitted changes. They remain uncommitted"
    conflicts = start_merge(to.top, to.base_commit, status.base) if fix.merges else []
    if why:
        tell(f"Starting a new conversation, because {why}")
        conversation._derive_from(conversation.info()["last_turn"])
    elif conversation.id is None and (
        same := [one for one in sources if one["repo"] and one["type"] == conversation.type]
    ):
        conversation._derive_from(same[0])
    if conversation.task is not None:
        origins.move_to_branch(apply_id_of(conversation.info()["last_turn"]), to.local_branch)
    return FixMessage(fix.prompt(conflicts), fix=fix, conflicts=conflicts)


def commit_fix(conversation: Conversation, tell: Callable[[str], None], *, prompts: bool = False) -> Branch:
    """Commit the agent's changes on top of the pull request's head commit, which may have moved during the turn.

    Raises ZenmeshError.
    """
    if switch := conversation.switch():
        raise UsageError(f"nothing was committed, because you switched branches: run `git switch {switch.was}`")
    branch = conversation.commit()
    top = git.top_of(conversation._place(conversation._finished_work()._roots()[0].hex()))
    checkout = Checkout(find_pull_request(top, conversation.id or "", prompts=prompts))
    checkout.check()
    for step in checkout.steps():
        tell(step)
    checkout.run()
    return branch


def _has_uncommitted_work(conversation: Conversation) -> bool:
    if (work := conversation.last_work()) is None:
        return False
    planned = conversation._commits(work).planned()
    return bool(planned.messages or planned.rest) and not planned.merge  # only this conversation can conclude it


def _why_not_continued(conversation: Conversation, status: PullRequestStatus) -> str:
    if conversation.id is None:
        return ""
    if not belongs_to(conversation.id, status):
        return f"conversation {conversation.id[:8]} does not belong to this pull request"
    with suppress(ZenmeshError):  # its files may have expired
        if not conversation.changes():
            return ""
    why, work = (
        f"conversation {conversation.id[:8]} has changes that are not on this branch",
        conversation.last_work(),
    )
    return f"{why}. To use them, run `zenmesh task apply {work.id[:8]}`" if work else why


def rows_of(feedback: Feedback) -> Iterator[Row]:
    """Return the lines that describe the pull request's status.

    Comments from users without write access are only counted, and their text is not shown.
    """
    status, checkout = feedback.status, feedback.status.checkout
    yield Row(f"{status.found.url} is open, at {status.head[:8]}. {_count_checks(status)}")
    open_checks = (check for check in status.checks if check.state not in HARMLESS)
    for check in sorted(open_checks, key=lambda check: STATES.index(check.state))[:MAX_CHECKS]:
        end = "\n".join(shortened(line, MAX_LINE) for line in tail_of(check.log).splitlines()[-SHOWN_LINES:])
        outcome = "required, but not reported yet" if check.is_expected else _OUTCOMES[check.state]
        yield Row(f"{check.name}: {outcome} {check.url}".rstrip(), end, check.state != "running")
    for comment in feedback.comments:
        if comment.can_write:
            yield _row_of(comment)
    for author, count in Counter(comment.author for comment in feedback.comments if not comment.can_write).items():
        yield Row(f"{author} wrote {counted(count, 'comment')}, and is not known to have write access")
    if sent := len(status.comments) - len(feedback.comments):
        yield Row(f"Already sent to the agent: {counted(sent, 'open comment')}")
    if status.outdated:
        yield Row(f"Skipped: {counted(status.outdated, 'comment')} on lines that have changed since")
    if status.conflicts:
        yield Row(f"The pull request conflicts with {status.base}: {some(status.conflicts)}", is_warning=True)
    if checkout.unpushed:
        yield Row(f"Your branch has {counted(checkout.unpushed, 'unpushed commit')}, which CI has not checked")
    if checkout.unpulled:
        text = (
            f"Your branch {status.to.local_branch} is {counted(checkout.unpulled, 'commit')} behind the pull request"
        )
        yield Row(text, is_warning=True)
    for warning in status.warnings:
        yield Row(warning, is_warning=True)


def nothing_to_send(status: PullRequestStatus) -> str:
    """Return the message to show when a pull request has nothing to fix.

    If some checks have not passed yet, the message mentions that.
    """
    states = {check.state for check in status.checks}.difference(HARMLESS, FAILED)
    return "There is nothing to send" + ", but not all checks have passed" * bool(states)


def postponed(feedback: Feedback, fix: Fix) -> str:
    """Describe the comments and checks that this turn will not address, and that need another `/pr fix`.

    Return an empty string if there are none.
    """
    if fix.merges and (rest := feedback.select(merge=False).summary):
        return (
            "The merge conflict will be resolved first, in a separate commit."
            f" Afterwards, run the fix again to address {rest}"
        )
    return f"Run the fix again to address {counted(fix.postponed, 'more comment')}" if fix.postponed else ""


async def show(user: User, conversation: Conversation) -> None:
    """Show the open pull request. Raises ZenmeshError."""
    feedback = await waiting(user, "Querying the forge", lambda: read_feedback(conversation))
    _show(user, feedback)
    if feedback.status.checkout.unpushed:
        return
    if feedback.select(internal=True).summary:
        user.tell("Use /pr fix to send this to the agent")
    elif feedback.outsiders:
        user.tell("Use /pr fix to read these comments and choose whether to send them")


async def request_fix(user: User, conversation: Conversation, again: bool) -> FixMessage | None:
    """Show the pull request, and return the message for the agent if the user agrees. Raises ZenmeshError."""
    if conversation.id is not None:
        await waiting(user, "Asking your node", lambda: conversation._check_ended("a fix cannot start"))
    feedback = await waiting(user, "Querying the forge", lambda: read_feedback(conversation, again=again))
    _show(user, feedback)
    status, fix = feedback.status, await _select(user, feedback)
    if not fix.summary:
        user.tell(nothing_to_send(status))
        if len(feedback.comments) < len(status.comments):
            user.tell("Use /pr fix --again to resend the earlier comments")
        return None
    await waiting(user, "Comparing", lambda: status.checkout.check(fix.merges))
    warnings = steps_of(fix)
    try:
        await waiting(user, "Querying the forge", lambda: check_push(status.to))
    except OperationFailed as error:
        warnings.append(f"The fix will stay local and will not be pushed, because {error}")
    is_known = not status.checkout.moves  # if the checkout changes files, the reason is known only afterwards
    if is_known and (why := await waiting(user, "Comparing", lambda: _why_not_continued(conversation, status))):
        warnings.append(f"The fix will start a new conversation, because {why}")
    if rest := postponed(feedback, fix):
        user.tell(rest)
    for warning in warnings:
        user.tell(warning, warning=True)
    if await user.choose(f"Send this to the agent: {fix.summary}?", ["Yes"]) is None:
        user.tell("Nothing was sent")
        return None
    told: list[str] = []
    message = await waiting(user, "Writing your files", lambda: prepare(conversation, fix, told.append))
    for text in () if is_known else told:
        user.tell(text)
    return message


async def _select(user: User, feedback: Feedback) -> Fix:
    """Ask the user whether to include the comments that are not sent by default.

    Return a `Fix` that lists what will be sent to the agent.
    """
    if feedback.status.conflicts:
        return feedback.select()
    outsiders = []
    for author in feedback.outsiders:
        _show_rows(user, *(_row_of(comment) for comment in feedback.comments if comment.author == author))
        question = f"{author} is not known to have write access. Send these comments too?"
        if await user.choose(question, ["Yes"], careful=True) is not None:
            outsiders.append(author)
    internal = False
    if count := sum(one.internal and (one.can_write or one.author in outsiders) for one in feedback.comments):
        question = f"Send {counted(count, 'internal note')} too? The lender and its model provider can read them"
        internal = await user.choose(question, ["Yes"], careful=True) is not None
    return feedback.select(outsiders, internal=internal)


def _row_of(comment: Comment) -> Row:
    return Row(f"{place_of(comment)}{' (internal note)' * comment.internal}:", comment.text)


def _show(user: User, feedback: Feedback) -> None:
    _show_rows(user, *rows_of(feedback))


def _show_rows(user: User, *rows: Row) -> None:
    for row in rows:
        user.tell(row.text, warning=row.is_warning)
        if row.quote:
            user.quote(row.quote)


def _count_checks(status: PullRequestStatus) -> str:
    states = Counter(check.state for check in status.checks)
    counts = [f"{states[state]} {state.replace('_', ' ')}" for state in STATES if states[state]]
    return f"Checks: {', '.join(counts) or 'none'}"
