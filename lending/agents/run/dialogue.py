"""The `lines` contract: the JSON lines between the node and one process of an agent.

    agent → {"op": "ready", "version": "1", "state": true}               loaded, nothing touched yet
    node  → {"op": "start", "resume": false, "agent": "indexer-1"}
    node  → {"op": "task", "id": "t1", "key": "k1", "input": {…}, "dir": "…", "out": "…", "state": "…"}
    agent → {"op": "progress", "task": "t1", "value": 0.4, "note": "…"}  value from 0 to 1
    agent → {"op": "steps", "task": "t1", "value": [{…}]}                see `step_reports.py`
    agent → {"op": "output", "task": "t1", "kind": "tool", "text": "…"}  shown to the borrower immediately
    agent → {"op": "event", "task": "t1", "kind": "todos", "value": {…}} see `lending.protocol.common.task_events`
    agent → {"op": "write", "task": "t1", "value": "Hel"}                any JSON value, for the task's stream
    agent → {"op": "restart_stream", "task": "t1"}                       readers discard the values so far
    agent → {"op": "effect", "key": "mail-17"}                           requests a once-only effect
    node  → {"op": "effect", "key": "mail-17", "granted": true}          else "before": "done" or "unknown"
    agent → {"op": "done", "key": "mail-17"}                             or "release" if the action failed
    agent → {"op": "result", "task": "t1", "value": {…}}
    agent → {"op": "error", "task": "t1", "message": "…", "type": "RateLimit", "retry_after_s": 30}
    agent → {"op": "suspend", "task": "t1", "value": {…}}                frees the slot until an answer arrives
    node  → {"op": "cancel", "task": "t1", "failed": true}               end this task soon; see `Run.stop`
    node  → {"op": "drain", "within_s": 10}                              write what you need, exit with 0

`durable_steps.py` adds the messages for steps.

For a coding agent, `task` also contains the borrower's options, and there are two more messages (see `talk.py`):

    node  → {"op": "tell", "task": "t1", "words": {…}}                   or "reply", or "attended"
    agent → {"op": "planning", "task": "t1", "value": true}              no plan is approved yet

`drain` is the last message that the node sends. Before sending it, the node answers every effect request that it has
forwarded to the borrower. An agent can therefore exit when it reads `drain`, without missing a granted effect.
The exception is an agent that writes a history: during a move, it still receives the answers to its last writes.

Unknown fields and operations are ignored, and any other line is written to the agent's log. Because libraries also
print, a message may follow other text on its line, and a task's last message may lack its newline.
"""

from __future__ import annotations

import math
import os
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any

import msgspec
import trio
from msgspec.structs import replace

from lending.agents.context import LOGGER, MAX_VALUE, QUIET_S, AgentContext, is_json
from lending.agents.run import durable_steps
from lending.agents.run.run import Run
from lending.common.log import FILE_BYTES
from lending.protocol.common.error_types import valid_task_id, valid_type
from lending.protocol.common.task_events import LINES, OF_AGENTS, TALK, Answered, Said, as_line, decode, encode
from lending.protocol.effects.agent_io import (
    AgentReady,
    AnswerEffect,
    Awaited,
    EffectAsked,
    EffectDone,
    EffectReleased,
    RunEnded,
    RunProgress,
)
from lending.protocol.effects.step_reports import RunSteps, parse_steps
from lending.protocol.schemas import parse_schema
from lending.sandbox.processes import READ_BYTES, Ended, Process
from lending.workspaces import recovery
from wire.errors import ZenmeshError
from zenmesh.agent_contract import MAX_HINTS, read_revision
from zenmesh.codes import Code, plain
from zenmesh.common.structs import prepare

MAX_RESULT = 16 << 20  # the maximum bytes of a result that is sent as a file; the node holds it in memory
AROUND_RESULT = 4096  # the bytes that a line may contain in addition to its result
NOISY = 100  # after this many lines in one read, reading pauses so that the node can do other work
PROGRESS_S = 0.1  # the minimum interval between progress reports
NOTE_CHARS = 500
EFFECT_CHARS = 256
MAX_TIMEOUT_S = 24 * 3600  # of an effect
MAX_ASKED = 1000  # unanswered effect requests
MAX_UNREAD = 32 << 20  # bytes written to the agent that it has not read yet
MAX_RETRY_AFTER_S = 24 * 3600
MAX_DEPENDENCIES = 16  # of each kind
KINDS = LINES  # the valid kinds of an `output` message


class _Line(msgspec.Struct):
    """Any message from an agent. Field types are checked where the fields are used."""

    op: str
    version: Any = ""
    state: Any = False
    dependencies: Any = None
    concurrency: Any = 0
    creates_directories: Any = False
    hosted: Any = None
    checks_input: Any = False
    revision: Any = 1
    public: Any = False
    task: Any = ""
    key: Any = ""
    value: msgspec.Raw = msgspec.Raw(b"null")
    note: Any = ""
    kind: Any = ""
    text: Any = ""
    message: Any = ""
    warning: Any = ""
    hints: Any = None
    command: Any = ""  # only the ACP adapter sets this
    retry_after_s: Any = 0
    type: Any = ""
    code: Any = ""
    subtask: Any = ""
    schema: msgspec.Raw = msgspec.Raw(b"null")
    timeout_s: Any = None
    poll: Any = False
    id: Any = None  # this field and `durable_steps.FIELDS` belong to steps
    name: Any = None
    once: Any = None
    arguments: Any = None
    captures: Any = None
    place: Any = None
    failed: Any = None
    duration_ms: Any = None
    options: Any = None
    question: Any = None
    granted: Any = None  # only the node sets this, so it marks an echo of the node's line


_ONE_LINE = bytes.maketrans(b"\r\n", b"  ")  # in JSON, line ends occur only between tokens
_MESSAGE = re.compile(rb'\{\s*"op"\s*:')
_ANSWER = re.compile(rb"""["']op["']\s*:\s*["'](result|error|write)["']""")  # also as Python prints a dictionary
_NO_JSON = "is not valid JSON: it must be UTF-8 on a single line, without NaN or single-quoted strings"
_decoder = msgspec.json.Decoder(_Line)
prepare(Awaited)


def _parse_line(line: bytes) -> tuple[bytes, _Line | None]:
    """Split a line into plain text and the JSON message that follows it, if any."""
    begins = 0
    if line[:1] != b"{" and (found := _MESSAGE.search(line)):
        begins = found.start()
    elif line[:1] != b"{":
        return line, None
    try:
        line[begins:].decode()
        said = _decoder.decode(line[begins:])
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        return line, None
    if said.granted is not None or (begins and said.op not in HANDLERS):
        return line, None  # the agent echoes the node's message
    return line[:begins], said


def _broken_answer(line: bytes) -> str:
    """Detect a malformed `result`, `error` or `write` message in a line that is not valid JSON.

    Return the message type, or "" if the line looks like none of these. This also detects a message
    that the agent pretty-printed across several lines.
    """
    found = _ANSWER.search(line)
    if found is None:
        return ""
    before = line[: found.start()].strip()
    is_its_own = before.startswith(b"{") and before.count(b"{") - before.count(b"}") == 1
    return found[1].decode() if is_its_own or not before else ""


def _are_hints(text: object) -> bool:
    return isinstance(text, str) and len(text) <= MAX_HINTS and text.isascii() and text.isprintable()


def _text(value: object) -> str:
    try:
        return str(value)
    except (RecursionError, ValueError):  # nested too deep, or a number with thousands of digits
        return ""


class Dialogue:
    """The JSON lines session with one agent process. `listen` reads its messages and updates the attributes."""

    def __init__(self, place: AgentContext, process: Process, nursery: trio.Nursery) -> None:
        self.process = process
        self.ready: AgentReady | None = None  # None while the agent is loading
        self.uses_state = False  # the agent keeps a task's progress in `state`, so a move need not copy `work`
        self.creates_directories = False  # as a shared process, it creates a task's directories on first use
        self.ended: Ended | None = None  # set once all of its output has been read
        self.fault = ""  # why the node killed it
        self.asked: list[str] = []  # unanswered effect requests
        # how many more `done` messages may be forwarded: one per answered effect, plus an allowance for the effects
        # of an earlier process
        self._dones_left = 0
        self.leaving = False  # it was told to drain
        self._held: list[EffectAsked] | None = None  # requests for effects that are held back before a `drain`
        self._context = place
        self._nursery = nursery
        self._given: Run | None = None
        self._timed: Run | None = None  # the latest run that asked for a once-only action with a timeout
        self._last_task: str | None = None  # the previous task; late messages about it are ignored
        self._reported_at = 0.0  # when progress was last reported
        self._progress: dict[type, RunProgress | RunSteps] = {}  # the next report of each kind to send

    @property
    def _run(self) -> Run | None:
        return self._given if self._given is not None and self._given.outcome is None else None

    @property
    def has_timed_action(self) -> bool:
        """Whether the agent may be running a once-only action whose timeout the node must enforce."""
        return self._run is not None and self._run is self._timed

    # messages to the agent

    def say(self, op: str, **members: object) -> None:
        """Write one message to the agent without blocking."""
        self.process.write(msgspec.json.encode({"op": op, **members}, enc_hook=plain) + b"\n")
        if self.process.unsent > MAX_UNREAD:
            self._kill("the agent is not reading its standard input")

    def give(self, run: Run, value: bytes) -> None:
        """Send a task to the agent. `value` is the task's input as JSON text."""
        self._last_task = self._given.order.task if self._given else None
        self._given, self._reported_at, self.asked, self._dones_left = run, 0.0, [], MAX_ASKED
        run.live.stream.restart()
        order, one_line = run.order, msgspec.Raw(value.translate(_ONE_LINE))
        more: dict[str, object] = {**self._paths(), "idempotency_key": order.idempotency_key, "caller": order.caller}
        more |= {"steps": True, "large_steps": True, "restarts_stream": True}
        flags = {"cleanup": order.cleanup, "has_history": order.has_history}
        flags |= {"hosted": order.hosted, "request": order.hosted and order.is_request}
        more |= {name: True for name, is_set in flags.items() if is_set}
        if order.hints is not None:
            more["hints"] = order.hints
        if order.revision > 1:
            more["revision"] = order.revision
        if order.user:
            more["user"] = order.user
        if order.session:
            more["session"] = order.session
        run.steps.session_state = b""
        if is_first_start := not run.was_given and order.checkpoint is None:
            more |= run.steps.list_advance_answers()
        if order.trace is not None:
            more["trace"] = order.trace.for_agent(is_first_start=is_first_start)
        run.was_given = True
        if self._context.pool.coding_agent:
            if services := run.services:
                more |= {"services": services, "untouched": run.is_untouched}
            more |= {"notes": run.notes, "feedback": run.feedback, **run.talk.members}
            self._nursery.start_soon(self._forward, run, run.talk.members)
        self.say("task", id=order.task, key=order.key, input=one_line, repo=order.repo, resume=run.resumed, **more)
        run.notes, run.feedback = [], ""

    def _paths(self) -> dict[str, str]:
        """Return the paths in the `task` message."""
        view = self._context.view
        return {"dir": str(view.task), "out": str(view.out), "state": str(view.state)}

    async def _forward(self, run: Run, members: object) -> None:
        """Forward the borrower's messages to the agent, until the agent finishes the task or is given it again."""

        def is_over() -> object:
            return self._run is not run or self.leaving or run.talk.members is not members

        try:
            await run.talk.forward(partial(self.say, "tell", task=run.order.task), is_over)
        except (ZenmeshError, OSError) as error:
            run.stop(f"cannot use an attached file: {self._context.workspace.without_paths(str(error))}")

    def take_back(self) -> None:
        """Ignore any further messages from the agent about the task that it has just finished.

        A failed check may reopen the run, and late messages must not affect the reopened run.
        """
        self._given = None

    async def cancel(self) -> None:
        """Ask the agent to end its task."""
        if self._run is not None:
            causes = {"failed": self._run.is_failing, "quota": self._run.is_out_of_quota}
            self.say("cancel", task=self._run.order.task, **{name: True for name in causes if causes[name]})

    def answer(self, answer: AnswerEffect) -> None:
        """Tell the agent whether its effect is granted."""
        if self._run is not None:
            before = {"before": answer.before} if answer.before else {}
            self.say("effect", task=self._run.order.task, key=answer.key, granted=answer.granted, **before)
        if answer.key in self.asked:
            self.asked.remove(answer.key)
            self._dones_left += 1
        self._context.changes.notify()

    def hold_effects(self) -> None:
        """Queue the agent's new effect requests instead of sending them to the borrower."""
        self._held = []

    def release_effects(self) -> None:
        """Send the queued effect requests to the borrower. This is called when a move is abandoned."""
        held, self._held = self._held or [], None
        for request in held:
            self._ask(request)

    def drain(self, within_s: float) -> None:
        """Ask the agent to exit."""
        self.leaving = True
        self.say("drain", within_s=within_s)
        if self._run is None or not self._run.steps.has_history:
            self.process.close_input()

    async def shut_down(self, within_s: float) -> None:
        """Give the agent time to exit, because the node is stopping.

        A node that is stopping no longer enforces timeouts, so an agent with a timed action is killed immediately.
        """
        with trio.CancelScope(shield=True, deadline=trio.current_time() + within_s):
            if self.process.is_paused or self.has_timed_action:
                self.process.kill()
            else:
                self.drain(within_s)
                self.process.close_input()
                await self.process.pump()
            await self.process.wait()

    # reading

    async def listen(self, heard: bytes) -> None:
        """Read and handle the agent process's output until the process exits.

        `heard` is output that the caller has already read from the process.
        """
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.process.pump)
            nursery.start_soon(self._read, heard)
            nursery.start_soon(self._context.log_errors, self.process, self._show)
            ended = await self.process.wait()
            self.process.close_input()
        self._context.log.flush()
        self.ended = ended
        self._context.changes.notify()

    async def _read(self, heard: bytes) -> None:
        begun = bytearray()
        whole = False  # the last message arrived without its newline, which may follow
        part = heard or await self.process.read_output()
        while part and not self.fault:
            *lines, rest = (part.lstrip(b"\r\n") if whole else part).split(b"\n")
            if lines:
                lines[0], begun = bytes(begun) + lines[0], bytearray()
            begun += rest
            if whole := begun.endswith(b"}") and len(begun) <= MAX_VALUE and _parse_line(bytes(begun))[1] is not None:
                lines, begun = [*lines, bytes(begun)], bytearray()
            self._hear(lines)
            if len(lines) > NOISY:
                await trio.sleep(QUIET_S)
            if len(begun) > (most := MAX_RESULT + AROUND_RESULT):
                fault = f"the agent wrote a line longer than {most} bytes: write large results to files instead"
                if (run := self._can_skip(bytes(begun[:AROUND_RESULT]))) is None:
                    self._kill(fault)
                    return
                run.fail(fault)
                begun = bytearray()
                part = await self._skip_line()
                continue
            part = await self.process.read_output()
        if begun and _parse_line(bytes(begun))[1] is None:  # if it died while writing a message, it has crashed
            self._log("stdout", bytes(begun) + b"\n")
        elif begun:
            self._hear([bytes(begun)])

    async def _skip_line(self) -> bytes:
        """Discard the rest of the current line, and return the next output."""
        while part := await self.process.read_output():
            if b"\n" in part:
                return part.partition(b"\n")[2] or await self.process.read_output()
        return b""

    # A shared process overrides the next three methods.

    def _addressee(self, said: _Line) -> Dialogue:
        """Return the dialogue that handles a message."""
        return self

    def _run_of_line(self, line: bytes) -> Run | None:
        """Return the run that an invalid line was meant for."""
        return self._run

    def _can_skip(self, line: bytes) -> Run | None:
        """Given the start of an oversized line, return the run to fail, or None if the process must be killed."""
        return None

    def _hear(self, lines: list[bytes]) -> None:
        texts: list[bytes] = []
        for line in lines:
            text, said = _parse_line(line)
            if text or said is None:
                texts.append(text + b"\n")
            if said is not None and said.op in HANDLERS:
                if texts:
                    self._log("stdout", b"".join(texts))
                    texts = []
                HANDLERS[said.op](self._addressee(said), said)
            elif said is None and (meant := _broken_answer(line)) and (run := self._run_of_line(line)):
                self._on_broken(run, meant)
        self._log("stdout", b"".join(texts))

    def _on_broken(self, run: Run, op: str) -> None:
        error = f"the agent's {op} message {_NO_JSON}"
        if op == "write":  # the agent is still working
            run.live.stream.error = run.live.stream.error or error
            run.stop(error, is_failure=True)
        else:
            run.fail(error)

    def _log(self, kind: str, data: bytes) -> None:
        if data:
            self._context.log.write(data[-FILE_BYTES:])
            self._show(kind, data)

    def _show(self, kind: str, data: bytes) -> None:
        if self._run is not None:
            self._run.live.write(kind, data)

    def _kill(self, fault: str) -> None:
        self.fault = fault
        self.process.kill()

    # messages from the agent

    def _on_ready(self, said: _Line) -> None:
        if self.ready is not None:
            return
        needs = said.dependencies if isinstance(said.dependencies, dict) else {}
        dependencies = tuple(
            f"{kind}:{_text(name)[:100]}"
            for kind in ("program", "variable")
            if isinstance(names := needs.get(f"{kind}s"), list)
            for name in names[:MAX_DEPENDENCIES]
        )
        context, version = self._context, _text(said.version)[:64]
        self.ready = AgentReady(
            agent=context.name,
            type=context.pool.type,
            version=version,
            dependencies=dependencies,
            release=context.pool.code_version if context.pool.release else "",
            schema=self._valid_schema(bytes(said.schema)),
            concurrency=max(0, said.concurrency) if type(said.concurrency) is int else 0,
            hosted=said.hosted if isinstance(said.hosted, bool) else None,
            checks_input=said.checks_input is True,
            revision=read_revision(said.revision),
        )
        self.uses_state, self.creates_directories = said.state is True, said.creates_directories is True
        context.changes.notify()

    def _valid_schema(self, text: bytes) -> bytes:
        """Return the schema to publish. An agent with an invalid schema can still work, so it only loses that."""
        if text == b"null":
            return b""
        try:
            parse_schema(text)
        except ValueError as error:
            LOGGER.warning("agent %s: its schema is not published: %s", self._context.name, error)
            return b""
        return text

    def _on_output(self, said: _Line) -> None:
        if self._run is not None and said.task in ("", self._run.order.task):
            text = _text(said.text).removesuffix("\n")
            self._log(said.kind if said.kind in KINDS else "text", f"{text}\n".encode())

    def _on_write(self, said: _Line) -> None:
        if (run := self._run) is not None and said.task in ("", run.order.task):
            run.live.write_value(bytes(said.value))
            if run.live.stream.error:
                run.stop(run.live.stream.error, is_failure=True)

    def _on_restart_stream(self, said: _Line) -> None:
        if (run := self._run) is not None and said.task in ("", run.order.task):
            run.live.replace_stream()

    def _on_event(self, said: _Line) -> None:
        if self._run is None or said.task not in ("", self._run.order.task):
            return
        may = said.kind in OF_AGENTS and (said.kind not in TALK or self._context.pool.coding_agent)
        event = decode(said.kind, bytes(said.value)) if may else None
        if event is None:
            self._context.log.note(
                f"ignored an event of kind {_text(said.kind)[:32]}: the kind is unknown or its fields are invalid"
            )
            return
        if isinstance(event, Said):
            self._run.talk.hear(event.id)
        elif isinstance(event, Answered) and event.approved is not None:
            self._run.talk.rejected = not event.approved
        self._run.live.emit(event)
        if line := as_line(*encode(event)):
            self._context.log.write(f"{line[1]}\n".encode())

    def _on_planning(self, said: _Line) -> None:
        if self._run is not None and self._context.pool.coding_agent:
            self._run.talk.planning = bytes(said.value) == b"true"
            self._run.talk.knows_mode = True
            recovery.note_planning(self._context.workspace.side, self._run.talk.planning)
            self._context.changes.notify()

    def _on_progress(self, said: _Line) -> None:
        if self._run is None:
            return
        with suppress(msgspec.MsgspecError):
            done = msgspec.json.decode(said.value, type=float)
            if done > 1:
                done /= 100  # the agent reports a percentage
            permille = round(1000 * min(1.0, max(0.0, done)))
            note = _text(said.note)[:NOTE_CHARS]
            self._queue_progress(RunProgress(run=self._run.order.run, permille=permille, note=note))

    def _on_steps(self, said: _Line) -> None:
        if self._run is not None and said.task == self._run.order.task:
            with suppress(msgspec.MsgspecError, RecursionError):
                self._queue_progress(RunSteps(run=self._run.order.run, steps=parse_steps(bytes(said.value))))

    def _queue_progress(self, progress: RunProgress | RunSteps) -> None:
        is_waiting = bool(self._progress)
        self._progress[type(progress)] = progress
        if trio.current_time() - self._reported_at >= PROGRESS_S:
            self._report_progress()
        elif not is_waiting:
            self._nursery.start_soon(self._report_progress_later)

    def _report_progress(self) -> None:
        queued, self._progress = self._progress, {}
        for progress in queued.values():
            if self._run is not None and progress.run == self._run.order.run:
                self._reported_at = trio.current_time()
                self._context.report(progress)

    async def _report_progress_later(self) -> None:
        """Report the latest progress after the rate limit's delay, so that the agent's last update is not lost."""
        await trio.sleep_until(self._reported_at + PROGRESS_S)
        self._report_progress()

    def _on_effect(self, said: _Line) -> None:
        key, limit = _text(said.key), said.timeout_s
        if len(key) > EFFECT_CHARS:  # a truncated key could collide with another
            self._context.log.note(
                f"refused a once-only action: its key exceeds the limit of {EFFECT_CHARS} characters"
            )
            self.say("effect", key=key, granted=False, before="unknown")
        elif len(self.asked) + len(self._held or ()) >= MAX_ASKED:
            self._kill(f"the agent sent more than {MAX_ASKED} `effect` requests without waiting for the answers")
        elif self._run is None:
            return
        elif limit is not None and not (type(limit) in (int, float) and 0 < limit <= MAX_TIMEOUT_S):
            self._kill(f"timeout_s in an `effect` request must be a number above 0 and at most {MAX_TIMEOUT_S}")
        else:
            timeout_ms = math.ceil((limit or 0) * 1000)
            self._timed = self._run if timeout_ms else self._timed
            self._ask(EffectAsked(run=self._run.order.run, key=key, timeout_ms=timeout_ms, polls=said.poll is True))

    def _ask(self, request: EffectAsked) -> None:
        if self._held is not None:
            self._held.append(request)
        elif self._run is not None:
            self.asked.append(request.key)
            self._context.report(request)

    def _on_done(self, said: _Line) -> None:
        if self._run is not None and self._dones_left and len(key := _text(said.key)) <= EFFECT_CHARS:
            self._dones_left -= 1
            report = EffectDone if said.op == "done" else EffectReleased
            self._context.report(report(run=self._run.order.run, key=key))

    def _on_step(self, said: _Line) -> None:
        if self._run is not None and said.task == self._run.order.task:
            fields = {name: getattr(said, name) for name in durable_steps.FIELDS} | {"kind": said.kind or None}
            if fields.get("question") or said.op == "call":  # a question must follow what the agent wrote before it
                self._run.live.send_now()
            self._run.steps.request(said.op, said.id, fields, bytes(said.value), self.say)

    def _on_result(self, said: _Line) -> None:
        if (run := self._ended_by(said)) is None:
            return
        value = bytes(said.value)
        if len(value) > MAX_RESULT:
            run.fail(
                f"the agent's result exceeds the limit of {MAX_RESULT} bytes: write large results to files instead"
            )
        elif len(value) <= MAX_VALUE and not is_json(value):  # nodes never decode a larger value
            run.fail("the agent's result contains a number that is out of range")
        elif not _are_hints(hints := said.hints or ""):
            run.fail(f"the hints of the agent's result must be ASCII text of at most {MAX_HINTS:,} characters")
        else:
            run.is_command = bool(said.command)
            warning, state = _text(said.warning or "")[:NOTE_CHARS], run.steps.session_state
            run.end(RunEnded(run=run.order.run, value=value, hints=hints, warning=warning, session_state=state))

    def _on_error(self, said: _Line) -> None:
        if (run := self._ended_by(said)) is not None:
            if self.leaving and run.steps.is_used and not run.reason:
                return  # the drain may have caused the error. If not, the replay after the move repeats it
            wait_s = said.retry_after_s if isinstance(said.retry_after_s, int | float) else 0
            message = _text(said.message) or "the agent reported a failure without a message"
            run.fail(message, retry_after_s=float(min(MAX_RETRY_AFTER_S, max(0, wait_s))))
            if run.outcome is not None and not run.reason:
                run.outcome = replace(
                    run.outcome,
                    error_type=valid_type(said.type),
                    failed_subtask=valid_task_id(said.subtask),
                    invalid_input=said.code == Code.INVALID_INPUT,
                    is_permanent=said.code == Code.FAILED_PERMANENTLY,
                    shows_error=said.public is True,
                )

    def _on_suspend(self, said: _Line) -> None:
        if (run := self._ended_by(said)) is None:
            return
        try:
            lists = msgspec.json.decode(said.value, type=dict[str, object])
            run.suspend(msgspec.convert([lists.get("questions", ()), lists.get("subtasks", ())], Awaited))
        except (msgspec.MsgspecError, RecursionError) as error:
            run.fail(f"the agent's suspend message is invalid: {error}")

    def _ended_by(self, said: _Line) -> Run | None:
        """Return the run that the agent's `result` or `error` message ends, or None if the message ends no run.

        If the message has the wrong task ID, the run is marked as failed. Ignoring the message would cause a
        deadlock: the agent would wait for its next task while the node waited for the result of the current one.
        """
        run = self._run
        if run is None or (self._last_task and said.task == self._last_task != run.order.task):
            return None
        with suppress(OSError):  # read pending stderr now, so that it is logged for this run
            self._log("stderr", os.read(self.process.errors.fileno(), READ_BYTES))
        if said.task != run.order.task:
            run.fail(f'the agent\'s {said.op} message must include its task ID: expected "task": "{run.order.task}"')
        return self._run


HANDLERS: Mapping[str, Callable[[Dialogue, _Line], None]] = {
    "ready": Dialogue._on_ready,
    "progress": Dialogue._on_progress,
    "steps": Dialogue._on_steps,
    "output": Dialogue._on_output,
    "event": Dialogue._on_event,
    "write": Dialogue._on_write,
    "restart_stream": Dialogue._on_restart_stream,
    "planning": Dialogue._on_planning,
    "effect": Dialogue._on_effect,
    "done": Dialogue._on_done,
    "release": Dialogue._on_done,
    **dict.fromkeys(durable_steps.OPS, Dialogue._on_step),
    "result": Dialogue._on_result,
    "error": Dialogue._on_error,
    "suspend": Dialogue._on_suspend,
}
