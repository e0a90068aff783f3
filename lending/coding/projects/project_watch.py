"""Reports the current commit of a pool's project to the node, and fetches the branch that a pool follows."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable
from functools import partial
from pathlib import Path

import trio

from lending.common.threads import in_thread
from lending.protocol.effects.agent_io import Pool, ProjectSeen
from wire.errors import ZenmeshError
from zenmesh.coding.change_requests.own_repository import OwnRepository
from zenmesh.files.git import git

LOGGER = logging.getLogger("zenmesh.agents")

LOOK_S = 60.0  # the interval between repository checks, and between fetches


class ProjectWatch:
    """Watches the repository of one pool with `knows` or `works_on`."""

    def __init__(self, pool: Pool, report: Callable[[ProjectSeen], None]) -> None:
        self.seen = ProjectSeen(type=pool.type, commit="")
        self.problem = ""  # why the last fetch failed, for the owner
        self._pool, self._report = pool, report
        self._top = Path(os.path.expanduser(pool.works_on or pool.knows))

    async def serve(self) -> None:
        """Keep the commit up to date, until cancelled."""
        await self.look()  # a remote may take long to answer
        while True:
            if self._pool.follow:
                await self._fetch()
                await self.look()
            await trio.sleep(LOOK_S)
            await self.look()

    async def look(self) -> None:
        """Report the project's commit if it has changed. An unreadable repository is reported as having no commit."""
        try:
            commit = await in_thread(self._commit)
        except (OSError, ZenmeshError):  # a task meets the same error, and reports it
            commit = ""
        if commit != self.seen.commit:
            self.seen = ProjectSeen(type=self._pool.type, commit=commit)
            self._report(self.seen)

    def _commit(self) -> str:
        if self._pool.works_on or self._pool.follow:
            repository = OwnRepository(self._top)
            return repository.tip(self._pool.start_ref(self._pool.base or repository.default_branch()))
        head = git.commit_of(self._top, "HEAD")  # the agent reads the working tree
        return head and head + "-dirty" * bool(git.run(self._top, "status", "--porcelain", "--", ".").stdout)

    async def _fetch(self) -> None:
        problem = ""
        try:  # a remote that hangs must not keep the node from stopping
            await trio.to_thread.run_sync(partial(fetch, self._pool), abandon_on_cancel=True)  # type: ignore[call-arg]
        except (OSError, ZenmeshError) as error:
            problem = f"agents of type {self._pool.type} will keep using the last fetched commit: {error}"
            if problem != self.problem:
                LOGGER.warning("%s", problem)
        self.problem = problem


def fetch(pool: Pool) -> None:
    """Fetch the branch that a pool follows. This blocks. Raises DirectoryError."""
    repository = OwnRepository(Path(os.path.expanduser(pool.works_on or pool.knows)))
    branch = pool.base or repository.default_branch()
    repository.fetch(branch, pool.start_ref(branch))
