"""One turn of a conversation: prompt the vendor's agent, and relay messages between it and the borrower.

A turn is one task. It may take several prompts, for example if the agent cannot accept a new message while it is
working, or if a plan is rejected. The turn ends when the agent has answered, no message is queued, and no question is
open.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import acp
from acp import schema

from lending.coding.acp import plans
from lending.coding.acp.attachments import Block, blocks_of, text_block
from lending.coding.acp.background import end_commands, leftovers, running_commands
from lending.coding.acp.borrower import Borrower, Message
from lending.coding.acp.personal import link
from lending.coding.acp.process import Agent, TurnFailed
from lending.coding.acp.prompts import CHOOSING
from lending.coding.acp.questions import Form
from lending.coding.acp.record import Record
from lending.coding.acp.session import START_S, Session
from lending.coding.acp.transcript import Transcript, bounded, choice
from lending.protocol.common.task_events import Answered, Plan, Question, Said
from lending.protocol.effects.agent_io import Reply

CANCEL_S = 2.5  # the time that the agent has to finish a cancelled turn
LATE_END_S = 1.0  # how long to wait for a tool call's end after the answer; Codex can report it 0.1 s late
REPLY_S = 0.2  # the time for the agent to read a reply; it may delay a message that comes sooner
BEGINNING = 200  # how many leading characters of a message the record stores to recognize it

UNKNOWN_OUTCOME = (
    "Your last turn was interrupted, and all processes that it started have been stopped. If a tool call was in"
    " progress, its outcome is unknown regardless of its result: check the files before you repeat it."
)
CONTINUE = "Continue with this request, and keep the work that is already done:"
UNHEARD = (
    "The user sent the following message earlier, but it did not reach you. Act on it only if the new message asks"
    " you to:"
)
DECIDE = "No user is available to answer. Decide for yourself, continue, and state your decision in your answer."
APPROVED = "The plan is approved. Carry it out."
REJECTED = "The plan is not approved. Revise it, and propose it again:"
NOBODY = "nobody is attached"
NOT_APPROVED = "the agent replied with a plan that has not been approved yet"
NO_TOOLS = "the shared memory tools are unavailable, because this agent does not support MCP servers over HTTP"
PROJECTS = (
    "If your work depends on another team's project, do not guess how it works. The zenmesh MCP server has tools for"
    " this: projects lists such projects, and ask sends a question to an agent that reads their code. If you need a"
    " change there, use request_change to ask its owner. The owner's decision arrives in a later message."
)
_UNFINISHED = {
    "max_tokens": "the model's answer reached its length limit",
    "max_turn_requests": "the agent reached its limit of model requests in one turn",
    "refusal": "the model refused the request",
    "cancelled": "the agent cancelled the turn",
}


async def take_turn(
    agent: Agent,
    transcript: Transcript,
    *,
    task: str,
    prompt: str,
    work: str,
    home: str,
    notes: Sequence[str] = (),
    repeats: bool = True,
    borrower: Borrower | None = None,
    session: Session | None = None,
) -> str:
    """Run one turn of the conversation, and return the agent's answer. Raises TurnFailed.

    If the turn is cancelled, it can be retried on any node.

    `notes` are the node's instructions to the agent. `repeats` is True if `prompt` is the task's original prompt,
    which every retry sends again. It is False if `prompt` is follow-up feedback within the same task. If the caller
    passes a `session`, that session may be left open for the next turn.
    """
    used, borrower, record = session or Session(agent), borrower or Borrower({}), Record.load(home)
    if not (record.last or record.start_in) and borrower.options.start_in:
        record.start_in = borrower.options.start_in
        if not agent.dialect.resumes_anywhere:
            notes = [*notes, f"The user is in the directory {record.start_in}, and gives file paths relative to it."]
    if borrower.answer:
        transcript.command = prompt
        _skip_turn(record, notes, False, home)
        return borrower.answer
    unheard = _unheard(borrower, record, task)
    notes = [*notes, *("\n> ".join([UNHEARD, *words.text.splitlines()]) for words in unheard)]
    attachments = [*(name for words in unheard for name in words.attachments), *borrower.attachments]
    all_notes, before = [*notes, *_notes(agent, record, task if repeats else None)], running_commands()
    link(borrower.links, home)
    earlier_prefix, could_ask = record.memory_prefix, record.project_tools
    record.project_tools = borrower.options.project_tools
    record.personal, record.memory_prefix = borrower.personal, borrower.options.memory_prefix or ""
    turn = _Turn(used, transcript, borrower, record, home)
    try:
        # The command may be new in the user's files, which an agent may read only at startup.
        if used.commands.lack(prompt):
            await used.close()
        async with used.turn(record, work, home, borrower.model or record.model):
            if record.memory_prefix and not used.takes_tools:
                transcript.warn(NO_TOOLS)
            elif record.memory_prefix != ("" if used.is_new else earlier_prefix):
                record.notes.append(_memory_note(record.memory_prefix))
            if record.project_tools and used.takes_tools and (used.is_new or not could_ask):
                record.notes.append(PROJECTS)
            if refusal := await used.commands.refusal(prompt):
                transcript.command = prompt.split()[0]
                _skip_turn(record, notes, used.is_new, home)
                return refusal
            async with asyncio.timeout(START_S):
                await turn.prepare(task)
            running = running_commands()
            try:
                reason = await turn.talk(prompt, all_notes, list(dict.fromkeys(attachments)) if repeats else ())
            finally:
                used.listener = None
            record.turns, record.unfinished = record.turns + 1, ""
            record.save(home)
        if left := leftovers(running):
            transcript.warn(left)
        if left:  # restart the agent, or it would look for the killed commands
            await used.close()
    finally:
        if used.id and (session is None or not record.session):
            await used.close()
        if not used.id:
            end_commands(before)
    if reason != "end_turn":
        raise TurnFailed(_UNFINISHED.get(reason, reason))
    if transcript.failed:
        raise TurnFailed(f"the agent failed: {transcript.answer}")
    return turn.answer or (f"{transcript.command} is done." if transcript.command else "")


def _skip_turn(record: Record, notes: Sequence[str], is_new: bool, home: str) -> None:
    """Save the conversation record for a turn that sends no prompt to the agent.

    `notes` are stored so that they can be sent with the next prompt. If the session is new, its ID is not stored,
    because agents do not save a session that never received a prompt.
    """
    record.notes = list(dict.fromkeys((*record.notes, *notes)))
    record.session = "" if is_new else record.session
    record.save(home)


def _unheard(borrower: Borrower, record: Record, task: str) -> list[Message]:
    """Return the prompts that were submitted in earlier tasks but never reached the agent."""
    ids = [*(words.id for words in borrower.unheard), task]
    return borrower.unheard[ids.index(record.last) + 1 :] if record.last in ids else borrower.unheard


def _notes(agent: Agent, record: Record, task: str | None) -> list[str]:
    notes = []
    if agent.knows and not record.turns:
        notes.append(f"The project that you are asked about is in {agent.knows}. You can read it, but not change it.")
    if record.unfinished:
        notes.append(UNKNOWN_OUTCOME)
    if task in (record.unfinished, record.last):
        notes.append(CONTINUE)
    return notes


def _memory_note(prefix: str) -> str:
    if not prefix:
        return "You can no longer use the shared memory."
    tools = "the memory_list, memory_read and memory_write tools of the zenmesh MCP server"
    return f"You can access the shared memory with {tools}, for keys that start with {prefix}"


class _Turn:
    """The state of one turn. It acts as the session's `Listener` while the agent works on a task."""

    def __init__(
        self, session: Session, transcript: Transcript, borrower: Borrower, record: Record, home: str
    ) -> None:
        self._session, self._transcript, self._borrower = session, transcript, borrower
        self._record, self._home = record, home
        self._answers: list[str] = []  # one for each prompt
        self._asking = asyncio.Lock()  # the borrower sees one question at a time
        self._open = 0  # the number of open questions and plans
        self._blocking = 0  # how many of the open questions and plans block the agent
        self._declined: str | None = None  # a plan that was not approved during the present prompt
        self._may_steer = True  # the agent has refused no message since the last question or prompt

    @property
    def answer(self) -> str:
        """The turn's answer: the agent's final message for each prompt, joined together."""
        return bounded("\n\n".join(filter(None, self._answers)))

    async def prepare(self, task: str) -> None:
        """Set the session's model, reasoning effort and plan mode for `task`. Raises TurnFailed."""
        record, borrower, options = self._record, self._borrower, self._session.options
        if record.last != task:
            record.heard, record.planning = {}, True
            record.owes_plan |= self._session.is_new and options.plans
        record.planning = record.owes_plan or (record.planning and borrower.plan)
        record.model = await self._choose("model", borrower.model, record.model)
        record.effort = await self._choose("effort", borrower.effort, record.effort)
        await options.set_planning(record.planning)
        borrower.on_planning(record.planning)
        record.unfinished = record.last = task

    async def _choose(self, name: str, wanted: str, earlier: str) -> str:
        """Set the session option `name` ("model" or "effort"), and return the requested value.

        The value is `wanted`. If that is empty, `earlier` (the previous turn's value) is used instead. Raises
        TurnFailed if the agent does not support the value. If the unsupported value equals `earlier`, this only emits
        a warning.
        """
        session, value = self._session, wanted or earlier
        by_variables = name == "model" and session.agent.model_variables and not session.options.value(name)
        try:
            if value and not by_variables:
                await session.options.choose(name, value)
        except TurnFailed as error:
            if value != earlier:
                raise
            self._transcript.warn(f"running this turn without the {name} {value}: {error}")
        return value

    async def talk(self, prompt: str, notes: Sequence[str], attachments: Sequence[str]) -> str:
        """Send the prompt, then all queued messages. Return the agent's stop reason."""
        session, borrower, record = self._session, self._borrower, self._record
        notes = list(dict.fromkeys((*record.notes, *notes)))
        text = await session.commands.message(prompt, notes)
        self._transcript.command = command = session.commands.used
        record.notes = [note for note in notes if note != CONTINUE and command]
        before = {name[1:]: session.options.value(name[1:]) for name in CHOOSING}
        blocks = [text_block(text), *self._attached(attachments)]
        if session.agent.dialect.prompt_last:
            blocks.append(blocks.pop(0))
        words = [] if command else self._due()  # after a slash command, messages would become its arguments
        while (reason := await self._prompt(blocks, words)) == "end_turn":
            await borrower.until(lambda: not self._open)
            is_plan = session.agent.dialect.answer_is_plan and record.planning and self.answer
            if is_plan and not (command or self._due()):
                await self._review(self._answers[-1], auto_continues=False)
            if self._declined is not None:
                self._answers = [self._declined]
            if not (words := self._due()):
                break
            if self._declined is not None or record.planning:
                self._answers = []
            blocks = []
            await session.options.set_planning(record.planning)
        for name, value in before.items():
            if command and session.options.value(name) != value:  # such as /model
                setattr(record, name, session.options.value(name))
        if record.planning and not borrower.attended and (borrower.plan or self._declined is not None):
            self._transcript.warn(NOT_APPROVED)
        return reason

    # the borrower's messages

    def _due(self) -> list[Message]:
        """Return the queued messages that still need to be sent to the agent.

        Messages that an earlier attempt already delivered are acknowledged and removed from the queue.
        """
        for words in [words for words in self._borrower.waiting if words.id in self._record.heard]:
            self._report(words)
        return list(self._borrower.waiting)

    def _approves(self, all_words: Sequence[Message]) -> bool:
        """Return True if one of the borrower's messages approves the agent's plan. An approval ends plan mode.

        An approval normally arrives as a reply. It arrives as a plain message if the agent is no longer waiting for
        that reply, for example because the task has moved to another node.
        """
        return self._record.planning and any(words.id and words.id == self._borrower.approval for words in all_words)

    def _note(self, all_words: Sequence[Message]) -> None:
        """Save these messages in the conversation record. Call this before sending them to the agent.

        Saving them first ensures that every message in a checkpoint of the agent's history is also in the record.
        """
        self._record.heard |= {words.id: words.text.strip()[:BEGINNING] for words in all_words if words.id}
        self._record.save(self._home)

    def _report(self, words: Message) -> None:
        self._borrower.waiting.remove(words)
        if words.id:
            self._transcript.emit(Said(id=words.id, text="" if words.is_reply else words.text))

    def _blocks(self, words: Message) -> list[Block]:
        text = f"The user adds:\n\n{words.text}" if words.text.lstrip().startswith("/") else words.text
        try:
            attached = self._attached(words.attachments)
        except TurnFailed as error:  # a bad attachment must not fail the turn
            self._transcript.warn(f"an attachment was skipped: {error}")
            attached = [text_block(f"(An attachment was skipped: {error}.)")]
        return [*([text_block(text)] if text.strip() else []), *attached]

    def _attached(self, directories: Sequence[str]) -> list[Block]:
        return blocks_of(directories, self._home, self._session.accepts, self._session.agent.preset)

    async def _prompt(self, blocks: list[Block], all_words: Sequence[Message]) -> str:
        """Send one prompt, and forward new messages until the agent stops. Return the stop reason."""
        session, transcript = self._session, self._transcript
        blocks = [*blocks, *(block for words in all_words for block in self._blocks(words))]
        if self._approves(all_words):
            transcript.emit(Answered(id=self._borrower.approval, approved=True))
            self._record.planning = self._record.owes_plan = False
            self._borrower.on_planning(False)
            await session.options.set_planning(False)
        self._note(all_words)
        for words in all_words:
            self._report(words)
        transcript.begin()
        session.listener, self._declined, self._may_steer = self, None, session.steers
        answer = asyncio.ensure_future(session.connection.prompt(session_id=session.id, prompt=[*blocks]))
        answer.add_done_callback(lambda _: self._borrower.notify())
        try:
            await asyncio.sleep(0)  # the prompt is sent before any steering
            await self._steer(answer)
            reason = answer.result().stop_reason
            if reason == "end_turn":
                await self._wait_for_late_ends()
        except asyncio.CancelledError:
            transcript.live = False
            with suppress(TimeoutError, ConnectionError, acp.RequestError):
                if not session.agent.rewinds:
                    await session.connection.cancel(session_id=session.id)
                    await asyncio.wait_for(answer, CANCEL_S)
            raise
        finally:
            transcript.flush()
            transcript.live = False
        self._answers.append(transcript.answer)
        return "end_turn" if reason == "cancelled" and self._declined is not None else reason  # after a declined plan

    async def _wait_for_late_ends(self) -> None:
        """Wait briefly for the running tool calls to end. A command that runs in the background may never end."""
        with suppress(TimeoutError):
            async with asyncio.timeout(LATE_END_S):
                await self._borrower.until(lambda: not self._transcript.has_running_calls)

    async def _steer(self, answer: asyncio.Future[Any]) -> None:
        """Forward the borrower's new messages to the agent while it is working, until the future `answer` is done.

        If the agent refuses a message, the message stays queued for the next prompt.
        """

        def can_steer() -> object:
            due = self._may_steer and not self._blocking and self._declined is None and self._due()
            return due and not self._approves(due)

        while True:
            await self._borrower.until(lambda: answer.done() or can_steer())
            if answer.done():
                return
            words = self._borrower.waiting[0]
            blocks = self._blocks(words)
            self._note([words])
            if await self._session.steer(blocks):
                self._report(words)
            else:
                self._record.heard.pop(words.id, None)
                self._may_steer = False

    # requests from the agent

    async def update(self, update: object) -> None:
        """Handle a session update. When a tool call starts, retry any steering messages that the agent refused."""
        await self._transcript.session_update(update)
        if isinstance(update, schema.ToolCallStart) and self._session.steers and not self._may_steer:
            self._may_steer = True
        if isinstance(update, schema.ToolCallStart | schema.ToolCallProgress):
            self._borrower.notify()

    async def permit(
        self, call: schema.ToolCallUpdate, options: list[schema.PermissionOption]
    ) -> schema.RequestPermissionResponse:
        """Decide whether the agent may run a tool call.

        If the call proposes a plan, ask the borrower to review it. In plan mode, deny any call that may change files.
        Allow all other calls.
        """
        plan = plans.proposed_plan(call, self._session.agent.dialect)
        if plan is None and not (self._record.planning and plans.may_change(call, self._home)):
            return await self._transcript.request_permission(call, options)
        self._transcript.skip(call.tool_call_id, why="" if plan is not None else "no plan is approved yet")
        if plan is not None and self._declined is None and await self._review(plan or self._transcript.answer):
            return choice(options, "allow_once", "allow_always")
        return choice(options, "reject_once")

    async def ask(self, message: str, form: dict[str, Any], *, waits: bool) -> dict[str, Any]:
        """Ask the borrower to fill in the agent's form, and return the form's values.

        If `waits` is False, the agent is not waiting for the values. The reply is then queued as a message, and an
        empty dict is returned.
        """
        fields = Form(message, form)
        question = fields.question(secrets.token_hex(8))
        reply = await self._reply_to(question, blocks=waits)
        self._transcript.emit(Answered(id=question.id, text=fields.summary(reply) if reply else NOBODY))
        given = reply or Reply(question.id, text=DECIDE)
        if waits:
            self._add_reply(reply, "")
            return fields.values(given)
        self._add_reply(reply, f"In answer to your question ({question.text}): {fields.summary(given)}")
        return {}

    async def _review(self, plan: str, *, auto_continues: bool = True) -> bool:
        """Ask the borrower to approve a plan, and return True if it is approved.

        If no user is available to reply, the plan is approved automatically, unless the task is in plan mode.

        Set `auto_continues` to False for an agent that does not start work by itself once its plan is approved. After
        an approval, this method then queues a message that tells the agent to start.
        """
        event = Plan(id=secrets.token_hex(8), text=plan)
        reply = await self._reply_to(event, blocks=True)
        approved = reply.approve is True if reply else not self._record.planning
        comment = reply.text.strip() if reply else ""
        verdict = approved if reply or approved else None
        self._transcript.emit(Answered(id=event.id, text=comment if reply else NOBODY, approved=verdict))
        self._record.planning, self._record.owes_plan = not approved, False
        self._declined = None if approved else plan
        if approved:
            self._borrower.on_planning(False)
            self._answers = []
            self._add_reply(reply, f"{APPROVED} {comment}".strip() if comment or not auto_continues else "")
        else:
            self._add_reply(reply, comment and f"{REJECTED} {comment}")
        return approved

    async def _reply_to(self, event: Question | Plan, *, blocks: bool) -> Reply | None:
        self._open, self._blocking = self._open + 1, self._blocking + blocks
        try:
            async with self._asking:
                self._transcript.emit(event)
                return await self._borrower.reply_to(event.id)
        except asyncio.CancelledError:
            self._transcript.emit(Answered(id=event.id, text="withdrawn by the agent"))
            raise
        finally:
            self._open -= 1
            self._borrower.notify()
            asyncio.get_running_loop().call_later(REPLY_S, self._unblock, blocks)

    def _unblock(self, blocks: bool) -> None:
        self._blocking -= blocks
        self._borrower.notify()

    def _add_reply(self, reply: Reply | None, text: str) -> None:
        """Queue a message with `text` that delivers the borrower's `reply` to the agent.

        If `text` is empty, nothing needs to be sent, so `reply` is immediately marked as delivered.
        """
        words = Message(reply.id if reply else "", text, is_reply=True)
        self._borrower.waiting.insert(0, words)
        if not text:
            self._note([words])
            self._report(words)
