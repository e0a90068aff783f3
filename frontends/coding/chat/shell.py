"""Runs commands in the user's shell.

`!COMMAND` takes over the terminal, and the agent sees none of its output. `!!COMMAND` captures the output, shows it,
and asks the user whether to send it with the next message. The output is captured through a pipe, so that pagers and
progress bars do not garble it.
"""

from __future__ import annotations

import os
import select
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

from frontends.coding.chat.talk import ChatController
from frontends.coding.chat.user import ChatUser
from wire.text import counted
from zenmesh import UsageError
from zenmesh.client.async_client import in_thread
from zenmesh.client.submission import MAX_ATTACHMENTS
from zenmesh.coding.conversation.command_output import KEPT, attachment_of

_QUIET_S = 0.1  # a background process may keep the pipe open, so the reader also polls whether the shell has exited


class Shell:
    """Runs the user's shell commands, and stores their captured output in temporary files until the chat exits."""

    def __init__(self, talk: ChatController) -> None:
        self._talk = talk
        self._last = ""
        self._outputs = ExitStack()

    async def run(self, line: str) -> None:
        """Run the shell command in a line that starts with `!` or `!!`, and report a non-zero exit status.

        A bare `!!` repeats the last command.
        """
        talk, captures = self._talk, line.startswith("!!")
        command = (line[2:].strip() or self._last) if captures else line[1:].strip()
        if not command:
            raise UsageError("specify a shell command, for example: !git status")
        if captures and len(talk.options.attach) >= MAX_ATTACHMENTS:
            raise UsageError(f"at most {MAX_ATTACHMENTS} files can be attached")
        self._last = command
        directory = talk.directory or talk.options.directory
        async with talk.view.screen.handed_over():
            process = _start(command, directory, captures)
            output = await in_thread(lambda: _copy_output(process))
            status = await in_thread(process.wait)
        ending = f"exit status {status}" if status >= 0 else f"killed by signal {-status}"
        if status:
            talk.view.tell(ending, "yellow")
        if captures:
            await self._offer(command, output, ending, directory)
        elif status > 0:
            talk.view.tell("Use !! to run it again and offer its output to the agent")
        if talk.conversation.id is not None and not talk.follower.runs:
            await talk.follower.look_at_changes()  # the command may have been `git restore`

    def close(self) -> None:
        """Delete the temporary files that contain captured output."""
        self._outputs.close()

    async def _offer(self, command: str, output: bytes, ending: str, directory: Path) -> None:
        user = ChatUser(self._talk.view, self._talk.conversation)
        attachment = await in_thread(lambda: attachment_of(command, output, ending, directory))
        what = "the end of this output" if attachment.is_cut else "this output"
        if attachment.masked:
            what += f", with {counted(attachment.masked, 'secret')} masked,"
        question = f"Send {what} with your next message? The lender will be able to read it"
        if await user.choose(question, ["Yes"], careful=True) is None:
            user.tell("The output will not be sent")
            return
        self._talk.options.attach.append(self._saved(attachment.text))
        user.tell("The output will be sent with your next message. Use /attach to remove it")

    def _saved(self, text: str) -> Path:
        file = Path(self._outputs.enter_context(tempfile.TemporaryDirectory(prefix="zenmesh-")), "output.txt")
        file.write_text(text, encoding="utf-8")
        return file


def _start(command: str, directory: Path, captures: bool) -> subprocess.Popen[bytes]:
    arguments = [os.environ.get("SHELL") or "/bin/sh", "-c", command]
    try:
        if captures:
            return subprocess.Popen(arguments, cwd=directory, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        return subprocess.Popen(arguments, cwd=directory)
    except (OSError, ValueError) as error:
        raise UsageError(f"failed to run the command in your shell: {error}") from None


def _copy_output(process: subprocess.Popen[bytes]) -> bytes:
    """Echo a process's piped output until it exits, and return the tail of that output."""
    kept = bytearray()
    for data in _written_by(process):
        kept += data
        del kept[:-KEPT]
        with suppress(OSError):  # the terminal is gone
            sys.stdout.buffer.write(data)
            sys.stdout.buffer.flush()
    return bytes(kept)


def _written_by(process: subprocess.Popen[bytes]) -> Iterator[bytes]:
    if process.stdout is None:
        return
    with process.stdout as pipe:
        has_ended = False
        while not has_ended:
            has_ended = process.poll() is not None  # one more read drains the pipe
            if select.select([pipe], [], [], _QUIET_S)[0]:
                if not (data := os.read(pipe.fileno(), KEPT)):
                    return
                yield data
