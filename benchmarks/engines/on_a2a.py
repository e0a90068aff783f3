"""An echo agent behind `zenmesh a2a` and behind the A2A SDK's own server, measured by the same client.

`benchmarks.a2a_echo` runs this program. With the argument `sdk`, it is the SDK's server.
"""

from __future__ import annotations

import asyncio
import json
import logging
import socket
import subprocess
import sys
import time
import uuid
from pathlib import Path
from typing import Any

import h11

import zenmesh
from benchmarks.engines import RESULT_FILE
from frontends.a2a.tokens import Tokens
from tests.support.a2a_servers import serving
from zenmesh.agent import Task

CLIENTS, ROUNDS, SEQUENTIAL, CONCURRENT = 16, 3, 60, 192  # the last two are the requests of one round


async def echo(task: Task, text: str) -> str:
    return text


def serve_with_sdk(listener: socket.socket) -> None:
    import uvicorn
    from a2a.helpers import new_task_from_user_message
    from a2a.server.agent_execution import AgentExecutor
    from a2a.server.request_handlers import DefaultRequestHandler
    from a2a.server.routes import create_jsonrpc_routes
    from a2a.server.tasks import DatabaseTaskStore, TaskUpdater
    from a2a.types import AgentCard, Part
    from sqlalchemy.ext.asyncio import create_async_engine
    from starlette.applications import Starlette

    class Echo(AgentExecutor):
        async def execute(self, context: Any, event_queue: Any) -> None:
            await event_queue.enqueue_event(new_task_from_user_message(context.message))
            updater = TaskUpdater(event_queue, context.task_id, context.context_id)
            await updater.add_artifact([Part(text=context.get_user_input())])
            await updater.complete()

        async def cancel(self, context: Any, event_queue: Any) -> None:
            await TaskUpdater(event_queue, context.task_id, context.context_id).cancel()

    # With SQLite's default timeout of 5 s, concurrent requests can fail with "database is locked".
    engine = create_async_engine("sqlite+aiosqlite:///tasks.db", connect_args={"timeout": 60})
    logging.disable(logging.WARNING)  # the card is incomplete, but it is never served
    handler = DefaultRequestHandler(Echo(), DatabaseTaskStore(engine), AgentCard(name="echo"))
    app = Starlette(routes=create_jsonrpc_routes(handler, "/echo"))
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    uvicorn.Server(uvicorn.Config(app, log_level="error")).run([listener])


async def send_many(port: int, token: str, count: int) -> list[float]:
    """Send messages on one connection, and return the latencies. A full HTTP client would compete for the CPU."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    connection, seconds = h11.Connection(h11.CLIENT), []
    headers = {
        "Host": "echo",
        "A2A-Version": "1.0",
        "Content-Type": "application/json",
        "Authorization": f"Bearer {token}",
    }
    for _ in range(count):
        text, began = uuid.uuid4().hex, time.perf_counter()
        message = {"messageId": text, "role": "ROLE_USER", "parts": [{"text": text}]}
        body = json.dumps(
            {"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": {"message": message}}
        ).encode()
        head = h11.Request(
            method="POST", target="/echo", headers=[*headers.items(), ("Content-Length", str(len(body)))]
        )
        writer.write(connection.send(head) + connection.send(h11.Data(body)) + connection.send(h11.EndOfMessage()))
        reply = b""
        while not isinstance(event := connection.next_event(), h11.EndOfMessage):
            if event is h11.NEED_DATA:
                connection.receive_data(await reader.read(1 << 16))
            elif isinstance(event, h11.Data):
                reply += event.data
        seconds.append(time.perf_counter() - began)
        task = json.loads(reply)["result"]["task"]
        assert (task["status"]["state"], task["artifacts"][0]["parts"]) == ("TASK_STATE_COMPLETED", message["parts"])
        connection.start_next_cycle()
    writer.close()
    return seconds


async def compare(ports: dict[str, int], token: str) -> dict[str, dict[str, list[float]]]:
    results: dict[str, dict[str, list[float]]] = {name: {"seconds": [], "rates": []} for name in ports}
    for port in ports.values():
        await send_many(port, token, 20)
    for _ in range(ROUNDS):  # the servers take turns, so that a change in the machine's load affects both
        for name, port in ports.items():
            results[name]["seconds"] += await send_many(port, token, SEQUENTIAL)
            began = time.perf_counter()
            await asyncio.gather(*(send_many(port, token, CONCURRENT // CLIENTS) for _ in range(CLIENTS)))
            results[name]["rates"].append(CONCURRENT / (time.perf_counter() - began))
    return results


def main() -> None:
    tokens = Path("tokens").resolve()
    token = Tokens(tokens).add("client")
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        zenmesh.LocalFederation("echo", directory="nodes") as mesh,
    ):
        mesh["echo"].lend("echo", "benchmarks.engines.on_a2a:echo", concurrency=CLIENTS)
        mesh["echo"].schema("echo", timeout=60)
        command = [sys.executable, "-m", "benchmarks.engines.on_a2a", "sdk", str(listener.fileno())]
        with (
            serving(mesh.directory / "echo", tokens, "--agent", "echo") as ours,
            subprocess.Popen(command, pass_fds=[listener.fileno()]) as theirs,
        ):
            try:
                results = asyncio.run(compare({"zenmesh": ours.port, "sdk": listener.getsockname()[1]}, token))
            finally:
                theirs.kill()
    Path(RESULT_FILE).write_text(json.dumps(results))


if __name__ == "__main__":
    if sys.argv[1:2] == ["sdk"]:
        serve_with_sdk(socket.socket(fileno=int(sys.argv[2])))
    else:
        main()
