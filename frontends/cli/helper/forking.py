"""Starts local nodes by forking the helper, so that a node's modules are imported once instead of once per node."""

from __future__ import annotations

import argparse
import ctypes
import gc
import json
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence
from importlib import import_module
from typing import Any

from zenmesh.common import launch
from zenmesh_launcher import reset_signals

_PR_SET_PDEATHSIG = 1


def preload_node() -> None:
    """Import the modules that a node needs.

    This replaces some of libp2p's dependencies with stubs, so it must be called before any of those dependencies is
    imported.
    """
    from mesh.runtime.stubs import import_libp2p_lean

    if sys.platform == "linux":
        gc.disable()  # importing creates little garbage
        import_libp2p_lean()
        for module in ("bootstrap.daemon.daemon", "mesh.runtime.network", "frontends.cli.node_process"):
            import_module(module)
        gc.freeze()  # a collection would copy the shared pages into each node
        gc.enable()


def launch_node(command: Sequence[str], **options: Any) -> subprocess.Popen[bytes]:
    """Start `zenmesh run`, like `subprocess.Popen`. On Linux, the node is also killed if the helper is killed."""
    if sys.platform != "linux":  # the system libraries of macOS are not safe to use after a fork
        return subprocess.Popen(command, **options)
    helper, prctl = os.getpid(), ctypes.CDLL(None).prctl
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    parser.add_argument("--home")
    parser.add_argument("--trace")
    parser.add_argument("--shared", action=argparse.BooleanOptionalAction)
    given, others = parser.parse_known_args(command[len(launch.command("frontends.cli", "run")) :])
    can_fork = given.home and not others and threading.active_count() == 1

    def in_child() -> None:
        prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
        if os.getppid() != helper:
            os._exit(1)
        if can_fork:
            try:
                os._exit(_run_node(given, options.get("env")))
            finally:
                os._exit(1)

    return subprocess.Popen(command, preexec_fn=in_child, **options)


def _run_node(given: argparse.Namespace, environment: Mapping[str, str] | None) -> int:
    """Run the node directly in the process that `Popen` has forked, without executing a new program.

    `Popen` has prepared the process for an exec, so this first does what the exec and Python's startup would do.
    """
    from frontends.cli.node_process import main

    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGHUP, signal.SIG_DFL)
    reset_signals()
    if environment is not None:
        os.environ.clear()
        os.environ.update(environment)
    gc.freeze()  # objects that own the helper's file descriptors must never be finalized
    os.closerange(3, os.sysconf("SC_OPEN_MAX"))  # as after an exec, this makes `Popen` return
    gc.enable()
    options = {"trace": given.trace, "shared": given.shared}
    return main(json.dumps({"home": given.home, "options": options, "log_format": "text", "as_json": False}))
