"""A slow model gets its time, and the borrower is told that the task waits for it."""

from __future__ import annotations

import socket

import h11
import httpx
import pytest
import trio

from lending.gateway import model_server
from lending.gateway.client import failure_of_transport
from lending.gateway.failures import SILENT
from lending.gateway.messages import Access
from lending.gateway.model_server import ModelServer
from lending.gateway.progress import Progress
from lending.gateway.requests import check_request
from lending.gateway.waits import NOTICE_S, SLOW, Waits
from lending.protocol.common.task_events import Wait


async def test_only_a_long_silence_during_a_request_is_reported(autojump_clock, nursery):
    told = []
    waits = Waits(told.append)
    nursery.start_soon(waits.watch)
    waits.begin()
    for _ in range(3):
        await trio.sleep(NOTICE_S - 1)
        waits.heard()
    assert told == [Wait(what="model")]
    await trio.sleep(10 * NOTICE_S)
    waits.heard()
    waits.end(None)
    await trio.sleep(10 * NOTICE_S)
    assert told[1:] == [SLOW, Wait(what="model"), Wait(what="model", over=True)]


async def test_local_server_has_its_own_timeout_and_is_not_retried_after_it(monkeypatch):
    monkeypatch.setattr(model_server, "LOCAL_SILENCE_S", 0.01)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        access = Access(api="openai", url=f"http://127.0.0.1:{silent.getsockname()[1]}")
        request = h11.Request(method="POST", target="/v1/responses", headers=[("host", "gateway")])
        async with httpx.AsyncClient(verify=False, trust_env=False, timeout=None) as client:
            with pytest.raises(httpx.ReadTimeout) as timeout:
                await ModelServer(client).send(check_request(request, b'{"model": "slow"}', access))
    ended_by = []
    progress = Progress(access, ended_by.append)
    asked = progress.begin(offers_tools=True, model="slow")
    progress.failed(asked, failure_of_transport(timeout.value, access.url, ""))
    assert ended_by == [SILENT]
