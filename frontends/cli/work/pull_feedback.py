"""`pr show` and `pr fix`: the chat's `/pr` and `/pr fix` for a script. They ask no question."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Literal, TypedDict

import typer

from frontends.cli.asking import Result, node_of, print_json, warn
from frontends.cli.console import say
from frontends.cli.options import CredentialsOption, JsonOption, NodeOption
from frontends.cli.work import pull_requests as pulls
from frontends.cli.work import task_options as shared
from frontends.cli.work.task_branches import branch_row
from frontends.cli.work.user_settings import NoSettingsOption
from frontends.text.controls import replace_control_chars
from wire.text import counted
from zenmesh import Client, Task, TaskOptions, UsageError
from zenmesh.client.target import StrPath

if TYPE_CHECKING:
    from zenmesh import Conversation
    from zenmesh.conversation.opening import ConversationOptions
    from zenmesh.conversation.pulls.fixing import Fix

IdArgument = Annotated[
    str | None, typer.Argument(metavar="ID", help="The conversation or any of its turns. Default: the last one here.")
]


class PullCheck(TypedDict):
    """A check of the forge. `log` is the part that failed."""

    name: str
    state: Literal["failed", "running", "passed"]
    url: str
    log: str


class PullComment(TypedDict):
    """An open comment. `path` is empty and `line` is 0 if it has none. `sent`: an agent has got it."""

    author: str
    can_write: bool
    path: str
    line: int
    text: str
    sent: bool


class PullStanding(TypedDict):
    """An open pull request at `commit`. `conflicts` has paths. `warnings` says what the forge has not told."""

    url: str
    number: int
    branch: str
    base: str
    commit: str
    checks: list[PullCheck]
    comments: list[PullComment]
    conflicts: list[str]
    warnings: list[str]


class NothingToFix(TypedDict):
    """No turn was sent, since there is nothing to send."""

    id: None


def show(
    id_: IdArgument = None,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
) -> None:
    """Show the checks, open comments and conflicts of your pull request."""
    from zenmesh.conversation.feedback import look

    node = node_of(home, credentials)
    fix = look(_conversation(node, _wishes(None, TaskOptions(), no_settings=True), id_), prompts=_has_terminal())
    if as_json:
        print_json(_as_json(fix))
    else:
        _show(fix, say)


def fix(
    id_: IdArgument = None,
    trusted: Annotated[
        list[str] | None,
        typer.Option("--from", metavar="USER", help="Also send the comments of this user without write access."),
    ] = None,
    again: Annotated[bool, typer.Option("--again", help="Also send the comments that were sent before.")] = False,
    type_: Annotated[
        str | None, typer.Option("--type", metavar="TYPE", help="The kind of agent, if there is no conversation yet.")
    ] = None,
    max_usd: shared.MaxUsdOption = None,
    apply: shared.ApplyOption = False,
    pr: pulls.PrOption = False,
    pr_allow: pulls.AllowOption = None,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
    no_settings: NoSettingsOption = False,
) -> int:
    """Hand failed checks, open comments and conflicts to the agent.

    This sends one turn and waits for it. A comment is sent once. With --apply or --pr, a conflict is merged in your
    working tree, on the branch of the pull request. On that branch, --pr also commits the agent's work.
    """
    from frontends.cli.first_steps.chat import begin
    from frontends.cli.work.tasks import deliver
    from zenmesh.conversation.conversation import check_ended
    from zenmesh.conversation.feedback import has_uncommitted_work, look, words_for

    if apply and pr:
        raise UsageError("--apply and --pr exclude each other")
    publisher = pulls.Publisher.of(pr, None, None, pr_allow)
    node = node_of(home, credentials, restricted=not no_settings)
    wishes = _wishes(type_, TaskOptions(max_usd=max_usd, checks="changes"), no_settings)
    conversation = _conversation(node, wishes, id_)
    if conversation.id is not None:
        check_ended(conversation, "it cannot take more work")
    found = look(conversation, again=again, prompts=_has_terminal())
    _show(found, warn)

    comments, later = found.chosen(trusted or ())
    if set(found.strangers).difference(trusted or ()):
        warn("the comments of users without write access stay here: --from USER sends them")
    if later:
        warn(f"the next `zenmesh pr fix` sends the rest: {counted(later, 'comment')}")
    merges = bool(found.standing.conflicts)
    if merges and not (apply or pr):
        warn("the conflict stays: with --apply or --pr, the base is merged into your files for the agent")
        merges = False
    elif merges and has_uncommitted_work(conversation, found):
        warn("the conflict waits until the agent's work is committed")
        merges = False
    if not found.parts(comments, merges):
        warn("there is nothing to send")
        if as_json:
            print_json(NothingToFix(id=None))
        return 0

    if conversation.id is None:
        conversation = begin(node, wishes)
    if publisher and (merges or found.standing.to.is_start):
        publisher = _CommittingPublisher(publisher.wishes, publisher.allowed, conversation)
    for step in found.steps(merges):
        warn(step)
    turn = words_for(conversation, found, comments, merges).send(conversation)
    return deliver(turn, apply=apply, publisher=publisher, as_json=as_json)


@dataclass(frozen=True, slots=True)
class _CommittingPublisher(pulls.Publisher):
    """Does as `/commit` and `/pr` do, for a branch that is checked out. No hook runs for the commit."""

    conversation: Conversation

    def task(
        self, task: Task, repo: StrPath | None, source: str | None = None, include: Sequence[str] = ()
    ) -> Result:
        from zenmesh.conversation.drafts import Drafts
        from zenmesh.conversation.pulls.own_branch import OwnBranch

        with pulls.explained("The work is kept. In `zenmesh chat --continue`, /pr"):
            branch = self.conversation.commit()
            (saved,) = self._publish([OwnBranch(task, Drafts(task), self.wishes).pull])
        return {"branch": branch_row(branch), "pull_request": saved}


def _wishes(type_: str | None, options: TaskOptions, no_settings: bool) -> ConversationOptions:
    from frontends.cli.first_steps.chat import directory_of
    from zenmesh.conversation.opening import ConversationOptions
    from zenmesh.conversation.settings import user_settings

    return ConversationOptions(
        directory_of(None, needed=False), type_, options, settings=user_settings(warn, ignored=no_settings)
    )


def _conversation(node: Client, wishes: ConversationOptions, id_: str | None) -> Conversation:
    """Return the named conversation, else the last one here, else an empty one."""
    if id_ is not None:
        return wishes.resumed(node, id_)
    if any(next(iter(node.conversations(directory=place)), None) for place in {Path.cwd(), wishes.directory}):
        return wishes.resumed(node, "last")
    return wishes.new(node, wishes.type or "")


def _has_terminal() -> bool:
    return sys.stdin is not None and sys.stdin.isatty()


def _show(fix: Fix, write: Callable[[str], None]) -> None:
    from zenmesh.conversation.feedback import rows_of

    for row in rows_of(fix):
        write(row.text)
        for line in row.quote.splitlines():
            write(f"  | {replace_control_chars(line.expandtabs(4))}".rstrip())


def _as_json(fix: Fix) -> PullStanding:
    standing, new = fix.standing, {comment.id for comment in fix.comments}
    return PullStanding(
        url=standing.found.url,
        number=standing.found.number,
        branch=standing.to.branch,
        base=standing.to.base,
        commit=standing.head,
        checks=[PullCheck(name=one.name, state=one.state, url=one.url, log=one.log) for one in standing.checks],
        comments=[
            PullComment(
                author=one.author,
                can_write=one.can_write,
                path=one.path,
                line=one.line,
                text=one.text,
                sent=one.id not in new,
            )
            for one in standing.comments
        ],
        conflicts=standing.conflicts,
        warnings=standing.gaps,
    )
