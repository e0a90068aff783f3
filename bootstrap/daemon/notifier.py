"""Runs the owner's notify commands, one at a time (`lending.protocol.effects.notify_io`)."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import trio

from lending.protocol.effects.notify_io import Notify
from mesh.runtime.hook import HookConfig, HookFailed, consult
from mesh.runtime.reporting import LOGGER
from wire.types import MIB
from zenmesh.codes import Code, Coded

TIMEOUT_S = 30.0
GRACE_S = 5.0  # for queued commands at shutdown; a service manager allows 20 s for the whole shutdown
WAITING = 256  # maximum number of queued notifications
OF_THE_NODE = "the notify command"


class Notifier:
    """Runs notify commands in the background, in `directory` and without a shell.

    The node does not wait for a command to finish, except at shutdown.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._enter, self._waiting = trio.open_memory_channel[tuple[Notify, Sequence[str], str]](WAITING)
        self._failures: dict[str, str] = {}  # command name -> error of its last run

    def send(self, order: Notify, command: Sequence[str], name: str = OF_THE_NODE) -> None:
        """Queue `command` to be run for the notification `order`. An empty command is ignored.

        Warnings refer to the command as `name`, because its arguments may contain secrets.
        """
        try:
            if command:
                self._enter.send_nowait((order, command, name))
        except trio.WouldBlock:
            self._fail(name, f"the queue is full ({WAITING} notifications are pending)")
        except trio.ClosedResourceError:
            self._fail(name, "the node is shutting down")

    def warnings(self) -> list[str]:
        return [Coded(Code.NOTIFY_FAILED, f"{name} failed: {why}") for name, why in self._failures.items()]

    async def run(self) -> None:
        """Run queued commands until cancelled, then drain the queue for at most GRACE_S."""
        grace = trio.CancelScope(shield=True)

        async def work() -> None:
            with grace:
                await self._run_commands()
            if grace.cancelled_caught:
                lost = 1 + self._waiting.statistics().current_buffer_used
                LOGGER.warning("dropped %d notification(s): the notify command did not finish before shutdown", lost)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(work)
            try:
                await trio.sleep_forever()
            finally:
                self._enter.close()
                grace.deadline = trio.current_time() + GRACE_S

    async def _run_commands(self) -> None:
        async for order, command, name in self._waiting:
            program = order.arguments(command)
            config = HookConfig(program=program, directory=self._directory, timeout_s=TIMEOUT_S, output_bytes=4 * MIB)
            try:
                await consult(config, order.document)
            except HookFailed as error:
                self._fail(name, str(error))
            else:
                self._failures.pop(name, None)

    def _fail(self, name: str, why: str) -> None:
        self._failures[name] = why
        LOGGER.warning("%s failed: %s", name, why)
