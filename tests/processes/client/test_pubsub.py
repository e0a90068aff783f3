"""Messages and memory watches on real nodes, through the Python clients and the CLI."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path

import pytest

import zenmesh
from tests.support.processes import Federation, Home

pytestmark = pytest.mark.processes

PATIENCE_S = 60


@pytest.fixture(scope="module")
def homes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Home]]:
    with Federation(tmp_path_factory.mktemp("pubsub")) as federation:
        yield federation.form("shop", "billing")


def test_a_subscription_continues_after_its_node_is_killed(homes: list[Home]) -> None:
    shop, billing = (zenmesh.connect(home.directory) for home in homes)
    with billing.subscribe("orders/", timeout=PATIENCE_S) as messages:
        shop.publish("orders/new", {"id": 17}, replicated=True)
        first = next(messages)
        assert first[:3] == ("orders/new", {"id": 17}, "shop")
        homes[1].kill()
        shop.publish_many("orders/paid", range(40_000))  # more than one request
        homes[1].run().wait_ready()
        assert [message.value for message in islice(messages, 40_000)] == list(range(40_000))
    assert list(messages) == []
    assert next(shop.subscribe("orders/", cursor=first.cursor)).value == 0


def test_a_slow_subscriber_is_told_what_it_missed(homes: list[Home]) -> None:
    shop = zenmesh.connect(homes[0].directory)
    messages = shop.subscribe("slow", timeout=PATIENCE_S)
    start = messages.cursor
    shop.publish_many("slow", ([number, "x" * 10_000] for number in range(200)))
    with pytest.raises(zenmesh.MessagesMissed, match="from shop") as raised:
        next(messages)
    assert next(messages).value[0] == raised.value.missed
    gaps: list[zenmesh.MessagesMissed] = []
    assert next(shop.subscribe("slow", cursor=start, on_gap=gaps.append)).value[0] == gaps[0].missed

    async def read() -> zenmesh.Message:
        async def on_gap(gap: zenmesh.MessagesMissed) -> None:
            gaps.append(gap)

        return await anext(await zenmesh.AsyncClient(homes[0].directory).subscribe(cursor=start, on_gap=on_gap))

    assert asyncio.run(read()).value[0] == gaps[1].missed


@pytest.mark.parametrize("before", [0, 100_000])
def test_a_batch_with_an_oversized_message_is_not_published(homes: list[Home], before: int) -> None:
    shop = zenmesh.connect(homes[0].directory)
    messages = shop.subscribe("large", timeout=0.1)
    with pytest.raises(zenmesh.UsageError, match="20002 bytes of JSON, but the limit is 16000") as raised:
        shop.publish_many("large", [*range(before), "x" * 20_000])
    assert raised.value.error_code == "message_too_large"
    with pytest.raises(zenmesh.WaitTimeout):
        next(messages)


def test_a_cancelled_async_wait_loses_no_message(homes: list[Home]) -> None:
    async def main() -> list[object]:
        shop, billing = (zenmesh.AsyncClient(home.directory) for home in homes)
        async with await billing.subscribe("async", timeout=PATIENCE_S) as messages:
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(anext(messages), 0.1)
            await shop.publish("async", 1)
            await shop.publish_many("async", [2, 3])
            return [(await anext(messages)).value for _ in range(3)]

    assert asyncio.run(main()) == [1, 2, 3]


def test_a_watch_of_a_prefix_yields_keys_and_removals(homes: list[Home]) -> None:
    shop, billing = (zenmesh.connect(home.directory) for home in homes)
    large = {f"jobs/{number:02}": "x" * 15_000 for number in range(40)}  # more than one response holds
    for key, value in large.items():
        billing.memory.put(key, value)
    changes = billing.memory.watch(prefix="jobs/", timeout=PATIENCE_S)
    assert dict(islice(changes, len(large))) == large
    shop.memory.put("jobs/new", {"step": 1})
    assert next(changes) == ("jobs/new", {"step": 1})
    shop.memory.remove("jobs/new")
    assert next(changes) == ("jobs/new", None)
    homes[1].kill()
    homes[1].run().wait_ready()
    shop.memory.put("jobs/after", 2)
    assert next(changes) == ("jobs/after", 2), "unchanged keys are not repeated after a restart"


def test_the_cli_resumes_from_a_cursor_file(homes: list[Home], tmp_path: Path) -> None:
    shop, billing = homes
    assert shop.cli("publish", "cli/a", "-5").json["count"] == 1
    shop.call("messages/publish", {"topic": "cli/b", "value": {"id": 2}})
    subscribe = "subscribe", "cli/", "--replay", "--count", "1", "--cursor-file", str(tmp_path / "cursor")
    assert billing.cli_text(*subscribe) == "shop cli/a -5\n"
    assert json.loads(billing.cli_text(*subscribe, "--json"))["value"] == {"id": 2}
    (tmp_path / "cursor").write_text("")
    refused = billing.cli(*(word for word in subscribe if word != "--replay"), check=False)
    assert refused.code == 2
    assert "is empty" in refused.json["error"]["message"]
    assert billing.cli_text(*subscribe) == "shop cli/a -5\n"


def test_a_saved_cursor_moves_past_messages_on_other_topics(homes: list[Home]) -> None:
    shop, saved = zenmesh.connect(homes[0].directory), list[str]()
    busy = iter(range(3))

    def save(cursor: str) -> None:
        saved.append(cursor)
        if next(busy, None) is None:
            raise InterruptedError
        shop.publish_many("busy", ["x" * 10_000] * 14)

    with pytest.raises(InterruptedError):
        next(shop.subscribe("quiet", timeout=PATIENCE_S, on_cursor=save))
    shop.publish_many("busy", ["x" * 10_000] * 90)  # drops some of the messages that the subscriber has skipped
    shop.publish_many("quiet", [1, 2])
    with pytest.raises(zenmesh.MessagesMissed):
        next(shop.subscribe("quiet", cursor=saved[0]))

    async def resume(fails: bool) -> object:
        async def save(cursor: str) -> None:
            saved.append(cursor)

        client = zenmesh.AsyncClient(homes[0].directory)
        with suppress(InterruptedError):
            async with await client.subscribe("quiet", cursor=saved[-1], on_cursor=save) as messages:
                value = (await anext(messages)).value
                if fails:
                    raise InterruptedError
        return value

    assert [asyncio.run(resume(fails)) for fails in (True, False, False)] == [1, 1, 2]
