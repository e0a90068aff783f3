"""`/commit`: asks the user about the message and the hooks, then commits with the user's git."""

from __future__ import annotations

from functools import partial

from zenmesh.client.async_client import in_thread
from zenmesh.client.task import Task, optional_path
from zenmesh.coding.conversation.conversation import Conversation
from zenmesh.coding.conversation.drafts import Drafts
from zenmesh.coding.conversation.hooks import Hooks
from zenmesh.coding.conversation.pulls.programs import SIGNING, Programs
from zenmesh.coding.conversation.user import User, approved, waiting
from zenmesh.coding.git.committing import Commits, Planned
from zenmesh.coding.git.own_commit import CommitFailed, OwnGit
from zenmesh.coding.handover.masking import without_places
from zenmesh.common.text import clean, counted
from zenmesh.files import Branch
from zenmesh.files.git import git
from zenmesh.files.trees.errors import names_of, some

_FOR_THE_AGENT = "My git hooks rejected the commit. Fix the cause without changing the hooks. Their output:"


class Committing:
    """One run of `/commit` for the task `work`.

    If a git hook rejects the commit, the user can choose to send the hook's output to the agent. The `prompt`
    attribute is then set to the message to send.
    """

    def __init__(self, user: User, conversation: Conversation, work: Task) -> None:
        self._user, self._conversation, self._work = user, conversation, work
        self.drafts = Drafts(work, optional_path(conversation._directory))
        self.prompt = ""

    async def run(self, message: str = "", hooks: bool | None = None) -> bool:
        """Apply and commit the work.

        Return False if it remains uncommitted because the user declined or git failed.
        """
        user = self._user
        commits, known = await waiting(user, "Writing your files", self._prepare)
        if hooks is not None:
            known.decide(hooks)
        planned = await waiting(user, "Comparing", commits.planned)
        if planned.edited and not message:
            question = f"You also have your own edits in {names_of(planned.edited)}"
            if (chosen := await user.choose(question, ["Leave them uncommitted", "Commit them too"])) is None:
                return self._declined()
            if chosen:
                commits.whole.update(planned.edited)
                planned = await waiting(user, "Comparing", commits.planned)
        if not (planned.messages or planned.rest or planned.merge or planned.rewrite):
            user.tell("The agent has no changes to commit")
            return True
        if planned.rewrite and planned.rewrite.pushed:
            if not await self._may_rewrite(planned.rewrite.pushed):
                user.tell(
                    "Nothing was committed. Use /rewind to undo the turn that rewrote your commits, then ask for a"
                    " merge instead"
                )
                return False
            commits.rewrites_pushed = True
        if (accepted := message or await self._message(planned)) is None or not await self._decide(known):
            return self._declined()
        if (made := await self._make(commits, accepted, bool(known.allowed))) and made.commits:
            user.done(f"Made {counted(len(made.commits), 'commit')} on {made.name}", commits=made.commits)
        return made is not None

    def _prepare(self) -> tuple[Commits, Hooks]:
        self._conversation._apply_for_commit(self._work)
        commits, top = self._conversation._commits(self._work), git.top_of(self.drafts.files.place)
        commits.strict = True
        Programs(top, prompts=False, guarded=SIGNING)
        return commits, Hooks(top)

    async def _may_rewrite(self, pushed: int) -> bool:
        question = (
            f"The agent has rewritten {counted(pushed, 'commit')} that you have pushed. Use the rewritten history?"
        )
        return (
            await self._user.choose(question, ["Yes, replace the pushed commits on the next push"], careful=True) == 0
        )

    async def _message(self, planned: Planned) -> str | None:
        """Show the agent's commit messages, and ask the user to approve a message for any uncommitted changes.

        Return that message, or None if the user declines.
        """
        user = self._user
        if planned.messages:
            user.tell(f"The agent has made {counted(len(planned.messages), 'commit')}:")
        for message in planned.messages:
            user.quote(message)
        if planned.merge and planned.rest is None:
            return await approved(user, "message", planned.merge, "Conclude your merge with this message?") or None
        if planned.merge:
            user.tell("The first commit concludes your merge. The agent's other changes go into a second commit")
        if planned.rest is None:
            return None if await user.choose("Commit these changes with you as the author?", ["Yes"]) is None else ""
        if draft := await waiting(
            user, "The agent is drafting a message", partial(self.drafts.commit, *planned.rest)
        ):
            return await approved(user, "message", draft, "Commit with this message?") or None
        return await user.edit("commit message", "") or None

    async def _decide(self, hooks: Hooks) -> bool:
        if hooks.allowed is None:
            if hooks.changed:
                self._user.tell(
                    f"Files used by your hooks have changed: {some(list(map(clean, hooks.changed)))}", warning=True
                )
            question = (
                f"Run this repository's hooks ({', '.join(hooks.names)})? They may run the agent's code outside the"
                " sandbox"
            )
            if (
                chosen := await self._user.choose(question, ["No, commit without hooks", "Yes, run the hooks"])
            ) is None:
                return False
            hooks.decide(bool(chosen))
            if chosen:
                self._user.tell("Hooks are enabled for this repository. Use /commit --no-hooks to disable them")
            else:
                self._user.tell("Hooks are disabled for this repository. Use /commit --hooks to enable them")
        return True

    async def _make(self, commits: Commits, message: str, hooks: bool) -> Branch | None:
        user = self._user
        user.tell("Running `git commit`" + " with your hooks" * hooks)
        try:
            async with user.terminal() as has_terminal:
                return await in_thread(partial(commits.make, message, OwnGit(hooks, True, has_terminal)))
        except CommitFailed as failure:
            output, rewritten = failure.output, failure.rewritten
        user.quote(output)
        user.tell("git rejected the commit. The changes are still in your working tree", warning=True)
        options = [f"Commit again, with the hook's changes to {names_of(rewritten)}"] * bool(rewritten)
        chosen = (
            await user.choose("What do you want to do?", [*options, "Send this output to the agent"])
            if hooks
            else None
        )
        if chosen == len(options):
            masked = without_places(self.drafts.secrets.mask(output), self.drafts.files.place)
            self.prompt = "\n> ".join([_FOR_THE_AGENT, *masked.splitlines()])
        elif chosen is not None:
            return await self._make(commits, message, hooks)
        return None

    def _declined(self) -> bool:
        self._user.tell(
            "Nothing was committed. The changes are in your working tree: use /commit MESSAGE to commit them"
        )
        return False
