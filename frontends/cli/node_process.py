"""The entry point of the node's process, which `zenmesh run` execs after parsing its options.

Parsing a command line loads 10 MB of modules that a node never uses, so `run` replaces itself with a fresh
interpreter that imports only what a node needs. The PID, streams and exit code are preserved, so the shell, a service
manager and `kill` all see a single process.
"""

from __future__ import annotations

import faulthandler
import json
import os
import sys
import traceback
from dataclasses import dataclass, replace
from pathlib import Path
from typing import NoReturn

import msgspec

from bootstrap.home.writable import fall_back_to_home, remove_stale_files
from bootstrap.run_options import LogFormat, RunOptions
from bootstrap.streams import keep_open, write_out
from frontends.cli import failures
from frontends.cli.node.start_screen import StartScreen
from frontends.text import complaints
from wire.errors import FailureKind, ZenmeshError
from zenmesh.common import launch, own_files

INTERRUPTED = 130  # the shell convention: 128 + SIGINT
CRASH = "crash.txt"


@dataclass(frozen=True, slots=True, kw_only=True)
class Order:
    """The options for the node's process. If `log_format` is None, the start screen is shown on standard output."""

    home: str
    options: RunOptions
    log_format: LogFormat | None
    as_json: bool


def become_node(order: Order) -> NoReturn:
    """Replace this process with the node."""
    # msgspec's JSON encoder rejects non-UTF-8 paths.
    order_text = json.dumps(msgspec.to_builtins(order, enc_hook=str))
    sys.stdout.flush()
    os.execv(sys.executable, launch.command("frontends.cli.start", "node_process", order_text))


def main(order_text: str) -> int:
    """Run the node, and return the exit code."""
    keep_open()
    faulthandler.enable(2)  # a crash in compiled code would leave nothing in the log
    order = msgspec.convert(json.loads(order_text), Order, dec_hook=lambda kind, text: kind(text))
    os.umask(0o077)  # only the node's user may read its files
    try:
        _run(order)
    except KeyboardInterrupt:
        return INTERRUPTED
    except Exception as error:
        complaint = (
            complaints.failure_report(error)
            if complaints.is_expected_error(error)
            else _crashed(error, Path(order.home))
        )
        return failures.tell(complaint, order.as_json)
    finally:
        write_out()  # the reader may have closed the pipe long ago
    return 0


def _crashed(error: Exception, home: Path) -> complaints.FailureReport:
    """Write an internal error's traceback to a file in the home, and return a failure report that names the file."""
    file = home / CRASH
    happened = "".join(traceback.format_exception(error))
    try:
        file.write_text(happened, errors="backslashreplace")
        where = f"keep the traceback in {file}"
    except OSError as refused:  # a full disk may be the original cause
        sys.stderr.write(happened)
        where = f"keep the traceback above (failed to write {file}: {refused.strerror})"
    return complaints.FailureReport(kind=FailureKind.FAILED, message=complaints.internal_error_message(error, where))


def _run(order: Order) -> None:
    fall_back_to_home(Path(order.home))
    remove_stale_files(Path(order.home))
    own_files.watch()
    from mesh.runtime.stubs import import_libp2p_lean

    import_libp2p_lean()  # before anything imports the real modules that are stubbed for libp2p
    from bootstrap.daemon.daemon import run_daemon
    from bootstrap.home.home import Home
    from mesh.runtime.allocator import one_arena
    from mesh.runtime.loop import Halted

    one_arena()  # before the start screen creates the first thread
    home = Home.open(Path(order.home))
    with StartScreen.fitting(home, as_json=order.as_json, log_format=order.log_format) as screen:
        try:
            run_daemon(home, replace(order.options, quiet=screen.replaces_log))
        except Halted as error:
            raise ZenmeshError(f"the node halted: {error}") from error
