"""The `shop` module of the manual's support agents. Its service is the test's mock model server, because a closed
sandbox can reach nothing else."""

import json
import os

import httpx


async def _request(action: str, order: str) -> str:
    url, key = f"{os.environ['OPENAI_BASE_URL'].rstrip('/')}/chat/completions", os.environ["OPENAI_API_KEY"]
    body = {"model": "gpt-5", "messages": [{"role": "user", "content": json.dumps({"shop": f"{action} {order}"})}]}
    async with httpx.AsyncClient(verify=False, timeout=None) as client:  # plain HTTP; loading certificates is slow
        response = await client.post(url, json=body, headers={"authorization": f"Bearer {key}"})
    return response.raise_for_status().json()["choices"][0]["message"]["content"]


async def find_order(order: str) -> str:
    """Look up an order."""
    return await _request("find_order", order)


async def refund(order: str) -> str:
    """Refund an order."""
    return await _request("refund", order)


async def find_refund(order: str) -> str | None:
    """Return the receipt for an order's refund."""
    return None if (receipt := await _request("find_refund", order)) == "none" else receipt
