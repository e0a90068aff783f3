"""`!COMMAND`: runs a line in the user's own shell, with the whole terminal. The agent sees none of it."""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from frontends.chat.talk import Talk
from zenmesh import UsageError
from zenmesh._async import in_thread


async def run_in_shell(talk: Talk, command: str) -> None:
    """Run `command` in the conversation's directory, and say if it has failed."""
    if not command.strip():
        raise UsageError("name a command for your shell, as in: !git status")
    async with talk.view.screen.handed_over():
        process = _start(command, talk.directory or talk.wishes.directory)
        with _ignored(signal.SIGINT), _ignored(signal.SIGQUIT):  # Ctrl-C ends the command, and not the agent's turn
            status = await in_thread(process.wait)
    if status:
        talk.view.tell(f"exit status {status}" if status > 0 else f"ended by signal {-status}", "yellow")
    if talk.conversation.id is not None and not talk.follower.runs:
        await talk.follower.look_at_changes()  # the command may have been `git restore`


def _start(command: str, directory: Path) -> subprocess.Popen[bytes]:
    try:
        return subprocess.Popen([os.environ.get("SHELL") or "/bin/sh", "-c", command], cwd=directory)
    except (OSError, ValueError) as error:
        raise UsageError(f"your shell cannot run that: {error}") from None


@contextmanager
def _ignored(number: signal.Signals) -> Iterator[None]:
    before = signal.signal(number, signal.SIG_IGN)
    try:
        yield
    finally:
        signal.signal(number, before)
