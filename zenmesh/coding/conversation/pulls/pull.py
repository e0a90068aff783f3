"""Publishes work: pushes its branch, and opens or updates its pull request."""

from __future__ import annotations

import re
import shlex
from collections.abc import Sequence
from dataclasses import replace
from typing import TypedDict

from zenmesh.coding.conversation.pulls.concerns import concerns_of
from zenmesh.coding.conversation.pulls.description import BEGIN, END, description_of, split, text_of, within
from zenmesh.coding.conversation.pulls.destination import Destination
from zenmesh.coding.conversation.pulls.notes import PullRequestRecord
from zenmesh.coding.conversation.pulls.pushing import Push
from zenmesh.coding.conversation.pulls.rebasing import without_merged
from zenmesh.coding.conversation.pulls.templates import template_in
from zenmesh.coding.conversation.pulls.work import Work
from zenmesh.common.text import clean, counted
from zenmesh.errors import OperationFailed, UsageError
from zenmesh.files.borrower.branch import LEFT, USER_CHANGES_MESSAGE
from zenmesh.files.git.inert import BREAK

_OF_ZENMESH = re.compile(rf"^({re.escape(LEFT)}|(Requested-by|Zenmesh-Review): .*)$", re.MULTILINE)


class PullRequest(TypedDict):
    """A pull request that `--pr` has opened or updated."""

    url: str
    """The pull request's page on the forge."""
    number: int
    """The pull request's number."""
    opened: bool
    """True if it was newly opened, and false if it was updated."""
    branch: str
    """The head branch."""
    base: str
    """The base branch."""
    commit: str
    """The head commit on the forge."""


class NothingNew(UsageError):
    """Raised if there is nothing to publish, because the base branch already contains all of the changes."""


class Pull:
    """A pull request that is ready to publish. Show its `concerns` before calling `publish`. Raises ZenmeshError."""

    def __init__(self, to: Destination, work: Work) -> None:
        self.to = to
        self.description = ""  # of a new pull request, once the user has seen it
        self._is_new = to.open is None
        self._original = work.tip
        if not work.is_user_branch:
            to.remember()
        to.fetch()
        rebased = without_merged(to, work)
        self._lacks_signature = rebased.lacks_signature
        copies = [copy for copy, original in rebased.originals.items() if original in work.made]
        self._work = work = replace(work, tip=rebased.tip, made={*work.made, *copies})
        self._push = push = Push(to, work.tip, work.made, work.is_user_branch)
        base = f"{to.target.name}/{to.base}"
        if not push.between(work.tip, to.base_commit):
            raise NothingNew(f"{base} already contains this work")
        self.concerns = list(concerns_of(push, base, work))

    @property
    def tip(self) -> str:
        """The last commit of the work, after any already merged commits have been removed."""
        return self._work.tip

    @property
    def is_current(self) -> bool:
        """Whether the open pull request already has the right commits, base branch and generated description."""
        found = self.to.open
        if found is None or self._push.commit != self.to.remote_commit or found.base != self.to.base:
            return False
        return self._facts(()) in found.body.replace("\r\n", "\n")

    @property
    def url(self) -> str:
        return self.to.open.url if self.to.open else ""

    @property
    def log_command(self) -> str:
        """The shell command that shows the commits of the pull request, with their changes."""
        commits = f"{self.to.base_commit[:12]}..{self._push.commit[:12]}"
        return shlex.join(["git", "-C", str(self.to.top), "log", "-p", commits])

    def commits(self) -> list[tuple[str, str]]:
        """Return the ID and subject of each commit of the work, oldest first."""
        options = "--topo-order", "--reverse", "--encoding=UTF-8", "--format=%H %s"
        log = self._push.repository.run("log", *options, f"{self.to.base_commit}..{self.tip}", "--")
        rows = [row.decode(errors="replace").partition(" ") for row in log.splitlines()]
        return [(commit, clean(subject)) for commit, _, subject in rows]

    def draft(self, title: str = "") -> str:
        """Return a title and description for the pull request.

        The agent drafts them if it can. The fallback is the first commit's message, followed by the repository's pull
        request template.
        """
        to, work, text = self.to, self._work, ""
        path, template = template_in(to.top, to.base_commit)
        fork = self._push.repository.merge_base(to.base_commit, work.tip)
        if fork and (drafts := work.drafts):
            is_private = drafts.files.sent.prefix or drafts.files.rules.exclusion()(path)
            earlier = len(drafts.asked)
            text = drafts.pull_request(fork, work.tip, "" if is_private else template)
            self._work = replace(work, facts=work.facts.with_cost_of([one.info for one in drafts.asked[earlier:]]))
            template *= bool(is_private or not text)
        first, *later = [message for message in self._messages() if message != USER_CHANGES_MESSAGE] or [to.branch]
        if work.is_user_branch and not later:  # the user has already approved this subject
            title = title or split(work.secrets.mask(first))[0]
        drafted, body = split(description_of(work.secrets.mask(text or work.summary or first)))
        return "\n\n".join(filter(None, [title or drafted, body, template]))

    def facts(self) -> str:
        """Return zenmesh's section of the pull request description for display, without the section's markers."""
        return self._facts(()).removeprefix(BEGIN).removesuffix(END).strip()

    def prepare(self) -> None:
        if self._is_new and not self.description:
            self.description = self.draft()
        self.to.pushed.original = "" if self.tip == self._original else self._original
        self._push.prepare()

    def push(self) -> None:
        self._push.run()

    def describe(self, links: Sequence[str] = ()) -> PullRequest:
        """Open a pull request for the pushed branch.

        If one is already open, update the part of its description that zenmesh maintains.
        """
        to, commit, text = self.to, self._push.commit, self._facts(links)
        title, description = split(self._work.secrets.mask(self.description) or to.branch)
        try:
            old = to.open and to.forge.find()  # people may have edited it while the user was asked
            body = within(old.body if old else description, text)
            if not (found := old) or (found.body, found.base) != (body, to.base):
                found = to.forge.save(old, to.base, title, body, to.draft)
        except OperationFailed as error:
            raise OperationFailed(
                f"{to.branch} was pushed, but its pull request could not be saved: {error}"
            ) from error
        facts = self._work.facts
        # A URL is reused if its repository was deleted and created again, so a new pull request starts a new record.
        record = PullRequestRecord(found.url) if self._is_new else PullRequestRecord.read(found.url)
        to.open, to.pushed.url, to.pushed.turns = found, found.url, list(facts.turns)
        to.remember()
        record.heads, record.conversation = list(dict.fromkeys([*record.heads, self._original, commit])), to.owner
        record.spent[to.owner] = {"usage": facts.usage, "cost": facts.cost, "agents": list(facts.agents)}
        record.save()
        return PullRequest(
            url=found.url, number=found.number, opened=self._is_new, branch=to.branch, base=to.base, commit=commit
        )

    def news(self) -> list[str]:
        """Return notices about the side effects of the push, such as a rebase, a merge or replaced commits."""
        to, push, news = self.to, self._push, []
        if self.tip != self._original:
            commits = counted(len(push.between(self.tip, to.base_commit)), "commit")
            news.append(
                f"{to.base} already contains the earlier work, so only the new work is rebased onto it, as {commits}"
            )
        if self._lacks_signature:
            news.append("these commits are not signed, because git could not use your key without prompting")
        if push.merge:
            news.append(f"others have pushed to {to.branch}: the new work is merged with their commits")
        elif push.replaced:
            commits = counted(len(push.replaced), "commit")
            news.append(f"this replaces {commits} of an earlier push, up to {to.remote_commit[:12]}")
        if broken := sum(BREAK in message for message in push.messages().values()):
            messages = counted(broken, "commit message")
            news.append(
                f"zero-width spaces were inserted to keep {messages} from mentioning anybody or closing an issue"
            )
        if to.draft and not self._is_new:
            news.append("the pull request is already open: to make it a draft, use the forge")
        return news + ["your pre-push hook runs first"] * push.runs_hook

    def _messages(self) -> list[str]:
        """Return the messages of the pull request's commits, oldest first."""
        options = "-z", "--no-show-signature", "--no-merges", "--reverse", "--encoding=UTF-8", "--format=%B"
        log = self._push.repository.run("log", *options, f"{self.to.base_commit}..{self._push.commit}", "--")
        return [_OF_ZENMESH.sub("", one).strip() for one in log.decode(errors="replace").split("\0") if one]

    def _facts(self, links: Sequence[str]) -> str:
        subjects = [self._work.secrets.mask(message).partition("\n")[0] for message in self._messages()]
        spent = PullRequestRecord.read(self.url).spent if self.url else {}
        others = [one for owner, one in spent.items() if owner != self.to.owner]
        facts = self._work.facts.with_cost_of(others)
        facts = replace(facts, agents=[*(agent for one in others for agent in one["agents"]), *facts.agents])
        if facts.check:
            self._work.secrets.add_seen(command := facts.check["command"])
            facts = replace(facts, check=facts.check | {"command": self._work.secrets.mask(command)})
        return text_of(facts, self._push.commit, self._differences(), links, subjects)

    def _differences(self) -> list[str]:
        tree_of = self._push.repository.tree_of
        differences = []
        if tree_of(self.tip) != tree_of(self._original):
            differences.append("the work was rebased onto newer commits of the base, which were not checked")
        if tree_of(self._push.commit) != tree_of(self.tip):
            differences.append("the branch also contains commits from others, which were not checked")
        return differences


def publish(pulls: Sequence[Pull], links: Sequence[str] = ()) -> list[PullRequest]:
    """Push each branch, and open or update its pull request.

    Each description links to the other pull requests in `pulls`, and to the URLs in `links`.
    """

    def describe(pull: Pull) -> PullRequest:
        return pull.describe([*links, *(other.url for other in pulls if other is not pull and other.url)])

    lacks_links = not all(pull.url for pull in pulls)
    for pull in pulls:
        pull.prepare()
    saved = []
    for pull in pulls:
        pull.push()
        saved.append(describe(pull))
    return [*map(describe, pulls[:-1]), *saved[-1:]] if lacks_links else saved
