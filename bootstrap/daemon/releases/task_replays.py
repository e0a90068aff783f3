"""Replays unfinished tasks with a new release, and finds those that would fare worse than with the old one."""

from __future__ import annotations

import hashlib
import json
from collections.abc import AsyncIterator, Mapping, MutableMapping
from contextlib import asynccontextmanager, nullcontext
from typing import Any, NamedTuple

from bootstrap.daemon.releases.replay_process import ReplayProcess, replay_process
from lending.protocol.effects.agent_io import Pool
from lending.sandbox.sandbox import Sandbox
from wire.errors import UsageError
from zenmesh.client.stored_steps import TaskSource

_HARM = {"fails": 1, "repeats": 2}
_VERBS = {"fails": "would fail", "repeats": "may repeat an action"}


class Verdict(NamedTuple):
    """What a release would do with a task. Both fields are empty if the task would continue."""

    broken: str = ""  # why the task blocks the release
    unchecked: str = ""  # why the replay has shown nothing about the release


Verdicts = MutableMapping[bytes, Verdict]  # of one release, by the hash of a task's records


class TaskReplays:
    """Compares two releases. The old one is started only for a task that the new one would break."""

    def __init__(self, new: ReplayProcess, old: ReplayProcess | None, known: Verdicts) -> None:
        self._new = new
        self._old = old
        self._known = known

    async def judge(self, stored: Mapping[str, Any], source: TaskSource) -> Verdict:
        """Return what the new release would do with a task. Raises UsageError if it cannot be imported."""
        key = hashlib.sha256(json.dumps(stored).encode()).digest()
        self._known[key] = self._known.get(key) or await self._compare(stored, source)
        return self._known[key]

    async def _compare(self, stored: Mapping[str, Any], source: TaskSource) -> Verdict:
        found = await self._new.replay(stored, source)
        if (outcome := found["outcome"]) not in _HARM:
            hidden = [f"it would first {one}, which hides its later steps" for one in found.get("next", ())]
            return Verdict(unchecked=hidden[0] if hidden and found["unreached"] else found["reason"])
        if await self._harm_of_old(stored, source) >= _HARM[outcome]:
            return Verdict(unchecked=f"the old code {_VERBS[outcome]} too: {found['reason']}")
        return Verdict(broken=f"{_VERBS[outcome]}: {found['reason']}")

    async def _harm_of_old(self, stored: Mapping[str, Any], source: TaskSource) -> int:
        try:
            return _HARM.get((await self._old.replay(stored, source))["outcome"], 0) if self._old else 0
        except UsageError:  # for example, a new image lacks one of its libraries
            self._old = None
            return 0


@asynccontextmanager
async def task_replays(new: Pool, old: Pool | None, sandbox: Sandbox, known: Verdicts) -> AsyncIterator[TaskReplays]:
    """Yield a `TaskReplays` with a replay process for each release. Raises OSError."""
    old = old if old and old.release else None
    async with (
        replay_process(new, sandbox) as first,
        replay_process(old, sandbox) if old else nullcontext() as second,
    ):
        yield TaskReplays(first, second, known)
