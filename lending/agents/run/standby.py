"""Manages standbys: agent processes that are started in advance, so that an agent does not wait for one to load.

An agent takes a standby when the agent's current process exits, or when a run moves to this node. A loaded standby
has not touched any files yet, so any agent of its type can use it. The standby waits in its own directories. When an
agent takes the standby, the agent's files are moved into those directories, and the process receives the "start"
message.

A pool of coding agents starts a standby when one of its agents finishes a turn and keeps its process for the next
turn. The standby is kept until it is used, or for at most `warm_s` seconds. It runs in the same container image as
that turn, and serves only runs with that image. Because an image can contain untrusted code, a standby in an image is
paused while it waits, and is not restarted if it exits.

A standby is also started when a user opens a chat. Such a standby has no borrower data, so it can serve any run that
does not use an image.
"""

from __future__ import annotations

import math
from dataclasses import replace

import trio

from lending.agents.context import LOGGER, AgentContext, Backoff, Notifier, PoolContext
from lending.common.threads import in_thread
from lending.sandbox.images.root import Root
from lending.sandbox.processes import READ_BYTES, Ended, Process
from lending.workspaces.workspace import Retention, Workspace
from wire.errors import ZenmeshError

_READY = b'"ready"'
_START_S = 5.0  # after this time, a process without output is assumed to have started
_IMAGE_LOAD_S = 15.0  # how long a standby on an image has to become ready. Its disk usage is not monitored meanwhile


class Standby:
    """One standby process. `heard` is its output so far."""

    def __init__(self, process: Process, place: AgentContext) -> None:
        self.process = process
        self.context = place
        self.heard = b""
        self.is_dropped = False  # the standby was killed, for example because it has the wrong image
        self.settled = trio.Event()  # for a standby in an image: set once it is paused or is being killed
        self.watched = trio.CancelScope()
        self.released = trio.Event()  # set once nothing else is reading the standby's output
        self.moved_out = trio.Event()  # an agent has taken its directories, so the next standby can get new ones

    def drop(self) -> None:
        """Kill the standby, so that no agent uses it."""
        self.is_dropped = True
        self.settled.set()
        self.process.kill()


class Standbys:
    """Manages one pool's standby processes."""

    def __init__(self, shared: PoolContext) -> None:
        self._shared = shared
        self._name = f"{shared.setup.pool.type}-standby"
        self._waiting: list[Standby] = []
        self._is_asked = False  # a standby has been requested on demand, even if the pool configures none
        self._asked_until = -math.inf
        self._image: Root | None = None  # the image for that standby
        self._changes = Notifier()

    def ask(self, image: Root | None = None) -> None:
        """Request a standby process for `image`.

        It is kept until an agent takes it, or for at most `warm_s` seconds.
        """
        self._is_asked, self._image = True, image
        self._asked_until = trio.current_time() + self._shared.setup.pool.warm_s
        self._drop_others(image)
        self._changes.notify()

    def ask_early(self) -> None:
        """Request a standby process speculatively, for a task that may never arrive.

        The pool tracks only one request at a time. If there is an unexpired request for a standby with a container
        image, that request takes priority and this call does nothing.
        """
        if self._image is None or trio.current_time() >= self._asked_until:
            self.ask()

    async def take(self, workspace: Workspace, image: Root | None = None, *, loaded: bool = False) -> Standby | None:
        """Claim a waiting standby process for `image`, and move the files of `workspace` into its directories.

        Return the standby, or None if none is available. A standby that has finished loading is preferred. If
        `loaded` is True, one that is still loading is never used.
        """
        self._is_asked = False
        self._drop_others(image)
        for loading in list(self._waiting) if image else ():
            await loading.settled.wait()
        fitting = [one for one in self._waiting if one.context.setup.image == image and not one.is_dropped]
        standby = next(
            (one for one in fitting if _READY in one.heard), fitting[0] if fitting and not loaded else None
        )
        if standby is None:
            return None
        self._waiting.remove(standby)
        standby.watched.cancel()
        try:
            await standby.released.wait()
            await self._await_start(standby)
            await in_thread(workspace.adopt, standby.context.workspace)
        except BaseException:
            await standby.process.close()
            raise
        finally:
            standby.moved_out.set()
        return standby

    def _drop_others(self, image: Root | None) -> None:
        for standby in self._waiting:
            if standby.context.setup.image != image:
                standby.drop()

    async def _await_start(self, standby: Standby) -> None:
        """Wait until the standby process produces its first output or exits.

        Its directories must not be moved before then, because its sandbox may not have mounted them yet.
        """
        if not standby.heard:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(standby.context.log_errors, standby.process)
                with trio.move_on_after(_START_S):
                    standby.heard = await standby.process.output.receive_some()
                nursery.cancel_scope.cancel()

    async def live(self) -> None:
        """Maintain the pool's configured number of standbys, until cancelled."""
        host = self._shared.host
        async with trio.open_nursery() as nursery:
            for number in map(str, range(1, max(1, self._shared.setup.pool.standby) + 1)):
                top, side = host.directory / self._name / number, self._shared.directory / number
                nursery.start_soon(self._keep, Workspace(top, side, host.chunks, host.trash, Retention.NOTHING))

    def _is_wanted(self) -> bool:
        return bool(self._shared.setup.pool.standby) or (self._is_asked and trio.current_time() < self._asked_until)

    async def _keep(self, workspace: Workspace) -> None:
        backoff = Backoff()
        while True:
            await self._changes.until(self._is_wanted)
            if (image := self._image) is not None:
                self._is_asked = False
            try:
                standby = await self._start(workspace, image)
            except (OSError, ZenmeshError) as error:  # agents work without it
                why, proved = f"failed to start: {error}", False
            else:
                ended = await self._offer(standby)
                if ended is None or standby.is_dropped:
                    backoff = Backoff()
                    continue
                why, proved = str(ended), _READY in standby.heard
            pause = backoff.pause(proved=proved)
            LOGGER.warning("%s: %s; restarting in %.1f s", self._name, why, pause)
            await trio.sleep(pause)

    async def _start(self, workspace: Workspace, image: Root | None) -> Standby:
        if obstacle := self._shared.setup.obstacle():
            raise ZenmeshError(obstacle)
        context = AgentContext(self._name, self._shared, workspace)
        context.setup = replace(context.setup, image=image) if image else context.setup
        # this thread is never abandoned, because another standby uses the directory after a reload
        await trio.to_thread.run_sync(workspace.reset)
        return Standby(await context.start_preloaded(), context)

    async def _offer(self, standby: Standby) -> Ended | None:
        """Make a standby available to the agents.

        Return None once an agent takes it, or the exit status if it exits.
        """
        self._waiting.append(standby)
        ended = None
        try:
            with standby.watched:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(standby.context.log_errors, standby.process)
                    nursery.start_soon(self._hear, standby)
                    if standby.context.setup.image is not None:
                        nursery.start_soon(self._pause, standby)
                    ended = await self._until_ended(standby)
        finally:
            standby.settled.set()
            if standby.watched.cancel_called:
                standby.released.set()
                with trio.CancelScope(shield=True):
                    await standby.moved_out.wait()
            else:
                self._waiting.remove(standby)
                await standby.process.close()
        return ended

    async def _until_ended(self, standby: Standby) -> Ended:
        """Wait for a standby process to exit, and return how it ended.

        If the pool is not configured to keep standbys permanently, the process is temporary. It is killed when the
        request that started it (see `ask`) expires.
        """
        while not self._shared.setup.pool.standby:
            if trio.current_time() >= self._asked_until:
                standby.drop()
                break
            with trio.move_on_at(self._asked_until):
                return await standby.process.wait()
        return await standby.process.wait()

    async def _hear(self, standby: Standby) -> None:
        async for part in standby.process.output:
            standby.heard = (standby.heard + part)[-READ_BYTES:]
            self._changes.notify()
        if standby.context.setup.image is not None:
            standby.drop()
            self._changes.notify()

    async def _pause(self, standby: Standby) -> None:
        is_ready = await self._changes.within(_IMAGE_LOAD_S, lambda: _READY in standby.heard or standby.is_dropped)
        if standby.is_dropped or not (is_ready and await standby.process.pause()):
            standby.drop()
        standby.settled.set()
