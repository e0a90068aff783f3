"""The git steps of a run: prepare the agent's repository before it starts, and collect its commits afterwards.

Git is run on a task's repository only inside a closed sandbox (see `git_program.py`). In other pools, the agent sees
a single commit, and only its file changes are returned, without its commits.
"""

from __future__ import annotations

import re
import shutil
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from pathlib import Path

import trio

from lending.agents.context import AgentContext
from lending.agents.run.steps import run_step
from lending.common.threads import in_thread
from lending.sandbox.program import keeps_process
from zenmesh.coding.presets import PRESETS
from zenmesh.files import DirectoryError, has_history
from zenmesh.files.lender.git_lending import LentRepository, has_in_git, receive_git, stamp_of_refs
from zenmesh.files.lender.updating import Difference
from zenmesh.files.trees.errors import left_out

RESTORE_S, UPDATE_S, COLLECT_S = 300.0, 60.0, 60.0
MAX_OUTPUT = 400  # the maximum bytes of an error message

ONE_COMMIT = (
    "This repository is a copy without the project's history: its first commit holds the files as the user sent them."
)
ASKED = (
    "This repository belongs to the swarm that is running you, and another swarm has a question about it. Read the"
    " code, and include names and paths in your answer, because the requester cannot see the files. Any changes that"
    " you make are discarded."
)
REVIEWED = (
    "This repository belongs to the swarm that is running you, and the request comes from another swarm. The"
    " repository's owner will review your changes and commit messages, and read your answer. You see a single commit,"
    " without the project's history."
)

# Coding agents read their instructions, skills and settings when they start.
_OF_PRESETS = [one.project.read_at_start for one in PRESETS.values() if one.project.read_at_start]
_READ_AT_START = re.compile(rf"(^|/)(AGENTS(\.\w+)?\.md|\.agents/.*|{'|'.join(_OF_PRESETS)})$".encode())


class GitSteps:
    """The git steps of one run. `note` sends warnings to the borrower."""

    def __init__(self, context: AgentContext, note: Callable[[list[str]], None]) -> None:
        self._context, self._note = context, note
        # Running git adds no risk in such a pool, because it runs the borrowers' code anyway.
        self._may_run = context.pool.closed and not keeps_process(context.pool) and shutil.which("git") is not None
        self._collected: int | None = None  # the stamp of the refs when the git data was last up to date
        self._repository: LentRepository | None = None  # None if it cannot be updated in place
        self._last_note = ""
        self._lock = trio.Lock()

    async def restore(self, sent: bytes, changes: bytes | None) -> bool:
        """Rebuild the task's git repository from the data that the borrower sent. Raises ZenmeshError.

        Return True if the repository includes the borrower's commit history.
        """
        space, task, store = self._context.workspace, self._context.workspace.task, self._context.host.chunks
        history = await in_thread(has_history, sent, store)
        if not self._may_run:
            self._note(
                [
                    "the agent cannot see the git history: to provide it, the lender must use the closed sandbox and"
                    " have git installed"
                ]
                * history
            )
            return False
        needed = await in_thread(receive_git, sent, changes, store, task)
        with suppress(DirectoryError):
            self._repository = await in_thread(LentRepository, task, sent, store, space.baseline.made)
        if why := needed and await self._run("restore", RESTORE_S):
            self._note(
                [f"the agent has all files, but the git history or its earlier commits could not be restored: {why}"]
            )
            self._repository = None
        self._collected = await in_thread(stamp_of_refs, task)
        return history and not why

    async def follow(self, sent: bytes, difference: Difference) -> None:
        """Update the repository in place, after the next turn's files have been written.

        Raises ZenmeshError if an in-place update is not possible.
        """
        space, repository = self._context.workspace, self._repository
        if any(map(_READ_AT_START.search, difference.kinds)):
            raise DirectoryError("the project's agent instructions or agent settings have changed")
        if repository is not None:
            repository.stale |= difference.kinds
        if not difference.in_git:
            return
        if repository is None:
            raise DirectoryError("the repository was not fully created on this node")
        await in_thread(repository.receive, sent, space.baseline.made)
        if await self._run("update", UPDATE_S):  # git's message may name the borrower's files, so it is not logged
            raise DirectoryError("git failed to update the repository in place")
        await in_thread(repository.note_update)
        self._collected = await in_thread(stamp_of_refs, space.task)

    def take_over(self, last: GitSteps) -> None:
        """Reuse the git state of the previous turn, `last`. Its repository is still in the agent's directory."""
        self._collected, self._repository = last._collected, last._repository

    async def collect(self) -> None:
        """Record the agent's commits and refs, so that `pack_changes` can include them in the result.

        This is safe to call while the agent is running, and never raises.
        """
        task = self._context.workspace.task
        async with self._lock:
            if not (self._may_run and await in_thread(has_in_git, task, b"zenmesh")):
                if await in_thread(has_in_git, task, b"worktrees"):
                    self._note_once(left_out("the agent's git worktrees cannot be sent"))
            elif (stamp := await in_thread(stamp_of_refs, task)) is None or stamp != self._collected:
                if why := await self._run("collect", COLLECT_S):
                    self._note_once(left_out(f"the agent's newest commits cannot be read ({why})"))
                self._collected = None if why else stamp

    def _note_once(self, sentence: str) -> None:
        if sentence != self._last_note:
            self._last_note = sentence
            self._note([sentence])

    async def _run(self, step: str, limit_s: float) -> str:
        output = bytearray()

        def keep(part: bytes) -> None:
            output[:] = (output + part)[-MAX_OUTPUT:]

        command = sys.executable, "-I", "-S", "-c", _program(), step, str(self._context.view.task)
        try:
            with trio.fail_after(limit_s):
                ended = await run_step(self._context, command, keep)
        except trio.TooSlowError:
            return f"git timed out after {limit_s:.0f} s"
        except OSError as error:
            return str(error)
        return (" ".join(output.decode(errors="replace").split()) or str(ended)) if ended.status else ""


@cache
def _program() -> str:
    """Return the source of `git_program.py`, which is run with `-c` since the sandbox cannot see this package."""
    return Path(__file__).with_name("git_program.py").read_text()
