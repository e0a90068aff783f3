"""A fault stays in effect for exactly as long as its `with` block, even if other faults overlap it."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path
from unittest.mock import Mock

import pytest
import trio

from chaos.live.cluster import LiveCluster
from chaos.live.conditions import CUT, LinkConditions
from chaos.live.controller import Controller
from zenmesh.testing import AsyncFault, Fault, Federation


def test_a_link_fault_does_not_replace_an_earlier_one(tmp_path: Path) -> None:
    network = Mock()
    controller = Controller(LiveCluster(["a", "b"], network, tmp_path, lambda step: None))
    controller.slow("a", {"delay_ms": 500, "bytes_per_s": 100})
    second = controller.slow("b", {"delay_ms": 5, "loss": 0.1})
    controller.undo(controller.partition([["a"]]))
    controller.undo(second)
    first = LinkConditions(delay_ms=500, bytes_per_s=100)
    both = LinkConditions(delay_ms=500, bytes_per_s=100, loss=0.1)
    assert [call.args[0][0, 1] for call in network.set_links.call_args_list] == [first, both, CUT, both, first]


async def test_a_fault_ends_when_trio_cancels_its_block() -> None:
    undo = Mock()
    with trio.move_on_after(0):
        async with AsyncFault(Fault(undo)):
            await trio.sleep_forever()
    undo.assert_called_once()


def test_a_fault_ends_when_asyncio_cancels_its_block() -> None:
    undo = Mock()

    async def time_out() -> None:
        async with asyncio.timeout(0), AsyncFault(Fault(undo)):
            await asyncio.Event().wait()

    with pytest.raises(TimeoutError):
        asyncio.run(time_out())
    undo.assert_called_once()


@pytest.mark.parametrize(
    ("error", "is_kept"),
    [(pytest.fail.Exception(), True), (pytest.skip.Exception(), False), (KeyboardInterrupt(), False)],
)
def test_pytest_failures_keep_the_logs(error: BaseException, is_kept: bool) -> None:
    federation = Federation("a")
    federation._owner = os.getpid()  # as if this process had started the nodes
    federation.__exit__(type(error), error, None)
    assert hasattr(error, "__notes__") == is_kept
