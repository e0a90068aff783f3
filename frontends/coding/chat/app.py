"""The chat application: binds keys and processes the user's input one line at a time.

prompt_toolkit runs on asyncio. Calls to the node run in threads, so the keyboard stays responsive.
"""

from __future__ import annotations

import asyncio
import signal
import time
from collections.abc import Awaitable, Callable
from contextlib import redirect_stderr, suppress
from functools import partial
from pathlib import Path

from prompt_toolkit.filters import Condition, has_focus
from prompt_toolkit.key_binding import KeyPressEvent

from frontends.coding.chat import status
from frontends.coding.chat.commands import EXITS, Command, command_of
from frontends.coding.chat.completions import Completions
from frontends.coding.chat.drawing import BLANK, prompt
from frontends.coding.chat.history import PromptHistory
from frontends.coding.chat.screen import Screen
from frontends.coding.chat.shell import Shell
from frontends.coding.chat.slash import as_sent, is_slash_command
from frontends.coding.chat.talk import ChatController
from frontends.coding.chat.view import StrayOutput, View
from wire.text import counted
from zenmesh import Client, UsageError
from zenmesh.coding.conversation.opening import ConversationOptions

AGAIN_S = 2.0  # a second Ctrl-C within this time exits the chat
_SHIFT_ENTER = "\x1b[27;"  # prompt_toolkit reads these codes as a plain Enter
_BUSY = (
    "{} is not a zenmesh command, and the agent does not accept commands while a turn is running. Use /help to list"
    " commands, or start the line with a space to send it as a message"
)

Connect = Callable[..., Client]  # takes `on_transfer` and `on_warning`


class Chat:
    """One run of `zenmesh chat`.

    `client` is either a client or a function that creates a client. Passing a function lets the chat register
    callbacks that display transfer progress and warnings.
    """

    def __init__(self, client: Client | Connect, options: ConversationOptions) -> None:
        self._screen = Screen(
            lambda: list(status.above(self._talk, self._unsent, self._commands)),
            lambda: list(status.footer(self._talk, self._hint())),
            PromptHistory(options.directory),
            Completions(options.directory, self._here, options.options.get("personal")),
        )
        self._view = View(self._screen)
        if callable(client):
            warn = partial(self._view.soon, self._view.warn)
            client = client(on_transfer=self._view.transfer.update, on_warning=warn)
        self._talk: ChatController = ChatController(self._view, client, options)
        self._own_shell = Shell(self._talk)
        self._actions: asyncio.Queue[Callable[[], Awaitable[None]]] = asyncio.Queue()
        self._unsent: list[str] = []
        self._commands: list[str] = []  # commands queued behind an earlier line
        self._ctrl_c_at = -AGAIN_S
        self._is_open = False  # True once the chat has a conversation
        self._is_prepared = False  # True once files are being packed for the message that the user is typing
        self._screen.input.on_text_changed += lambda _: self._typed()
        self._bind_keys()

    async def run(self, resume: bool, id_: str | None, first: str | None) -> None:
        """Run the chat until the user exits. Raises ZenmeshError if no agent or conversation is available."""
        application = self._screen.application
        for number in (signal.SIGHUP, signal.SIGTERM):
            asyncio.get_running_loop().add_signal_handler(number, self._leave)
        if first:
            self._enqueue(first)
        work = asyncio.create_task(self._work(resume, id_))
        work.add_done_callback(lambda _: self._leave())
        clock = asyncio.create_task(self._tick())
        with redirect_stderr(StrayOutput(self._view)):
            try:
                with suppress(EOFError, OSError):  # the terminal was closed
                    await application.run_async(set_exception_handler=False)
            finally:
                clock.cancel()
                await self._finish(work)
        if work.done() and not work.cancelled():
            work.result()

    async def _work(self, resume: bool, id_: str | None) -> None:
        self._is_open = await (self._talk.resume(id_) if resume else self._talk.begin())
        while self._is_open:
            action = await self._actions.get()
            try:
                await action()
            except Exception as error:
                self._view.fail(error)
            self._actions.task_done()
            self._screen.refresh()

    async def _tick(self) -> None:
        while True:
            await asyncio.sleep(status.FRAME_S)
            if status.moves(self._talk) or time.monotonic() < self._ctrl_c_at + AGAIN_S + 1:
                self._screen.refresh()

    async def _finish(self, work: asyncio.Task[None]) -> None:
        """Shut down the chat.

        Lines that the user has already entered are sent first, even if the terminal is gone.
        """
        self._view.close()
        if self._is_open and not work.done():
            await self._actions.join()
        work.cancel()
        self._talk.close()
        self._own_shell.close()
        if (id_ := self._talk.conversation.id) is not None:
            if left := self._talk.follower.changes:
                self._view.tell(f"Changes to {counted(len(left), 'file')} have not been applied", "yellow")
            running_note = "The agent is still working. " * self._talk.follower.runs
            self._view.tell(f"{running_note}To resume, run: zenmesh chat -c, or zenmesh chat --resume {id_[:8]}")
        self._screen.finish()

    def _here(self) -> Path:
        return (self._talk.directory or self._talk.options.directory) / self._talk.conversation.start_in

    def _leave(self) -> None:
        application = self._screen.application
        if application.is_running and not application.is_done:
            application.exit()

    def _may_leave(self) -> bool:
        return time.monotonic() < self._ctrl_c_at + AGAIN_S

    def _hint(self) -> str:
        if self._may_leave():
            return "press ctrl+c again to exit"
        if self._screen.input.text.startswith("!!"):
            return "runs the command in your shell, then offers to send its output to the agent"
        if self._screen.input.text.startswith("!"):
            return "runs in your shell; start with !! to share the output with the agent"
        return ""

    # lines

    def _typed(self) -> None:
        is_message = self._screen.input.text[:1] not in ("", "/", "!")
        if is_message and self._is_open and not (self._is_prepared or self._unsent or self._talk.follower.runs):
            self._is_prepared = True
            self._talk.conversation.prepare()

    def _enqueue(self, line: str) -> None:
        if is_slash_command(line) and (found := command_of(line)):
            self._commands.append(line)
            self._actions.put_nowait(partial(self._command, line, *found))
        else:
            self._unsent.append(line)
            self._actions.put_nowait(partial(self._send, line))

    async def _command(self, line: str, command: Command, argument: str) -> None:
        self._commands.remove(line)
        is_turn = line.startswith(("/plan", "/new", "/clear")) if argument else line == "/check"
        if not is_turn:  # a turn shows its own prompt
            self._view.print(BLANK, prompt(line))
        await command.run(self._talk, argument)

    async def _shell(self, line: str) -> None:
        self._commands.remove(line)
        self._view.print(BLANK, prompt(line))
        await self._own_shell.run(line)

    async def _send(self, line: str) -> None:
        try:
            if is_slash_command(line) and self._talk.follower.runs:
                raise UsageError(_BUSY.format(line.split()[0]))
            await self._talk.send(as_sent(line))
        except Exception:
            self._view.print(BLANK, prompt(line))
            self._view.give_back(line)
            raise
        finally:
            self._unsent.remove(line)

    # keys

    def _bind_keys(self) -> None:
        add, buffer, choices = self._screen.keys.add, self._screen.input, self._view.choices
        typing = has_focus(buffer)  # and not searching
        empty = typing & Condition(lambda: not buffer.text)
        choosing = empty & Condition(lambda: bool(choices and choices[-1].options))
        add("enter", filter=typing)(self._enter)
        add("escape", "enter", filter=typing)(lambda _: buffer.newline(copy_margin=False))
        add("c-j", filter=typing)(lambda _: buffer.newline(copy_margin=False))
        add("escape", filter=typing)(lambda _: self._escape())
        add("c-c", filter=typing)(lambda _: self._ctrl_c())
        add("<sigint>")(lambda _: self._ctrl_c())
        add("<bracketed-paste>", filter=typing)(self._paste)
        add("c-d", filter=empty)(lambda _: self._leave())
        add("c-z")(lambda event: event.app.suspend_to_background())
        add("c-g", filter=typing)(lambda _: self._screen.edit_input())
        add("s-tab", filter=typing & Condition(lambda: buffer.complete_state is None))(lambda _: self._toggle_plan())
        add("up", filter=choosing)(lambda _: choices[-1].move(-1))
        add("down", filter=choosing)(lambda _: choices[-1].move(1))
        add(" ", filter=choosing & Condition(lambda: choices[-1].multiple))(lambda _: choices[-1].toggle())

    def _paste(self, event: KeyPressEvent) -> None:
        self._talk.pastes.append(text := event.data.replace("\r\n", "\n").replace("\r", "\n"))
        self._screen.input.insert_text(text)

    def _enter(self, event: KeyPressEvent) -> None:
        buffer, choices = self._screen.input, self._view.choices
        continued = buffer.document.text_before_cursor.endswith("\\")
        if continued or event.data.startswith(_SHIFT_ENTER):
            buffer.delete_before_cursor(int(continued))
            buffer.newline(copy_margin=False)
            return
        line, self._is_prepared = buffer.text.rstrip().lstrip("\n"), False
        if line in EXITS:
            self._leave()
        elif choices and not (choices[-1].of_agent and (is_slash_command(line) or line.startswith("!"))):
            if not choices[-1].enter(line.strip()):
                return
            buffer.reset(append_to_history=len(line) > 3)
            return
        elif line.startswith("!"):  # only for typed input, never for a prompt given on the command line
            self._commands.append(line)
            self._actions.put_nowait(partial(self._shell, line))
        elif line:
            self._enqueue(line)
        buffer.reset(append_to_history=bool(line))

    def _escape(self) -> None:
        choices = self._view.choices
        if self._screen.input.complete_state is not None:
            self._screen.input.cancel_completion()
        elif choices and not (choices[-1].of_agent and self._talk.follower.runs):
            choices[-1].close()
        elif self._talk.follower.runs or self._unsent:
            self._actions.put_nowait(self._talk.interrupt)

    def _ctrl_c(self) -> None:
        if self._screen.input.text:
            self._screen.input.reset(append_to_history=True)
        elif self._may_leave():
            self._leave()
        else:
            self._escape()
            self._ctrl_c_at = time.monotonic()

    def _toggle_plan(self) -> None:
        if found := command_of("/plan"):
            self._actions.put_nowait(partial(found[0].run, self._talk, ""))
