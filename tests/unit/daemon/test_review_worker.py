"""A git process that hangs in the owner's repository does not block responses about reviews."""

import threading

import trio

from bootstrap.daemon import review_worker
from lending.protocol.effects.review_io import NO_ANSWER, Based, CompareBases


async def test_hanging_repository_times_out_and_uses_only_one_thread(tmp_path, monkeypatch):
    released, asked, change = threading.Event(), [], Based("on a network drive", "main", b"")
    monkeypatch.setattr(review_worker, "moved_base", lambda one, chunks: (asked.append(one), released.wait()))
    monkeypatch.setattr(review_worker, "COMPARE_S", 0.05)
    report, reports = trio.open_memory_channel(1)
    worker = review_worker.ReviewWorker(tmp_path, list, None, report.send_nowait)
    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(worker.run)
            for request in range(3):
                worker.workers[CompareBases](CompareBases(request=request, changes=(change,)))
                assert (await reports.receive()).moved == {change: NO_ANSWER}
            nursery.cancel_scope.cancel()
        assert len(asked) <= 1
    finally:
        released.set()
