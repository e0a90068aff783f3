"""A web shop on each node of a federation, a round-robin proxy in front of them, and a payment service."""

from __future__ import annotations

import itertools
import json
import threading
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import zenmesh

WORKER = """
import json
from http.client import HTTPConnection

def payments(action, order):
    connection = HTTPConnection("127.0.0.1", order["payments"])
    connection.request("POST", "/" + action, json.dumps(order))
    return json.load(connection.getresponse())

def charge(order):
    return payments("charge", order)

def find_charge(order):
    return payments("find", order)

async def checkout(task):
    order = task.input
    if not await task.ask_async("Pay?", answer_type=bool):
        return {"paid": 0}
    task.on_cancel("refund", payments, "refund", order)
    # Without a timeout, a retry would wait for a killed node to confirm that it is no longer charging.
    paid = await task.step_async("charge", charge, order, once=True, happened=find_charge, timeout=15)
    if await task.ask_async("Subscribe?", answer_type=bool):
        await task.step_async("subscribe", payments, "subscribe", order, once=True)
    if order["is_sold_out"]:
        raise RuntimeError("sold out")
    return {"paid": paid}
"""

Handler = Callable[[str, dict], tuple[int, object]]


def post(port: int, action: str, body: dict) -> tuple[int, object]:
    connection = HTTPConnection("127.0.0.1", port)
    try:
        connection.request("POST", f"/{action}", json.dumps(body))
        response = connection.getresponse()
        return response.status, json.load(response)
    finally:
        connection.close()


@contextmanager
def serving(handle: Handler) -> Iterator[int]:
    """Serve JSON requests on loopback, and yield the port."""

    class Request(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            status, body = handle(self.path[1:], json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
            with suppress(ConnectionError):  # a worker has been killed
                self.send_response(status)
                self.end_headers()
                self.wfile.write(json.dumps(body).encode())

        def log_message(self, *arguments: object) -> None:
            pass

    class Server(ThreadingHTTPServer):
        request_queue_size = 128

    with Server(("127.0.0.1", 0), Request) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield server.server_port
        finally:
            server.shutdown()


class Payments:
    """Carries out every charge that it receives, even a repeated one. A refund returns whatever has been charged."""

    def __init__(self) -> None:
        self.ledger: dict[str, list[tuple[str, int]]] = defaultdict(list)  # by order
        self.on_charge: Callable[[str], object] = lambda order: None  # after the payment, before the receipt

    def balance(self, order: str) -> int:
        return sum(usd for _, usd in self.ledger[order])

    def handle(self, action: str, order: dict) -> tuple[int, object]:
        entries = self.ledger[order["id"]]
        if action == "refund":
            entries.append((action, -self.balance(order["id"])))
        elif action != "find":
            entries.append((action, order["usd"]))
        if action == "charge":
            self.on_charge(order["id"])
        return 200, next((usd for kind, usd in entries if kind == "charge"), None)


def shop(node: zenmesh.Client) -> Handler:
    """Return the web application of one machine. It has no state of its own."""

    def respond(action: str, request: dict) -> object:
        key = f"order/{request['id']}"
        if action == "order":
            task = node.submit("checkout", request, key=key)
            return task.info["cleans_up"] or task.id
        task = node.task(key=key)
        if action == "pay":  # like a link in an email, which does not name its question
            task.answer(value=request["value"])
        elif action == "answer":
            task.answer(request["question"], value=request["value"])
        elif action == "cancel":
            return task.cancel()
        return {name: task.info[name] for name in ("state", "result", "error", "question", "cleanup_state")}

    def handle(action: str, request: dict) -> tuple[int, object]:
        try:
            return 200, respond(action, request)
        except zenmesh.ZenmeshError as error:
            return 409 if isinstance(error, zenmesh.UsageError) else 503, [error.error_code, str(error)]

    return handle


@contextmanager
def behind_proxy(homes: list) -> Iterator[int]:
    """Serve the shop for each node, and yield the port of a proxy that sends each request to the next one."""
    with ExitStack() as stack:
        nodes = [stack.enter_context(zenmesh.connect(home, shared=True, reconnect_s=0)) for home in homes]
        ports = itertools.cycle([stack.enter_context(serving(shop(node))) for node in nodes])
        yield stack.enter_context(serving(lambda action, body: post(next(ports), action, body)))
