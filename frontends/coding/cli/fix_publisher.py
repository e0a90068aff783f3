"""Publish the result of `pr fix` by committing it on the pull request's branch."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from frontends.cli.asking import Result, warn
from frontends.coding.cli import pull_requests as pulls
from frontends.coding.cli.task_branches import branch_row
from zenmesh import Client, Task
from zenmesh.client.target import StrPath

if TYPE_CHECKING:
    from zenmesh import Conversation
    from zenmesh.coding.conversation.pulls.destination import Destination


@dataclass(frozen=True, slots=True)
class CommittingPublisher(pulls.Publisher):
    """Commits on the checked-out branch and pushes it, like `/commit --no-hooks` followed by `/pr`."""

    conversation: Conversation

    def task(
        self, task: Task, repo: StrPath | None, source: str | None = None, include: Sequence[str] = ()
    ) -> Result:
        from zenmesh.coding.conversation.drafts import Drafts
        from zenmesh.coding.conversation.feedback import commit_fix
        from zenmesh.coding.conversation.pulls.own_branch import OwnBranch

        with pulls.explained(f"/pr in `zenmesh chat --resume {task.id[:8]}`"):
            branch = commit_fix(self.conversation, warn, prompts=self.options.prompts)
            pull = OwnBranch(task, Drafts(task), self.options).pull
            (saved,) = self._publish([pull])
        commits = pull.commits()[-len(branch.commits) :] if branch.commits else []  # a rebase changes their IDs
        return {"branch": branch_row(replace(branch, commits=commits)), "pull_request": saved}


def publisher_for(node: Client, turn: Task, to: Destination, publisher: pulls.Publisher) -> pulls.Publisher:
    """Return the publisher with which `task wait --pr` pushes `turn` to the destination `to`.

    A fix is committed on the pull request's branch while that is checked out, as `pr fix --pr` would have done.
    """
    from zenmesh import Conversation
    from zenmesh.coding.conversation.pulls.notes import PullRequestRecord
    from zenmesh.files.git import git

    is_fix = to.open is not None and PullRequestRecord.read(to.open.url).fix_turn == turn.id
    if is_fix and git.branch_of(to.top) == to.local_branch:
        conversation = Conversation(node, turn.id)
        if conversation.task is not None and conversation.task.id == turn.id:  # later turns would be committed too
            return CommittingPublisher(publisher.options, publisher.allowed, conversation)
    return publisher
