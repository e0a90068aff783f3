"""Runs third-party programs without internet access: loopback only, a clean environment, and a scratch home.

    subprocess.run(loopback_only(["claude", "-p", prompt], home=tmp_path, path=npm.coding_agents(), model=model))

This needs bubblewrap, but not root. Files and Unix sockets stay visible, so a program can reach a test's node.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

from lending.gateway import bridge
from tests.support.scripted_model import ScriptedModel

QUIET = {"DO_NOT_TRACK": "1", "CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC": "1", "LANG": "C.UTF-8", "TERM": "dumb"}


def loopback_only(
    command: Sequence[str | Path],
    *,
    home: Path,
    path: str = os.defpath,
    environment: Mapping[str, str] | None = None,
    model: ScriptedModel | None = None,
    starts_sandboxes: bool = False,
) -> list[str]:
    """Return the command line that isolates `command`. `model.url` works inside, and its children end with it.

    A sandbox cannot mount /proc inside bubblewrap's own. With `starts_sandboxes`, the command therefore gets no PID
    namespace, and must stop its own children.
    """
    home.mkdir(parents=True, exist_ok=True)
    variables = {**QUIET, "HOME": str(home), "PATH": path, **(environment or {})}
    words: list[object] = ["bwrap", "--dev-bind", "/", "/", "--unshare-net"]
    words += [] if starts_sandboxes else ["--proc", "/proc", "--unshare-pid"]
    words += [
        "--die-with-parent",
        "--clearenv",
        *(word for pair in variables.items() for word in ("--setenv", *pair)),
    ]
    if model is not None:
        words += [sys.executable, "-I", "-S", bridge.__file__, model.port, model.socket]
    return [str(word) for word in (*words, *command)]
