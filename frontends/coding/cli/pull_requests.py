"""Implements the `--pr` options: their validation, the confirmation prompt before a push, and the output.

The pull request logic itself is in `zenmesh.coding.conversation.pulls`.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, cast

from frontends.cli.asking import Result, warn
from frontends.cli.console import say
from frontends.cli.options import option
from frontends.coding.cli.task_branches import branch_row
from frontends.text.controls import replace_control_chars
from zenmesh import OperationFailed, Task, UsageError, ZenmeshError
from zenmesh.client.target import StrPath
from zenmesh.client.task import optional_path

if TYPE_CHECKING:
    from zenmesh import Plan
    from zenmesh.coding.conversation.pulls.destination import Destination, PullRequestOptions
    from zenmesh.coding.conversation.pulls.pull import Pull, PullRequest
    from zenmesh.files import Branch
    from zenmesh.plans.plan_file import PlanFile
    from zenmesh.results import Review

KINDS = ("ci", "uncommitted", "unpushed", "messages", "hook", "removed", "private")

PrOption = Annotated[bool, option("--pr", "Push the branch, and open or update its pull request.")]
DraftOption = Annotated[bool, option("--pr-draft", "With --pr: open the pull request as a draft.")]
BaseOption = Annotated[
    str | None, option("--pr-base BRANCH", "With --pr: the base branch, for example dev or upstream/main.")
]
AllowOption = Annotated[
    list[str] | None,
    option("--pr-allow KIND", "With --pr: push despite warnings of the given kind (e.g., `ci`). Repeatable."),
]


@dataclass(frozen=True, slots=True)
class Publisher:
    """Opens the pull requests for one CLI command.

    The `check_*` methods detect problems up front, before any money is spent on the agent's work.
    """

    options: PullRequestOptions
    allowed: frozenset[str]

    @classmethod
    def of(
        cls, pr: bool, branch: str | None, base: str | None, allow: Sequence[str] | None, draft: bool = False
    ) -> Publisher | None:
        """Validate the `--pr` options and return a publisher, or None if `--pr` was not given."""
        if not pr:
            if base is not None or allow or draft:
                raise UsageError("--pr-draft, --pr-base and --pr-allow require --pr")
            return None
        from zenmesh.coding.conversation.pulls.destination import PullRequestOptions

        allowed = frozenset(kind.strip() for one in allow or () for kind in one.split(","))
        if unknown := sorted(allowed.difference(KINDS)):
            raise UsageError(f"unknown value for --pr-allow: {unknown[0]}. Choose from {', '.join(KINDS)}")
        return cls(PullRequestOptions(branch, base, prompts=_has_user(), draft=draft), allowed)

    def check_task(self, turn: Task | None, repo: StrPath | None, *, may_exist: bool = False) -> Destination:
        """Check that a pull request can be opened for a task's result, and return its destination.

        Pass `may_exist=True` if the task may have been submitted before. This skips the validation of the requested
        branch name, because the earlier submission may already have created the branch.
        """
        from zenmesh.coding.conversation.pulls import sources
        from zenmesh.coding.conversation.pulls.destination import PullRequestOptions

        if repo is None and turn is None:
            raise UsageError("--pr requires a repository: add --repo DIR")
        options = PullRequestOptions(None, self.options.base, self.options.prompts) if may_exist else self.options
        with explained():
            to = sources.task_destination(turn, optional_path(repo), options)
            sources.local_name(to)
        if not may_exist:
            warn(f"the pull request will go {to}")
        return to

    def task(
        self, task: Task, repo: StrPath | None, source: str | None = None, include: Sequence[str] = ()
    ) -> Result:
        """Create a branch and a pull request for a task's changes, and return their details as a JSON object."""
        from zenmesh.coding.conversation.pulls import sources
        from zenmesh.coding.conversation.pulls.pull import NothingNew, Pull

        with explained(f"`zenmesh task apply {task.id[:8]} --pr`"):
            to = sources.task_destination(task, optional_path(repo), self.options)
            branch, work = sources.task_work(task, to, optional_path(repo), source, include)
            try:
                pulls = [Pull(to, work)] if work.tip else []
            except NothingNew:
                if branch.commits:
                    raise
                pulls = []  # the commits of earlier turns are merged
            saved = self._publish(pulls)
            if pulls and (not branch.commits or pulls[0].tip != work.tip):  # other commits were pushed
                branch = replace(branch, name=to.branch, commits=pulls[0].commits())
        task.refresh()  # the drafts have added to its cost
        return {"branch": branch_row(branch), "pull_request": saved[0] if saved else None}

    def check_plan(self, file: PlanFile) -> None:
        from zenmesh.coding.conversation.pulls import sources
        from zenmesh.coding.conversation.pulls.destination import PullRequestEnded

        if not (places := dict.fromkeys(step.repo for step in file.steps if step.repo)):
            raise UsageError(
                "--pr requires a step with a `repo`. For a step in another project, the project's owner opens the"
                " pull request"
            )
        ended = []
        for place in places:
            with explained(place=place):
                try:
                    warn(f"a pull request will go {sources.plan_destination(file, place, None, self.options)}")
                except PullRequestEnded as error:
                    ended.append(error)
        if len(ended) == len(places):
            raise UsageError(f'{ended[0]}, as branch = "NAME" at the top of {file.path}')

    def branches(self, plan: Plan) -> dict[str, Branch]:
        from zenmesh.coding.conversation.pulls import sources

        return sources.plan_branches(plan)

    def plan(self, plan: Plan, file: PlanFile, branches: dict[str, Branch]) -> dict[str, PullRequest]:
        """Open a plan's pull requests, and return them keyed by directory.

        Nothing is pushed until the user has approved all of the pull requests.
        """
        from zenmesh.coding.conversation.pulls import sources
        from zenmesh.coding.conversation.pulls.destination import PullRequestEnded
        from zenmesh.coding.conversation.pulls.pull import Pull

        pulls, links = dict[str, Pull](), list[str]()
        with explained(f"`zenmesh plan run {file.path} --keep-base --pr`"):
            for one in sources.plan_works(plan, file, branches, self.options):
                if isinstance(one, PullRequestEnded):
                    warn(str(one))
                    links.append(one.url)
                else:
                    place, to, work = one
                    pulls[place] = Pull(to, work)
            return dict(zip(pulls, self._publish(list(pulls.values()), links), strict=True))

    def check_review(self, review: Result, base: str) -> None:
        from zenmesh.coding.conversation.pulls import sources

        with explained():
            sources.review_destination(cast("Review", review), base, self.options)

    def review(self, review: Result, base: str) -> PullRequest:
        from zenmesh.coding.conversation.pulls import sources
        from zenmesh.coding.conversation.pulls.pull import Pull

        with explained(f"The review stays accepted. `zenmesh review accept {review['id'][:8]} --pr`"):
            to = sources.review_destination(cast("Review", review), base, self.options)
            return self._publish([Pull(to, sources.review_work(cast("Review", review), to))])[0]

    def _publish(self, pulls: list[Pull], links: Sequence[str] = ()) -> list[PullRequest]:
        from zenmesh.coding.conversation.pulls.pull import publish

        sys.stdout.flush()
        for pull in pulls:
            if not pull.url:
                pull.description = pull.draft()
                for line in pull.description.splitlines():
                    print(f"  | {replace_control_chars(line)}".rstrip(), file=sys.stderr)
            for text in (*(f"before the push: {one.text}" for one in pull.concerns), *pull.news()):
                warn(f"{pull.to.target.path}: {text}" if len(pulls) > 1 else text)
            if any(one.kind not in self.allowed for one in pull.concerns):
                warn(f"to review the branch, run: {pull.log_command}")
        kinds = [kind for kind in KINDS if any(one.kind == kind for pull in pulls for one in pull.concerns)]
        if not (self.allowed.issuperset(kinds) or _agrees()):
            raise OperationFailed(
                f"nothing was pushed. Review the branch, then repeat the command with --pr-allow {','.join(kinds)}"
            )
        return publish(pulls, links)


def show_pull_request(pull: Result | None) -> None:
    if pull:
        say(f"{'opened' if pull['opened'] else 'updated'} the pull request into {pull['base']}: {pull['url']}")


def _has_user() -> bool:
    return sys.stdin is not None and sys.stdin.isatty() and sys.stderr.isatty()


def _agrees() -> bool:
    if not _has_user():
        return False
    import termios

    # Input typed while the agent was working must not count as an answer.
    termios.tcflush(sys.stdin, termios.TCIFLUSH)
    print("Push it? [y/N] ", end="", file=sys.stderr, flush=True)
    return sys.stdin.readline().strip().lower() in ("y", "yes")


@contextmanager
def explained(again: str = "", place: Path | None = None) -> Iterator[None]:
    """Add context to the message of a ZenmeshError that is raised in the block.

    `place` is the repository that the error concerns. `again` is a command to suggest to the user, which retries the
    failed step without running the agent again.
    """
    from zenmesh.coding.conversation.pulls.destination import PullRequestEnded

    try:
        yield
    except ZenmeshError as error:
        kind = UsageError if isinstance(error, UsageError) else OperationFailed
        if error.retry_after_s is not None:
            raise
        advice = ", with --branch NAME" * isinstance(error, PullRequestEnded) + f". {again} tries again" * bool(again)
        raise kind(f"{f'{place}: ' if place else ''}{str(error).rstrip('.')}{advice}") from error
