"""The Ray driver process for one pool, called the bridge. Its command-line argument is the cluster's address.

The bridge's standard input is a socket, over which the node passes one additional socket per agent. For each agent,
the bridge starts a Ray actor, and copies bytes between the actor and the agent's socket until either side closes. If
the cluster cannot be used, the bridge writes the reason back to the standard input socket and exits.

The bridge owns the actors, so Ray stops them when the bridge exits, even if it is killed.
"""

from __future__ import annotations

import os
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from typing import Any, NoReturn

import ray

from lending.ray import actor
from lending.ray.messages import READ_BYTES, Lost, Placed, Queued, StartActor, decode, encode, take_frames

LEAVE_S = 2.0  # the time allowed for stopping the actors after the node disconnects
ANSWER_S = 60.0  # the timeout for the Ray head; Ray's own processes wait as long for a head that restarts
WATCH_S = 5.0  # the interval between health checks of the Ray head


def main(address: str) -> None:
    """Connect to Ray and monitor the cluster from the main thread, as Ray requires.

    Another thread serves the node.
    """
    actors: Future[Any] = Future()
    control = socket.socket(fileno=0)
    _start(_listen, control, actors)
    with _or_give_up(control):
        ray.init(address=address, log_to_driver=False, logging_level="ERROR")
        ray.cloudpickle.register_pickle_by_value(actor)
        here = ray.get_runtime_context().get_node_id()
        actors.set_result(ray.remote(actor.ZenmeshAgent))
    while True:  # Ray does not notify a driver when its head is replaced: new actors would wait forever
        time.sleep(WATCH_S)
        with _or_give_up(control):
            ray.util.list_named_actors()  # raises if the head was replaced; `ray.nodes` would abort the process
            if not any(node["NodeID"] == here and node["Alive"] for node in ray.nodes()):
                _give_up(control, "the Ray node that zenmesh was connected to has died")


@contextmanager
def _or_give_up(control: socket.socket) -> Iterator[None]:
    """Exit the process if the block fails or hangs.

    Exiting is the only option, because Ray's calls cannot be cancelled, and `ray.init` retries for 14 minutes.
    """
    timer = threading.Timer(ANSWER_S, _give_up, (control, f"timed out after {ANSWER_S:.0f} s"))
    timer.start()
    try:
        yield
    except Exception as error:
        _give_up(control, _summary(error))
    timer.cancel()


def _give_up(control: socket.socket, reason: str) -> NoReturn:
    with suppress(OSError):
        control.sendall(f"{reason}\n".encode(errors="replace"))
    os._exit(1)


def _listen(control: socket.socket, actors: Future[Any]) -> None:
    agents: list[threading.Thread] = []
    with suppress(ConnectionError):
        while handles := socket.recv_fds(control, 1, 1)[1]:
            agents = [thread for thread in agents if thread.is_alive()]
            agents.append(_start(_serve, socket.socket(fileno=handles[0]), control, actors))
    deadline = time.monotonic() + LEAVE_S
    for thread in agents:
        thread.join(max(0, deadline - time.monotonic()))
    os._exit(0)


def _serve(node: socket.socket, control: socket.socket, actors: Future[Any]) -> None:
    """Start a Ray actor, and relay data between it and the socket `node` until the node closes that socket."""
    with node, suppress(OSError):
        order = _first_message(node)
        with _or_give_up(control):
            handle = actors.result().options(**_options(order)).remote()
        _start(_copy_to_node, handle, node.dup())
        with suppress(Exception):  # the other thread tells the node
            while data := node.recv(READ_BYTES):
                written = handle.write.remote(data)
                while not _is_done(written):
                    node.send(b"")  # this fails once the node has given up on a worker that reads nothing
        with _or_give_up(control):
            ray.kill(handle)


def _is_done(call: Any) -> bool:
    try:
        ray.get(call, timeout=LEAVE_S / 2)
    except ray.exceptions.GetTimeoutError:
        return False
    return True


def _first_message(node: socket.socket) -> StartActor:
    received = bytearray()
    while part := node.recv(READ_BYTES):
        received += part
        for order, _ in map(decode, take_frames(received)):
            assert isinstance(order, StartActor), "the node's first message must be StartActor"
            return order
    raise ConnectionResetError


def _options(order: StartActor) -> dict[str, object]:
    return {
        "num_cpus": order.cpus,
        "num_gpus": order.gpus,
        "label_selector": {"ray.io/node-id": f"!in({','.join(order.avoid)})"} if order.avoid else None,
        "max_concurrency": 2,
        "enable_task_events": False,
    }


def _copy_to_node(handle: Any, node: socket.socket) -> None:
    """Copy the worker's output to the node in whole frames, so that a `Lost` frame can be appended at any time."""
    received = bytearray()
    with node, suppress(OSError):
        try:
            node.sendall(encode(Queued()))
            node.sendall(encode(Placed(*ray.get(handle.whereabouts.remote()))))
            while isinstance(data := ray.get(handle.read.remote(READ_BYTES)), bytes):
                received += data
                node.sendall(b"".join(take_frames(received)))
            reason = f"zenmesh exited on its Ray worker: {data}"
        except Exception as error:
            reason = f"its Ray actor was lost: {_summary(error)}"
        node.sendall(encode(Lost(reason)))
        node.shutdown(socket.SHUT_RDWR)


def _summary(error: Exception) -> str:
    """Shorten a Ray error to one line. Lines that begin with a tab contain only IDs, and are dropped."""
    lines = [line.strip() for line in str(error).splitlines() if not line.startswith("\t")]
    if "Traceback (most recent call last):" in lines:  # keep only the last line of a remote traceback
        lines = list(filter(None, lines))[-1:]
    return " ".join(lines)[:500] or type(error).__name__


def _start(work: Callable[..., None], *arguments: object) -> threading.Thread:
    thread = threading.Thread(target=work, args=arguments, daemon=True)
    thread.start()
    return thread


if __name__ == "__main__":
    main(sys.argv[1])
