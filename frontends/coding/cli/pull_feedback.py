"""`pr show` and `pr fix`: non-interactive equivalents of the chat's `/pr` and `/pr fix`, for use in scripts."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Literal, TypedDict

from frontends.cli.asking import node_of, print_json, warn
from frontends.cli.console import say
from frontends.cli.options import CredentialsOption, JsonOption, NodeOption, argument, option
from frontends.cli.work import task_options as shared
from frontends.coding.cli import pull_requests as pulls
from frontends.coding.cli.fix_publisher import CommittingPublisher
from frontends.coding.cli.user_settings import NoSettingsOption
from frontends.text.controls import replace_control_chars
from zenmesh import Client, OperationFailed, TaskOptions, UsageError, ZenmeshError
from zenmesh.codes import Coded

if TYPE_CHECKING:
    from zenmesh import Conversation
    from zenmesh.coding.conversation.opening import ConversationOptions
    from zenmesh.coding.conversation.pulls.fixing import Feedback
    from zenmesh.coding.conversation.pulls.status import PullRequestStatus

_NUMBER = re.compile(r"#?([1-9][0-9]{0,6})")  # eight digits are a task ID, as other commands print it
_SEARCHED = 50  # the newest conversations that are searched for a pull request number

IdArgument = Annotated[
    str | None, argument("ID", "A pull request number, conversation or turn. Default: the current branch's.")
]


CheckState = Literal["failed", "timed_out", "cancelled", "action_required", "running", "unknown", "passed", "skipped"]


class PullCheck(TypedDict):
    """A CI check of a pull request."""

    name: str
    """The name of the job, workflow or status."""
    state: CheckState
    """The result, where `running` includes queued checks and only `passed` means success."""
    url: str
    """The check's page on the forge, or an empty string."""
    log: str
    """The masked end of the log of a check that failed or timed out."""


class PullComment(TypedDict):
    """An open comment on a pull request."""

    author: str
    """The author's user name."""
    can_write: bool
    """Whether the author is known to have write access to the repository."""
    internal: bool
    """Whether this is an internal note, which only project members can read."""
    path: str
    """The file that the comment is about, or an empty string."""
    line: int
    """The line number in the current head, or 0."""
    text: str
    """The masked text."""
    sent: bool
    """Whether an agent has already received the comment."""


class PullStatus(TypedDict):
    """The status of an open pull request."""

    url: str
    """The pull request's page on the forge."""
    number: int
    """The pull request's number."""
    branch: str
    """The head branch."""
    base: str
    """The base branch."""
    commit: str
    """The current head commit."""
    checks_state: CheckState | Literal["none"]
    """The worst state of any check, or `none` if there are no checks."""
    checks: list[PullCheck]
    """The checks of the head commit."""
    comments: list[PullComment]
    """The open comments."""
    conflicts: list[str]
    """The paths that conflict with the base."""
    warnings: list[str]
    """What could not be read from the forge."""


class NothingToFix(TypedDict):
    """The result of `pr fix` when there was nothing to send to the agent.

    It does not imply that the checks have passed.
    """

    id: None
    """Always null, since no task was submitted."""
    checks_state: CheckState | Literal["none"]
    """The worst state of any check, or `none` if there are no checks."""
    warnings: list[str]
    """What could not be read from the forge."""


def show(
    id_: IdArgument = None,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
) -> None:
    """Show the checks, open comments and conflicts of a pull request."""
    node = node_of(home, credentials)
    _, _, feedback = _find(node, _options(None, TaskOptions(), no_settings=True), id_)
    if as_json:
        print_json(_as_json(feedback))
    else:
        _show(feedback, say)


def fix(
    id_: IdArgument = None,
    trusted: Annotated[
        list[str] | None, option("--from USER", "Also send comments from this user, who has no write access.")
    ] = None,
    internal: Annotated[bool, option("--internal", "Also send GitLab's internal notes.")] = False,
    again: Annotated[bool, option("--again", "Also send comments that were already sent.")] = False,
    type_: Annotated[str | None, option("--type TYPE", "The agent type, if a new conversation is started.")] = None,
    max_usd: shared.MaxUsdOption = None,
    apply: shared.ApplyOption = False,
    pr: pulls.PrOption = False,
    pr_allow: pulls.AllowOption = None,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
    no_settings: NoSettingsOption = False,
) -> int:
    """Have an agent fix a pull request's checks, comments or conflicts.

    Checks out the pull request's branch, sends one turn and waits for it. Each comment is sent once. With --apply or
    --pr, a merge conflict is resolved first, in a turn of its own. --pr commits and pushes the result.
    """
    from frontends.cli.work.tasks import deliver
    from zenmesh.coding.conversation import feedback as fixes
    from zenmesh.coding.conversation.conversation import check_ended

    if apply and pr:
        raise UsageError("--apply cannot be used with --pr")
    publisher = pulls.Publisher.of(pr, None, None, pr_allow)
    node = node_of(home, credentials, restricted=not no_settings)
    settings = TaskOptions(max_usd=max_usd, checks="changes")
    id_, conversation, feedback = _find(node, _options(None, settings, no_settings), id_, again)
    status = feedback.status
    _show(feedback, warn)

    chosen = feedback.select(trusted or (), internal=internal, merge=apply or pr)
    if set(feedback.outsiders).difference(trusted or ()):
        warn("comments from users without write access are not sent: use --from USER to include them")
    if not internal and any(comment.internal for comment in feedback.comments):
        warn("internal notes are not sent: use --internal to include them")
    if len(feedback.comments) < len(status.comments):
        warn("comments that were already sent are not sent again: use --again to include them")
    if status.conflicts and not chosen.merges:
        warn(
            "the merge conflict is not sent to the agent: use --apply or --pr to merge the base branch and have the"
            " agent resolve it"
        )
    if not chosen.summary:
        warn(fixes.nothing_to_send(status))
        if as_json:
            print_json(NothingToFix(id=None, checks_state=status.checks_state, warnings=status.warnings))
        return 0

    _check_push(status, publisher)
    status.checkout.check(chosen.merges)
    conversation = _conversation_for(status, node, _options(type_, settings, no_settings), conversation, id_)
    if conversation.id is not None:
        check_ended(conversation, "a fix cannot start")
    for text in filter(None, [fixes.postponed(feedback, chosen), *fixes.steps_of(chosen)]):
        warn(text)
    message = fixes.prepare(conversation, chosen, warn, commits=pr)
    if max_usd is not None:  # it overrides the limits of earlier conversations
        conversation.options["max_usd"] = max_usd
    turn = message.send(conversation)
    if publisher:
        publisher = CommittingPublisher(publisher.options, publisher.allowed, conversation)
    return deliver(turn, apply=apply, publisher=publisher, as_json=as_json)


def _check_push(status: PullRequestStatus, publisher: pulls.Publisher | None) -> None:
    """Check that the agent's fix can be pushed, before the agent starts working on it.

    A problem raises OperationFailed if --pr was given. Otherwise it is printed as a warning.
    """
    from zenmesh.coding.conversation.pulls.hook import has_hook
    from zenmesh.coding.conversation.pulls.pushing import check_push

    try:
        check_push(status.to)
    except OperationFailed as error:
        if publisher:
            raise OperationFailed(f"nothing was sent, because {error}") from error
        warn(f"the fix will stay local, because {error}")
    if publisher is None or publisher.options.prompts:
        return
    foreseen = {
        "unpushed": status.checkout.unpushed and "the push would include your unpushed commits",
        "hook": has_hook(status.to.top) and "your pre-push hook may run the agent's changes",
    }
    if reasons := {kind: why for kind, why in foreseen.items() if why and kind not in publisher.allowed}:
        advice = "Push those commits first with `git push`, or" if list(reasons) == ["unpushed"] else "To allow that,"
        raise OperationFailed(
            f"nothing was sent, because {' and '.join(reasons.values())}. {advice} add --pr-allow {','.join(reasons)}"
        )


def _options(type_: str | None, options: TaskOptions, no_settings: bool) -> ConversationOptions:
    from frontends.coding.cli.chat import directory_of
    from zenmesh.client.restrictions import user_settings
    from zenmesh.coding.conversation.opening import ConversationOptions

    return ConversationOptions(
        directory_of(None, needed=False), type_, options, settings=user_settings(warn, ignored=no_settings)
    )


def _find(
    node: Client, options: ConversationOptions, id_: str | None, again: bool = False
) -> tuple[str | None, Conversation, Feedback]:
    """Read the pull request that the ID argument selects. A short number is first tried as a pull request number.

    Return the selected conversation's ID, if any, the conversation used for the lookup, and the feedback.
    """
    from zenmesh.coding.conversation.feedback import read_feedback

    def read(name: str | None) -> tuple[Conversation, Feedback]:
        found = _conversation(node, options, name)
        return found, read_feedback(found, is_named=name is not None, again=again, prompts=_has_terminal())

    if id_ is None or not (match := _NUMBER.fullmatch(id_)):
        return id_, *read(id_)
    number, is_prefix = int(match[1]), False
    with suppress(UsageError):
        is_prefix = id_.isdigit() and bool(node.conversation(id_))
    for name in (None, *_conversations_of(node, options, number)):
        with suppress(ZenmeshError if is_prefix else UsageError):
            conversation, feedback = read(name)
            if feedback.status.found.number == number:
                return name, conversation, feedback
    missing = f"neither this branch nor a conversation here has the open pull request {number}: check out its branch"
    if not is_prefix:
        raise UsageError(missing)
    conversation, feedback = read(id_)
    if feedback.status.found.number != number and feedback.status.to.has_open_pull_request(number):
        raise UsageError(f"{missing}. To select the conversation, use its full ID, {conversation.id}")
    return id_, conversation, feedback


def _conversations_of(node: Client, options: ConversationOptions, number: int) -> list[str]:
    """Return the IDs of the conversations in this directory that worked on a pull request with this number."""
    from zenmesh.coding.conversation.pulls.notes import PushRecords
    from zenmesh.files.git import git

    found: list[str] = []
    with suppress(ZenmeshError):  # the directory may not be a repository
        top = git.top_of(Path.cwd())
        for place in dict.fromkeys((Path.cwd(), options.directory)):
            for row in islice(node.conversations(directory=place), _SEARCHED):
                if any(one.url.endswith(f"/{number}") for one in PushRecords(top, row["id"]).read().values()):
                    found.append(row["id"])
    return found


def _conversation(node: Client, options: ConversationOptions, id_: str | None) -> Conversation:
    """Return the conversation to use when looking up the pull request.

    If `id_` is given, that conversation is used. Otherwise the latest conversation in this directory is used, or a
    new one is created if there is none.
    """
    if id_ is not None:
        try:
            node.conversation(id_)
        except UsageError as error:
            hint = "The ID argument must be a pull request number or a conversation ID"
            raise type(error)(Coded(error.error_code, f"{error}. {hint}")) from error
        return options.resumed(node, id_)
    if any(next(iter(node.conversations(directory=place)), None) for place in {Path.cwd(), options.directory}):
        return options.resumed(node, "last")
    return options.new(node, options.type or "")


def _conversation_for(
    status: PullRequestStatus, node: Client, options: ConversationOptions, found_by: Conversation, id_: str | None
) -> Conversation:
    """Return the conversation in which the agent should fix the pull request.

    If `id_` is given, that conversation is used. Otherwise the conversation that belongs to the pull request is used,
    or a new one is created if there is none.
    """
    from frontends.coding.cli.chat import begin
    from zenmesh.coding.conversation.feedback import belongs_to
    from zenmesh.coding.conversation.pulls.notes import PullRequestRecord

    if id_ is not None:
        return options.resumed(node, id_)
    for candidate in filter(None, [PullRequestRecord.read(status.found.url).conversation, found_by.id]):
        try:
            node.conversation(candidate)
        except UsageError:  # a plan or review opened the pull request, or the node has removed the conversation
            continue
        if belongs_to(candidate, status):
            return options.resumed(node, candidate)
    return begin(node, options)


def _has_terminal() -> bool:
    return sys.stdin is not None and sys.stdin.isatty()


def _show(feedback: Feedback, write: Callable[[str], None]) -> None:
    from zenmesh.coding.conversation.feedback import rows_of

    for row in rows_of(feedback):
        write(row.text)
        for line in row.quote.splitlines():
            write(f"  | {replace_control_chars(line.expandtabs(4))}".rstrip())


def _as_json(feedback: Feedback) -> PullStatus:
    from zenmesh.coding.conversation.pulls.excerpts import tail_of

    status, new = feedback.status, {comment.id for comment in feedback.comments}
    return PullStatus(
        url=status.found.url,
        number=status.found.number,
        branch=status.to.branch,
        base=status.to.base,
        commit=status.head,
        checks_state=status.checks_state,
        checks=[
            PullCheck(name=one.name, state=one.state, url=one.url, log=tail_of(one.log)) for one in status.checks
        ],
        comments=[
            PullComment(
                author=one.author,
                can_write=one.can_write,
                internal=one.internal,
                path=one.path,
                line=one.line,
                text=one.text,
                sent=one.id not in new,
            )
            for one in status.comments
        ],
        conflicts=status.conflicts,
        warnings=status.warnings,
    )
