"""One run, as all modes have it: its files, its gateway and socket, its limits, and the report of its end.

if await run.open():                      # files, gateway, socket
    async with run.attended(process, …):  # time, disk, live output, calls
        …                                 # the mode sets run.outcome
await run.finish()                        # what goes back, then RunEnded
"""

from __future__ import annotations

import shutil
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial

import trio
from msgspec.structs import replace

from mesh.agents.calls import TaskSocket
from mesh.agents.gateway.control import Trouble
from mesh.agents.gateway.refused import refusal
from mesh.agents.git_steps import ONE_COMMIT, GitSteps
from mesh.agents.kept_trees import Key
from mesh.agents.live import LiveOutput
from mesh.agents.place import MAX_ERROR, MAX_VALUE, SPARE_DISK, STOP_S, Place
from mesh.agents.processes import Process
from mesh.agents.program import TASK_SOCKET, keeps_process
from mesh.agents.threads import in_thread
from mesh.protocol.agent_io import Mode, RunEnded, RunTask, RunUsage
from mesh.protocol.spending import NO_USAGE, Quota
from wire.errors import ZenmeshError
from wire.manifest import read_root
from zenmesh import files

MEASURE_S = 0.25  # between two measurements of an agent's files, at least
MEASURE_SHARE = 10  # and so many times as long as the last one took


class Run:
    """The state of one `RunTask`, from its arrival until `RunEnded`, or until it moves away."""

    def __init__(self, order: RunTask, place: Place) -> None:
        self.order = order
        self.outcome: RunEnded | None = None  # before the files are added
        self.reason = ""  # why the node ends it
        self.aborted = False  # this machine cannot go on with it; another may do better
        self.has_files = False  # its directories are filled
        self.attempt = ""  # its name in `Interrupted`, if its agent can go on from what it has saved
        self.resumed = False  # another process or attempt began it
        self.working = False  # a process works on it
        self.deadline = trio.current_time() + order.duration_s
        self.notes: list[str] = []  # for a coding agent, before its prompt
        self.live = LiveOutput(order.run, place.report)
        self.socket: TaskSocket | None = None
        if order.calls and place.host.call_server is not None:
            self.socket = TaskSocket(order.run, place.host.call_server, place.report)
        self.refused: list[str] = []  # hosts that it asked the gateway for in vain
        self._place = place
        self._git = GitSteps(place, self.note)
        self._limits = order.max_tokens, order.quota
        self._spent = NO_USAGE
        self._tree: tuple[Key, int] | None = None  # the key and size of a repository that is kept afterwards
        self._trouble: Trouble | None = None
        self._unanswered = ""  # why the model has not finished the turn, whatever the agent says

    @property
    def returns_changes(self) -> bool:
        """Whether the changes in `task` go back, and not the files in `out`."""
        return self.order.repo or self._place.pool.mode is not Mode.LINES

    @property
    def caps(self) -> files.Caps:
        """How much is packed at most. A sparse file takes no room, but would take hours to read."""
        most = self._place.pool.disk_mib << 20
        return files.Caps(size=most) if most else files.Caps()

    # what ends it

    def stop(self, reason: str = "it was stopped") -> None:
        """End it, politely at first."""
        self.reason = self.reason or reason
        self._place.changes.notify()

    def time_out(self) -> None:
        """End it because its deadline has passed."""
        self.stop(f"it took longer than {self.order.duration_s} s")

    def abort(self, reason: str) -> None:
        """End it now, as lost."""
        self.aborted = True
        self.stop(reason)

    def end(self, outcome: RunEnded) -> None:
        """Set the outcome. The first one counts."""
        self.outcome = self.outcome or outcome
        self._place.changes.notify()

    def fail(self, error: str, *, lost: bool = False, retry_after_s: float = 0) -> None:
        """Set an error as the outcome. If the node ended the run, its reason is the cause."""
        if self.reason:
            error, lost = self.reason, self.aborted
        self.end(RunEnded(run=self.order.run, error=error[:MAX_ERROR], lost=lost, retry_after_s=retry_after_s))

    def cannot_begin(self, error: Exception) -> None:
        """Set the outcome of a run that never reached the agent."""
        self.fail(f"it cannot begin: {self._place.workspace.without_paths(str(error))}", lost=True)

    def limit(self, max_tokens: int | None, quota: Quota | None = None) -> None:
        """Replace the number of tokens that it may spend, and its borrower's quota."""
        self._limits = max_tokens, quota
        if self._place.shared.gateway is not None:
            self._place.shared.gateway.limit(self.order.run, max_tokens, quota)

    # its course

    async def restore(self, checkpoint: bytes, *, with_work: bool) -> None:
        """Fill the directories with what the agent left elsewhere. No process lives."""
        try:
            await in_thread(self._check_room, checkpoint)
            await in_thread(partial(self._place.workspace.restore, checkpoint, with_work=with_work))
            self.has_files = True
        except (ZenmeshError, OSError) as error:
            self.cannot_begin(error)

    async def open(self) -> bool:
        """Prepare all that the agent needs. Return False, with the outcome set, if it cannot begin."""
        order, place = self.order, self._place
        try:
            if self.has_files:
                await in_thread(place.workspace.load_baseline)
            elif order.files is not None or order.state is not None:
                await in_thread(self._check_room, order.files, order.state)
                await self._receive()
            self.resumed = self.has_files
            if self.attempt:
                await self._begin_attempt()
            self.has_files = True
            place.changes.notify()
            await place.shared.update_knows()
            if self.socket is not None:
                self.socket.open(place.workspace.sockets / TASK_SOCKET)
            await self._open_gateway()
        except (ZenmeshError, OSError) as error:
            self.cannot_begin(error)
        if self.reason:
            self.fail(self.reason)
        return self.outcome is None

    @asynccontextmanager
    async def attended(self, process: Process, ask_to_stop: Callable[[], Awaitable[None]]) -> AsyncIterator[None]:
        """Serve the run and enforce its limits while `process` works on it."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._enforce, process, ask_to_stop)
            nursery.start_soon(self.live.send)
            if self._place.pool.disk_mib:
                nursery.start_soon(self._watch_disk)
            if self.socket is not None:
                nursery.start_soon(self.socket.serve)
            self.working = True
            yield
            self.working = False
            nursery.cancel_scope.cancel()

    async def close(self) -> None:
        """Close the socket and the gateway, and report the last output and usage. It can be repeated."""
        if self.socket is not None:
            self.socket.close()
        gateway = self._place.shared.gateway
        if gateway is not None and (trouble := await gateway.close(self.order.run)):
            if trouble.of_task:
                self._unanswered = trouble.reason
            else:
                self._on_trouble(trouble)
        self.live.flush()

    async def finish(self) -> None:
        """Report the outcome, with the files and the state that go with it."""
        await self.close()
        ended = self.outcome
        assert ended is not None, "the mode has set it"
        if (trouble := self._trouble) is not None:  # some agents report a refusal of their model as success
            ended = replace(ended, value=None, error=trouble.reason, retry_after_s=trouble.retry_after_s)
            ended = replace(ended, lost=not trouble.limit, trouble=not trouble.limit, out_of_tokens=trouble.limit)
        elif not ended.lost and (excess := await self._disk_excess()):
            self.aborted = True
            ended = replace(ended, value=None, error=excess, lost=True)
        elif ended.value is not None and self._unanswered:
            ended = replace(ended, value=None, error=self._unanswered)
        elif ended.value == b'""' and self._place.pool.mode is Mode.ACP:
            ended = replace(ended, value=None, error="the agent ended its turn without an answer")
        if self.has_files and not ended.lost:
            ended = await self._with_files(ended)
        if self.attempt and ended.value is None and (ended.lost or self.reason) and not self.aborted:
            await in_thread(self._place.workspace.keep_attempt, self._place.host.interrupted)
        elif self.attempt:
            self._place.workspace.end_attempt()
        tree, self._tree = self._tree, None
        if tree is not None and not ended.lost:
            await self._place.shared.trees.keep(self._place.workspace, *tree)
        self._place.report(replace(ended, log=self._place.log.tail(), warning=refusal(self.refused)))

    def tell_agent(self, sentence: str) -> None:
        """Have a coding agent read this before its prompt. Other agents ignore it."""
        self.notes.append(sentence)

    def note(self, sentences: list[str]) -> None:
        """Tell the borrower and the log, such as which files were left out."""
        for sentence in map(self._place.workspace.without_paths, sentences):
            self._place.log.note(sentence)
            self.live.write("stderr", f"[zenmesh] {sentence}\n".encode(errors="replace"))

    async def _receive(self) -> None:
        order, place, sent = self.order, self._place, self.order.files
        # A process that stays could hold a file open, and write to it after the check.
        if sent is not None and order.repo and order.borrower and not keeps_process(place.pool):
            key = order.borrower, read_root(await in_thread(place.host.chunks.get, sent)).origin
            async with place.shared.trees.take(key) as used:
                size = await in_thread(place.workspace.receive_to_keep, sent, used)
            self._tree, sent = (key, size) if size else None, None
        await in_thread(partial(place.workspace.receive, sent, order.state, repo=order.repo))
        if order.repo and order.files and not await self._git.restore(order.files, None) and order.state is None:
            self.tell_agent(ONE_COMMIT)

    async def _begin_attempt(self) -> None:
        place = self._place
        if not self.resumed and (kept := place.host.interrupted.find(self.attempt)):
            await in_thread(place.workspace.resume_attempt, kept)
            self.resumed = True
        place.workspace.begin_attempt(self.attempt)

    async def _with_files(self, ended: RunEnded) -> RunEnded:
        space = self._place.workspace
        left_out: list[str] = []
        try:
            if ended.value is not None and len(ended.value) > MAX_VALUE:
                root = await in_thread(files.pack_file, "output", ended.value, self._place.host.chunks)
                ended = replace(ended, value=b"null", output_files=root)
            if self.order.repo:
                await self._git.collect()
            if self.order.want_files:
                made = space.task if self.returns_changes else space.out
                ended = replace(ended, files=await in_thread(space.pack, made, left_out.append, self.caps))
            if self.order.conversation and space.has_state:
                ended = replace(ended, state=await in_thread(space.pack, space.state, left_out.append, self.caps))
        except (ZenmeshError, OSError) as error:
            left_out.append(why := f"its files cannot be sent: {space.without_paths(str(error))}"[:MAX_ERROR])
            ended = replace(ended, value=None, error=ended.error or why)
        self.note(left_out)
        self.live.flush()
        return ended

    # the gateway

    async def _open_gateway(self) -> None:
        gateway, granted = self._place.shared.gateway, self._limits
        if gateway is None:
            return
        self._unanswered = ""
        try:
            await gateway.open(
                self.order.run,
                self._place.workspace.sockets,
                max_tokens=granted[0],
                quota=granted[1],
                max_micro_usd=self.order.max_micro_usd,
                spent=self._spent,
                on_spent=self._on_spent,
                on_trouble=self._on_trouble,
                on_wait=self.live.emit,
                on_refused=self.refused.append,
            )
        except OSError as error:
            self.end(RunEnded(run=self.order.run, error=f"it cannot begin: {error}", lost=True, trouble=True))
        if self._limits != granted:  # they changed meanwhile
            self.limit(*self._limits)

    def _on_spent(self, report: RunUsage) -> None:
        self._spent = report.usage
        self._place.report(report)

    def _on_trouble(self, trouble: Trouble) -> None:
        if not trouble.of_task:
            self._trouble = self._trouble or trouble
        self.stop(trouble.reason)

    # limits

    async def _enforce(self, process: Process, ask_to_stop: Callable[[], Awaitable[None]]) -> None:
        changes = self._place.changes
        if not await changes.within(self.deadline - trio.current_time(), lambda: self.reason):
            self.time_out()
        if not self.aborted:
            await ask_to_stop()
            await changes.within(STOP_S, lambda: self.aborted)
        process.kill()

    def _check_room(self, *roots: bytes | None) -> None:
        """Refuse files that do not fit, before the first is written."""
        place = self._place
        size = sum(files.size_of(root, place.host.chunks) for root in roots if root is not None)
        if 0 < place.pool.disk_mib << 20 < size:
            raise files.DirectoryError(f"its files need more than {place.pool.disk_mib} MiB of disk")
        if size > shutil.disk_usage(place.workspace.side).free - SPARE_DISK:
            raise files.DirectoryError(f"the disk of its machine has no room for {size >> 20} MiB")

    async def _watch_disk(self) -> None:
        took = 0.0
        while not self.aborted:
            await trio.sleep(max(MEASURE_S, MEASURE_SHARE * took))
            began = trio.current_time()
            if excess := await self._disk_excess():
                self.abort(excess)
            took = trio.current_time() - began

    async def _disk_excess(self) -> str:
        most = self._place.pool.disk_mib
        with suppress(ZenmeshError, OSError):  # the agent moved directories under the measurement
            if most and await in_thread(self._place.workspace.disk_usage) > most << 20:
                return f"it used more than {most} MiB of disk"
        return ""
