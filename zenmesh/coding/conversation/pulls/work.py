"""The commits for one pull request, and the information needed for its description and its pre-push checks."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field

from zenmesh.coding.conversation.drafts import Drafts
from zenmesh.coding.conversation.pulls.authorship import Authorship
from zenmesh.coding.conversation.pulls.description import Facts
from zenmesh.coding.handover.masking import Secrets


@dataclass(frozen=True, slots=True)
class Work:
    """The commits for one pull request. `tip` is empty if the agent changed nothing."""

    tip: str
    made: Collection[str]  # the commits that zenmesh has built
    uncommitted: Collection[str]  # paths with the user's own changes, in addition to those that `authorship` finds
    facts: Facts
    is_final: bool = False  # the user cannot send another turn
    is_user_branch: bool = False  # the commits are on the user's own branch
    is_built: bool = False  # the commits in `made` have just passed a strict `CommitFilter`
    removed: Collection[str] = ()  # the paths with changes that the user has since reverted
    secrets: Secrets = field(default_factory=Secrets)
    drafts: Drafts | None = None
    summary: str = ""  # the title and description, if no agent drafts them
    authorship: Authorship | None = None  # for the turns that produced the work
