"""The step functions of both engines' workers in `benchmarks.engine_paths`. Each worker gets a copy of this file."""

from functools import cache
from typing import Any

_MESSAGE_BYTES = 530


def create_message(number: int) -> dict[str, Any]:
    call = {"id": f"call_{number}", "name": "search", "arguments": {"query": "text", "limit": 5}}
    return {"role": "assistant", "content": "word " * 80, "tool_calls": [call]}


@cache
def create_messages(kilobytes: int) -> list[Any]:
    return [create_message(number) for number in range(kilobytes * 1000 // _MESSAGE_BYTES)]


async def add_one(number: int) -> int:
    return number + 1


async def fetch_messages(kilobytes: int) -> list:  # type: ignore[type-arg]  # a bare `list` is not validated
    return create_messages(kilobytes)


async def call_model(history: list) -> dict:  # type: ignore[type-arg]
    return create_message(len(history))
