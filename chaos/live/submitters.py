"""Submits tasks to a live federation at a fixed rate, and collects their results.

Each task has its own idempotency key and is submitted again until the node accepts it, so retries create no
duplicates. Only accepted tasks are checked.
"""

from __future__ import annotations

import queue
import threading
import time
from random import Random
from typing import Any

from chaos.live.checks import Task
from chaos.live.swarm import Swarm
from chaos.live.worker import TYPE
from chaos.live.writers import Pace
from wire.errors import ZenmeshError
from zenmesh.client.task import ENDED

NAP_S = (1.0, 5.0)  # the minimum and maximum duration of a task
WAIT_S = 5  # the timeout of one `task/wait` call
AGAIN_S = 0.1  # the pause before a retry


class Submitter:
    """Submits a task to one swarm every `pause_s` seconds, and collects the results.

    Each task takes a few seconds.
    """

    def __init__(self, swarm: Swarm, pause_s: float) -> None:
        self.name = swarm.name
        self.tasks: list[Task] = []  # filled as the tasks end
        self._swarm = swarm
        self._pause_s = pause_s
        self._accepted: queue.Queue[tuple[int, str] | None] = queue.Queue()
        self._enough = threading.Event()  # stop submitting tasks
        self._over = threading.Event()  # stop waiting for results
        self._threads = [threading.Thread(target=each, daemon=True) for each in (self._submit, self._collect)]

    def start(self) -> None:
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        self._enough.set()

    def finish(self, patience_s: float) -> None:
        """Wait for the accepted tasks to finish. A task that times out is recorded with its last observed state."""
        for thread in self._threads:
            thread.join(patience_s)
        self._over.set()
        for thread in self._threads:
            thread.join()

    def _submit(self) -> None:
        number = 0
        pace = Pace(self._pause_s, time.monotonic())
        naps = Random(self.name)
        while not self._enough.wait(pace.next(time.monotonic())):
            number += 1
            asked = {"number": number, "nap_s": round(naps.uniform(*NAP_S), 1)}
            key = f"{self.name}-{number:05}"
            task = self._insist("task/submit", type=TYPE, key=key, input=asked)
            if task:
                self._accepted.put((number, task["id"]))
        self._accepted.put(None)

    def _collect(self) -> None:
        while (accepted := self._accepted.get()) is not None:
            number, task_id = accepted
            row: dict[str, Any] = {"id": task_id}
            while row.get("state") not in ENDED and not self._over.is_set():
                row = self._insist("task/wait", task=task_id, wait_s=WAIT_S) or row
            self.tasks.append(Task(swarm=self.name, number=number, row=row))

    def _insist(self, operation: str, **fields: object) -> dict[str, Any]:
        """Retry an API call until the node responds.

        Return {} if the node has still not responded when `finish()` stops waiting for tasks.
        """
        while not self._over.is_set():
            try:
                return self._swarm.call(operation, **fields)
            except ZenmeshError:
                self._over.wait(AGAIN_S)
        return {}
