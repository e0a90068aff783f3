"""An editor session: one conversation in one directory."""

from __future__ import annotations

import asyncio
import os
import tempfile
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, cast

from acp import schema

from frontends.coding.acp import commands, markdown, notes, patches, prompts
from frontends.coding.acp.editor import Editor
from frontends.coding.acp.options import CAPS, DEFAULT, PLAN, Options
from frontends.coding.acp.turns import Turns
from frontends.coding.acp.user import EditorUser
from frontends.text.turns import has_decision, request_lines, review_lines
from zenmesh import Client, Conversation, Task, TaskFailed, UsageError, ZenmeshError
from zenmesh.client.async_client import in_thread
from zenmesh.client.restrictions import user_settings
from zenmesh.client.settings_file import UserSettings
from zenmesh.client.submission import TaskOptions
from zenmesh.codes import Serious
from zenmesh.coding.conversation.conversation import limits_after
from zenmesh.coding.conversation.mentions import offer_instructions
from zenmesh.coding.conversation.opening import ConversationOptions
from zenmesh.coding.conversation.requested import RequestWatch
from zenmesh.coding.conversation.standby import request_standby
from zenmesh.coding.conversation.words import UserMessage
from zenmesh.files.git import git

Connect = Callable[..., Client]  # takes `on_warning`

LOOK_S = 2.0  # polling interval for changes requested from other projects


class Session:
    """One editor session. Methods raise ZenmeshError.

    If the editor sends several prompts concurrently, one prompt displays the turn, and the others are sent to that
    turn as steering messages.
    """

    def __init__(
        self, id: str, directory: Path, note: notes.Note, editor: Editor, connect: Connect, no_settings: bool = False
    ) -> None:
        self.id, self.editor, self.options = id, editor, Options(note.chosen)
        self._directory, self._note, self._no_settings = directory, note, no_settings
        self._client = connect(on_warning=partial(editor.from_thread, self._warn))
        self._warned: set[str] = set()  # since the last prompt; each reader of a task repeats its warnings
        self._lasting: set[str] = set()  # the warnings that each send repeats, such as those about personal files
        self._conversation = Conversation(self._client, repo=directory)
        self._turns = Turns(editor, directory, self._follow_mode)
        self._prompts: set[asyncio.Task[None]] = set()
        self._acting = asyncio.Lock()  # held during a send, a review or a command
        self._showing = asyncio.Lock()
        self._sent: asyncio.Future[Task] | None = None  # the last send; a cancel must wait for it
        self._stopping: asyncio.Task[None] | None = None  # the last cancel; later messages must wait for it
        self._listed: list[Any] = []  # the options as last sent to the editor
        self._requests = RequestWatch(self._client)
        self._watching: asyncio.Task[None] | None = None  # while a requested change is open

    @property
    def is_busy(self) -> bool:
        return bool(self._prompts)

    async def open(self) -> list[Any]:
        """Load the session's conversation, if any, and return its options.

        A new session can be opened even if no agent is available yet.
        """
        if self._note.conversation is not None:
            await self._load(self._note.conversation)
        with suppress(ZenmeshError):
            await in_thread(self._read_settings)
            await in_thread(lambda: self.options.look(self._client))
            self._request_standby()
        await self.editor.flush()
        return self._list_options()

    def choose(self, name: str, value: object) -> list[Any]:
        """Set an option, and return the updated list of options."""
        self.options.choose(name, value)
        self._request_standby()
        return self._list_options()

    def tell_options(self) -> None:
        """Send the session's options to the editor if they have changed since they were last sent."""
        if self._listed != (listed := self._list_options()):
            self.editor.update(schema.ConfigOptionUpdate(config_options=listed))

    async def prompt(self, blocks: list[object]) -> bool:
        """Run a prompt to completion, and return False if it was cancelled.

        The turn keeps running even if the editor disconnects.
        """
        self._warned = set(self._lasting)
        work = asyncio.create_task(self._prompt(blocks))
        self._prompts.add(work)
        try:
            await asyncio.wait([work])
            if work.cancelled():
                await self._stopped()
                return False
            work.result()
            return True
        finally:
            self._prompts.discard(work)
            work.cancel()
            await self.editor.flush()

    def cancel(self) -> None:
        """Cancel the pending prompts and the running turn."""
        for work in self._prompts:
            work.cancel()
        if self._prompts:
            self._stopping = asyncio.create_task(self._stop(set(self._prompts)))

    def close(self) -> None:
        """Stop polling the status of the agent's change requests to other projects."""
        if self._watching is not None:
            self._watching.cancel()

    async def steer(self, blocks: list[object]) -> bool:
        """Send the user's message to the running turn. Return False if no turn is running."""
        await self._stopped()
        async with self._acting:
            if runs := self._showing.locked():
                await self._send(blocks)
        await self.editor.flush()
        return runs

    async def _load(self, id: str) -> None:
        found = await in_thread(lambda: self._client.conversation(id))
        if found.get("directory") not in (None, await in_thread(lambda: os.path.realpath(self._directory))):
            raise UsageError(
                f"this conversation belongs to {markdown.code(found['directory'] or '')}: open it from that directory"
            )
        self._conversation = await in_thread(lambda: Conversation(self._client, id, repo=self._directory))
        self.options.fixed_type, last = found["type"], found["last_turn"]
        held = {"model": last.get("model"), "effort": last.get("effort"), "mode": last.get("plan") and PLAN}
        limits = limits_after(last)
        held |= {name: f"{limits[name]:g}" if name in limits else None for name in CAPS}
        for name, value in held.items():
            if name not in self.options.chosen or self._note.turn != last["id"]:  # another client sent the last turn
                self.options.chosen[name] = str(value or DEFAULT)
        self._note.turn = last["id"]
        for turn in found["turns"]:
            self.editor.user_said(turn["prompt"])
            await self._turns.replay(await in_thread(partial(self._client.task, turn["id"])))
        await self._show_requests(last["id"])
        if last["id"] not in self._turns.shown:
            self.editor.note(
                "This turn is still running. Use `/follow` to see the rest, or send a message to steer it."
            )
        elif found.get("applied") is False:
            self.editor.note("The agent's changes have not been applied. Use `/diff`, `/apply` or `/branch`.")

    def _request_standby(self) -> None:
        """Ask the lender to start the agent in advance for the next turn."""
        if (type_ := self.options.type) and self.options.matching() and not self.is_busy:
            last, lenders = self._conversation.task, {"to": self.options.defaults.get("to")}
            options = cast(TaskOptions, ({} if last else lenders) | self.options.for_turn())
            request_standby(self._client, type_, options, last.info if last else None)

    def _read_settings(self) -> UserSettings | None:
        settings = user_settings(partial(self.editor.from_thread, self._warn), ignored=self._no_settings)
        self.options.defaults = settings.values if settings else {}
        return settings

    def _warn(self, warning: str) -> None:
        if warning not in self._warned:
            self._warned.add(warning)
            self.editor.note(warning)

    def _list_options(self) -> list[Any]:
        notes.remember(self.id, self._note)
        self._listed = self.options.listed()
        return self._listed

    def _follow_mode(self, plans: bool) -> None:
        """Switch the session into or out of plan mode to match the current turn, and notify the editor.

        A turn can enter plan mode without the user selecting it, because of the repository's settings or the agent's
        own decision. If the session's mode were not updated, the user's next message would turn plan mode off.
        """
        if self.options.mode != (mode := PLAN if plans else DEFAULT):
            self.options.choose("mode", mode)
            self.editor.update(schema.CurrentModeUpdate(current_mode_id=mode))
            self.tell_options()

    async def _prompt(self, blocks: list[object]) -> None:
        await self._stopped()
        async with self._acting:
            command = commands.command_of(blocks)
            turn = await (self._send(blocks) if command is None else self._run(*command))
        if turn is not None:
            async with self._showing:
                if turn.id not in self._turns.shown:  # the prompt that this one steered may have shown it
                    await self._follow(turn)

    async def _run(self, command: str, argument: str) -> Task | None:
        if command == "follow":
            for turn in await in_thread(self._conversation.turns):
                if turn["id"] not in self._turns.shown:
                    return await in_thread(partial(self._client.task, turn["id"]))
            self.editor.note("No turn is running.")
        elif command == "model":
            self.options.chosen["model"] = argument
            self.tell_options()
            self.editor.note(f"The next turn will use {markdown.code(argument)}.")
        elif words := await commands.run(command, argument, self.editor, self._conversation, self._directory):
            return await self._send([schema.TextContentBlock(text=words.text)], words)
        elif command == "rewind":
            last = self._conversation.task
            self._note.conversation, self._note.turn = self._conversation.id, last.id if last else None
            self._turns.shown.update([last.id] if last else ())
            notes.remember(self.id, self._note)
        return None

    async def _send(self, blocks: list[object], of_command: UserMessage | None = None) -> Task:
        conversation, options = self._conversation, self.options
        settings, is_first = await in_thread(self._read_settings), conversation.task is None
        checks = conversation.options.get("checks", "changes")
        if options.fixed_type is None:
            await in_thread(lambda: options.look(self._client))
        chosen = cast(TaskOptions, {"attached": True, "checks": checks, "despite_block": (), **options.for_turn()})
        if options.fixed_type is None:
            self.tell_options()
            conversation_options = ConversationOptions(self._directory, options.type, chosen, settings=settings)
            conversation = self._conversation = conversation_options.new(
                self._client, options.type or "", options.matching()
            )
            if not conversation_options.only_words:
                await in_thread(lambda: git.top_of(self._directory))
            if problem := options.problem():
                raise UsageError(problem)
        else:
            conversation.options.pop("personal", None)
            conversation.options |= ConversationOptions(
                self._directory, options.type, chosen, settings=settings
            ).resuming
        sent = conversation.task.info.get("sent_files") if conversation.task else None
        prompt = await prompts.read(self.editor, blocks, self._directory, sent)
        if sent or (is_first and conversation.options.get("repo")):
            await offer_instructions(
                EditorUser(self.editor, conversation, self._directory), conversation, self._directory
            )

        def send() -> Task:
            with tempfile.TemporaryDirectory(prefix="zenmesh-") as scratch:
                attach = prompt.attachments(Path(scratch))
                words = of_command or UserMessage(prompt.text, is_typed=True)
                task = words.send(conversation, attach, options.mode == PLAN)
            self._note.conversation, self._note.turn, options.fixed_type = conversation.id, task.id, conversation.type
            notes.remember(self.id, self._note)
            return task

        before, self._sent = set(self._warned), asyncio.ensure_future(in_thread(send))
        task = await asyncio.shield(self._sent)
        self._lasting |= {one for one in self._warned - before if isinstance(one, Serious)}
        if is_first:
            self.editor.update(schema.SessionInfoUpdate(title=markdown.label(task.info.get("summary", ""))))
        self.tell_options()
        return task

    async def _follow(self, first: Task) -> None:
        """Show a turn and any follow-up turns, and then offer to apply their changes."""
        turns = self._conversation.follow(first)
        turn = next(turns)
        while True:
            if turn.id not in self._turns.shown:
                await self._turns.follow(turn)
            async with self._acting:  # so that no message is sent between the last turn and the review
                if (later := await in_thread(lambda: next(turns, None))) is None:
                    return await self._conclude(turn)
            turn = later

    async def _show_requests(self, turn: str) -> None:
        """Show status updates for the agent's change requests to other projects.

        Polling continues in the background while any request is still open.
        """
        with suppress(ZenmeshError):  # if the node is down, the next prompt reports it
            for row in await in_thread(partial(self._requests.news, turn)):
                diff = [f"Run `zenmesh task diff {row['id'][:8]}` to see the change."] * has_decision(row)
                self.editor.note("\n\n".join([*request_lines(row), *diff]))
        if self._requests.has_open and (self._watching is None or self._watching.done()):
            self._watching = asyncio.create_task(self._watch_requests(turn))

    async def _watch_requests(self, turn: str) -> None:
        while self._requests.has_open:
            await asyncio.sleep(LOOK_S)
            await self._show_requests(turn)
            await self.editor.flush()

    async def _conclude(self, turn: Task) -> None:
        await self._show_requests(turn.id)
        if turn.info["state"] == "FAILED":
            kept = "\n\nThe agent's work is saved: use `/diff` to see it, or send a message to continue."
            raise TaskFailed(f"the turn failed: {turn.info['error']}{kept * bool(turn.info['files'])}")
        if turn.info["state"] == "CANCELLED":
            self.editor.note("The turn was stopped by another client.")
        elif lines := review_lines(turn.info):
            self.editor.note("\n\n".join(lines))
        elif turn.info["files"]:
            await patches.offer(self.editor, turn, self._directory)

    async def _stopped(self) -> None:
        if self._stopping is not None:
            await asyncio.wait([self._stopping])

    async def _stop(self, prompts: set[asyncio.Task[None]]) -> None:
        await asyncio.wait(prompts)
        async with self._acting:
            if self._sent is not None:
                await asyncio.wait([self._sent])
            try:
                if await in_thread(self._conversation.cancel):
                    self.editor.note("Stopped. The agent's work is saved: use `/diff` to see it.")
                for turn in await in_thread(self._conversation.turns):
                    if turn["id"] not in self._turns.shown:
                        self._turns.give_up(turn)
            except ZenmeshError as error:
                self.editor.note(f"The turn may still be running: {error}")
        await self.editor.flush()  # after `$/cancel_request`, the prompt's handler has ended already
