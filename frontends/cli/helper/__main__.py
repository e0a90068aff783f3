"""The helper process's entry point. It serves one Python program, and stops that program's nodes on exit.

The command-line argument is the program's process ID, and standard input is a socket connected to the program. The
helper must fork its nodes before it starts any threads, because forking a multithreaded process is unsafe.
"""

from __future__ import annotations

import gc
import json
import os
import signal
import socket
import sys
from contextlib import ExitStack, suppress
from typing import Any

from frontends.cli.helper.operations import Operations
from frontends.text.complaints import failure_report
from zenmesh.codes import code_in

PARENT_CHECK_S = 0.5
_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGALRM)


def main(parent: int) -> None:
    channel = socket.socket(fileno=os.dup(0))
    with open(os.devnull) as nothing:
        os.dup2(nothing.fileno(), 0)

    def on_signal(number: int, frame: object) -> None:
        # The socket stays open if the program has forked, and it is not read during a request.
        if number != signal.SIGALRM or os.getppid() != parent:
            _ignore_signals()
            raise SystemExit

    with suppress(SystemExit, ConnectionError), ExitStack() as cleanup:
        for number in _SIGNALS:
            signal.signal(number, on_signal)
        signal.setitimer(signal.ITIMER_REAL, PARENT_CHECK_S, PARENT_CHECK_S)
        operations = Operations(cleanup)
        try:
            for line in channel.makefile("rb"):
                channel.sendall(f"{json.dumps(_respond(operations, json.loads(line)))}\n".encode())
        finally:
            _ignore_signals()


def _respond(operations: Operations, request: dict[str, Any]) -> dict[str, object]:
    try:
        return {"id": request["id"], "result": getattr(operations, request["operation"])(**request["fields"])}
    except Exception as error:
        report = failure_report(error)
        code = code_in(report.message) or report.kind.name.lower()
        return {"id": request["id"], "error": {"code": report.kind, "message": report.message, "error_code": code}}


def _ignore_signals() -> None:
    for number in _SIGNALS:
        signal.signal(number, signal.SIG_IGN)


if __name__ == "__main__":
    main(int(sys.argv[1]))
    gc.freeze()  # skip the full garbage collection at exit
