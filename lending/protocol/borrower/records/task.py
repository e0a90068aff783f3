"""A task as its borrower stores it, and the states that it may pass through."""

from __future__ import annotations

from functools import lru_cache
from typing import Annotated

from msgspec import Meta, Struct
from msgspec.structs import replace

from lending.protocol.borrower.records.attempt import SUSPECT_AFTER, Attempt
from lending.protocol.borrower.records.comparison import Comparison
from lending.protocol.borrower.records.task_settings import NO_TERMS, Terms
from lending.protocol.borrower.records.views.best_of import BestOf
from lending.protocol.borrower.records.views.budget import Budget, ConversationLimit, Reservation
from lending.protocol.borrower.records.views.conversation import Turn
from lending.protocol.borrower.records.views.plan import Combination, Step
from lending.protocol.borrower.records.views.review import Change, Proposed, Review
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.common.agent_options import AgentOptions
from lending.protocol.common.error_types import TypedError, join_code, split_code
from lending.protocol.common.task_events import Event, encode
from lending.protocol.common.transitions import Transitions
from lending.protocol.costs.spending import NO_USAGE, Usage
from lending.protocol.effects.agent_io import After, Chat, Check, Project
from lending.protocol.effects.archive_io import STEP_PREFIX, session_key
from lending.protocol.messages.fixed_texts import BOOKED
from lending.protocol.messages.packed_options import pack, unpack
from lending.protocol.messages.step_messages import StoredStep
from lending.protocol.messages.task_messages import (
    MAX_FOLLOWS,
    MAX_REVISIONS,
    MAX_WAITING_S,
    Checkpoint,
    Choices,
    Remark,
    TaskOrder,
)
from mesh.protocol.messages import Bytes16, Bytes32, Natural
from mesh.protocol.trace import TraceKind
from wire import cbor
from wire.ids import sha256
from zenmesh.agent_contract import MESSAGE
from zenmesh.codes import Code, Coded, code_in

MAX_ATTEMPTS = 20  # the maximum number of attempts that a task records
MAX_FILES = 1 << 30  # bytes of files, for a shared task or a request to a hosted agent
SUMMARY = 200  # characters
CLEANUP_S = 300  # the time limit of one attempt at a cleanup task
STOP_MS = 6000  # a lender kills a cancelled agent within this time
HOSTED_CHOICE = "\x1ehosted"  # the key of the effect that names the owner of a key (`hosted/choices.py`)
YEAR_S = 366 * 24 * 3600
REPLACED = Coded(
    Code.QUEEN_REPLACED, "another node took over as queen, and goes on with this task if she has a copy: ask there"
)
ORPHANED = Coded(Code.PARENT_ENDED, "its parent has ended")

ENDED = (TaskState.DONE, TaskState.FAILED, TaskState.CANCELLED)
TASKS = Transitions[TaskState](
    TraceKind.TASK,
    {
        None: (TaskState.QUEUED,),
        TaskState.QUEUED: (TaskState.RUNNING, *ENDED),  # DONE: an abandoned attempt sent a late result
        TaskState.RUNNING: (TaskState.RUNNING, TaskState.QUEUED, *ENDED),  # RUNNING: its agent has moved
    },
)


class TaskWarning(Struct, frozen=True, array_like=True):
    """A stored task warning."""

    code: str
    text: str


class Line(Struct, frozen=True, array_like=True):
    """One line of live output. `seq` increases across all attempts of a task."""

    seq: Natural
    kind: str
    text: str


class Task(Struct, array_like=True, kw_only=True):
    """The body of a TASK record. New fields must be appended. The `views` package groups the fields by purpose."""

    id: str
    number: Natural  # in the order of submission
    key: str
    type: str
    input: bytes  # see `has_input`
    submitted_ms: Natural
    priority: Natural = 1
    files: Bytes32 | None = None
    want_files: bool = False
    budget_milli: Natural | None = None
    lease: Bytes16 | None = None
    swarm: str | None = None  # obsolete: see `upgrade.py`
    retries: Natural = 0  # the remaining retries
    deadline_ms: Natural | None = None
    state: TaskState = TaskState.QUEUED
    attempt: Natural = 0
    run: str = ""  # the name of the last attempt; unique even if a crash lost the record of an earlier attempt
    lost: Natural = 0  # the total weight of the most recent consecutive attempts that ended without a result
    lender: str = ""  # the peer that is running it, or last ran it
    at: str = ""  # the name of that lender's swarm
    agent: str = ""
    on: Bytes16 | None = None  # the lease that it runs on; a QUEUED task keeps it while that lender is unreachable
    value: bytes | None = None
    error: str = ""
    result_files: Bytes32 | None = None
    log: str = ""
    ended_ms: Natural = 0

    # the work
    raw: bool = False  # `input` is exact bytes, not JSON
    input_files: Bytes32 | None = None
    repo: bool = False
    swarms: tuple[Bytes16, ...] = ()  # by ID, because a new member may reuse a name. Empty allows any
    max_tokens: Natural | None = None
    batch: bool = False
    reuses_key: bool = False  # its key belonged to a task that failed or was cancelled
    summary: str = ""
    digest: bytes = b""  # a hash of type and input

    # progress
    revision: Natural = 0
    attempts: Annotated[tuple[Attempt, ...], Meta(max_length=MAX_ATTEMPTS)] = ()
    epoch: Natural = 0  # the epoch of the last move that a destination reported
    not_before_ms: Natural = 0
    usage: Usage = NO_USAGE
    warning: str = ""  # obsolete

    # its outcome
    exit_status: int | None = None
    output: bytes | None = None  # the exact output, if it cannot be derived from `value`
    output_files: Bytes32 | None = None
    exact: bool = True  # the exact output can be derived from `value`
    lines: tuple[Line, ...] = ()

    # the task's conversation
    conversation: str = ""  # the ID of the first turn; empty until an agent has saved its state
    continues: str = ""
    keeper: str = ""  # the peer that stores the conversation

    # calls through the task socket
    memory_prefix: str | None = None
    subtask_depth: Natural = 0
    parent: str = ""
    subtasks: Natural = 0  # the number of descendants at all levels
    subtask_tokens: Natural = 0

    permille: Natural = 0  # the last progress of a task that has ended
    note: str = ""
    files_known: bool = True  # false if `files` was erased when the task ended
    value_only: bool = False  # obsolete
    max_micro_usd: Natural | None = None
    subtask_micro_usd: Natural = 0
    history: bool = False

    # the work of a coding agent, and its project's commands
    checkpoint: Checkpoint | None = None  # the newest checkpoint
    began_with: Checkpoint | None = None  # the checkpoint that the current run started from
    project: Project | None = None
    check: Check | None = None

    # for the list of conversations
    origin: str = ""  # a hash of the directory that was sent
    repository: str = ""  # the name of that directory
    prompt: str = ""  # the input text, kept after the turn has ended

    # the dialogue with its coding agent
    model: str = ""
    effort: str = ""
    plan: bool = False  # it is in plan mode: no plan is approved yet
    attachments: tuple[Bytes32, ...] = ()
    remarks: tuple[Remark, ...] = ()
    heard: tuple[str, ...] = ()  # the IDs of the steering messages that reached the model; known when the task ends
    next_turn: str = ""  # the turn that received the undelivered steering messages
    # The turn at which this turn's changes begin: an earlier turn with the same `files`, or the first turn of its
    # change request. Empty in a conversation's first change request.
    first_turn: str = ""
    asked_ms: Natural = 0  # when its agent began to wait for an answer
    waited_ms: Natural = 0  # the total of earlier waits

    # the tasks that it runs after
    name: str = ""  # the name by which later tasks and users refer to it
    after: tuple[str, ...] = ()
    blocked: bool = False  # it is still waiting for the outcomes of `after`
    merges: bool = False  # it needs an agent only if its dependencies' changes conflict
    given: After | None = None  # the outcomes of its dependencies; cleared when it ends
    in_plan: str = ""  # the name of its plan

    # best of several attempts
    comparison: Comparison | None = None
    is_attempt: bool = False  # it is one of its parent's best-of attempts
    prefers: str = ""  # the lender that a best-of attempt waits for, up to a timeout

    # reviews of changes to a lender's project
    works_on: bool = False  # its agent works on the lender's project, so the task stays with this lender
    review: Review | None = None
    diff: str = ""
    sent_back: Natural = 0  # the number of consecutive turns, up to this one, that the owner's comments started
    before_acceptance: bool = False  # it does not wait for the reviews of `after`
    awaits: str = ""  # the review or later turn that it waits for, as text for the user
    builds_on: tuple[Proposed, ...] = ()  # the changes proposed by its direct and indirect dependencies, oldest first
    combination: Combination | None = None

    # the budget
    reserved: tuple[Reservation, ...] = ()
    conversation_limit: ConversationLimit | None = None

    in_batch: str = ""  # the key of the batch that submitted it
    personal: Bytes32 | None = None
    copied: bool = False  # it has ended at another queen of this swarm

    # a turn of a chat
    checks: str = ""  # when its check runs: always, changes or never. Empty if it is not a chat turn
    start_in: str = ""
    chat: Chat | None = None  # chat data for the lender; cleared when the task ends
    charged_to: str = ""  # the task that pays for this task's usage, such as the turn that this task describes
    # The user's files without the agent's changes; used only when the task is removed.
    made_from: Bytes32 | None = None
    restored: bool = False  # it was open in a restored archive of the home, and may have run since
    # The swarms that were already blocked when the user specified them for this task.
    despite_block: tuple[Bytes16, ...] = ()

    # what needs the user's attention
    finished_ms: Natural = 0  # when its run ended at the lender, if the result arrived much later
    decided_alone: tuple[str, ...] = ()  # its agent's unanswered questions
    read: bool = False  # a user has seen its failure or its unanswered questions
    dismissed: bool = False  # the user has dismissed its reminder, or has removed the task that reran it

    error_code: str = ""  # use `code` and `error_type` instead
    noted: tuple[TaskWarning, ...] = ()  # see `warn`

    packed_options: bytes = b""  # see `options`

    # a question to a project
    read_only: bool = False
    commit: str = ""  # the commit of the lender's project that its agent saw

    saved_progress: Checkpoint | None = None  # the newest checkpoint of a `lines` agent, until the task ends

    # questions between projects
    ask: tuple[str, ...] = ()  # the projects that its agent may ask
    consents: tuple[tuple[str, bool], ...] = ()  # the user's answers to this node's questions, by ID
    asked: str = ""  # the project, if this task is a question from `project/ask`

    # requests for changes to other projects
    # The projects from which its agent may request changes without the user's approval.
    request_changes: tuple[str, ...] = ()
    requests: tuple[str, ...] = ()  # the tasks that its agent has requested
    requested: str = ""  # the project, if this task is a turn of a request from `project/request`
    told: tuple[str, ...] = ()  # the request turns whose outcomes are reported to its agent, in this turn or earlier
    news: bytes = b""  # the new outcomes, appended to its input; cleared when it ends

    awaits_code: str = ""  # the code for `awaits`

    # for running it again as a new task
    kept_input: bool = False  # it has ended, and `input` is still stored
    retries_used: Natural = 0

    trace_context: tuple[str, str] | None = None  # the W3C `traceparent` and `tracestate` of its submitter
    cleans_up: str = ""  # the cancelled task whose `on_cancel` handlers it runs
    failed_subtask: str = ""  # the subtask that caused its error, if its agent has reported one
    terms: Terms = NO_TERMS  # add later settings there

    input_hints: str | None = None  # as in `TaskOrder.hints`
    result_hints: str = ""
    stored_revision: Natural = 0  # use `code_revision` instead
    lost_nodes: Natural = 0  # how many of the attempts in `lost` were lost together with their lease

    @property
    def budget(self) -> Budget:
        return Budget(self)

    @property
    def turn(self) -> Turn:
        return Turn(self)

    @property
    def change(self) -> Change:
        return Change(self)

    @property
    def step(self) -> Step:
        return Step(self)

    @property
    def best_of(self) -> BestOf:
        return BestOf(self)

    @property
    def true_end_ms(self) -> int:
        """When the task actually finished.

        This may be earlier than `ended_ms`, which is when this node learned of the end. Retention is based on
        `ended_ms`.
        """
        return self.finished_ms or self.ended_ms

    @property
    def code(self) -> str:
        """The task's error code, or "" if it has no error."""
        if not self.error:
            return ""
        general = Code.CANCELLED if self.state is TaskState.CANCELLED else Code.FAILED
        return split_code(self.error_code)[0] or general.value

    @property
    def code_revision(self) -> int:
        """The revision of the code that ran the first attempt with the task's key, or 0 if none has started."""
        has_started = any(one.cause_code != Code.REVISION_TOO_HIGH for one in self.attempts)
        return self.stored_revision or int(has_started)

    @property
    def error_type(self) -> str:
        """The type of the agent's error, or "" if it reported none."""
        return split_code(self.error_code)[1]

    @property
    def warnings(self) -> list[str]:
        return [*self.own_warnings, *self.step.warnings(), *self.budget.warnings()]

    @property
    def own_warnings(self) -> list[Coded]:
        """The warnings that `warn` has stored."""
        return [Coded(one.code, one.text) for one in self.noted]

    def warn(self, code: Code, text: str) -> None:
        """Store a warning, replacing any earlier warning with the same code. Does nothing if the text is empty."""
        if text:
            self.withdraw_warning(code)
            self.noted += (TaskWarning(code.value, str(text)),)

    def add_event(self, event: Event) -> None:
        """Append an event to the output of a task that has ended."""
        self.lines = (*self.lines, Line(self.lines[-1].seq + 1 if self.lines else 1, *encode(event)))

    def reuse_key(self, earlier: Task | None) -> None:
        """Record that the task continues from the steps of an earlier task with its key, if there is one."""
        if earlier is not None:
            self.reuses_key, self.stored_revision = True, earlier.code_revision

    def withdraw_warning(self, code: Code) -> None:
        self.noted = tuple(one for one in self.noted if one.code != code)

    @property
    def is_cancelling(self) -> bool:
        """True while the task's cancellation waits for a once-only action (`scheduling/cancellations.py`)."""
        return self.terms.cancellation is not None and not (self.terms.owner or self.ended)

    @property
    def is_uncertain(self) -> bool:
        """True if the task may have performed once-only actions whose records are lost (`shared/restored.py`)."""
        return any(one.code == Code.RESTORED for one in self.noted)

    @property
    def is_open(self) -> bool:
        """True while the task is queued or running, or its change is awaiting review."""
        return not self.ended or self.change.waits

    @property
    def may_spend(self) -> bool:
        """True if this change request's task may still incur costs.

        An open task can always incur costs. If the task allows revisions, it can also incur costs after it fails or
        is cancelled, until the lender reports the last run's final usage. The project owner's node may keep revising
        the change until that node learns that the task has ended.
        """
        is_unreported = self.state is not TaskState.DONE and any(one.run == self.run for one in self.reserved)
        return self.is_open or (is_unreported and self._revisions > 0)

    @property
    def label(self) -> str:
        return f"'{self.name}'" if self.name else f"task {self.id[:8]}"

    @property
    def ended(self) -> bool:
        return self.state in ENDED

    @property
    def has_input(self) -> bool:
        return self.kept_input or not self.ended

    @property
    def is_suspended(self) -> bool:
        """True while the task waits for an answer or a subtask, without an agent or a place in the queue."""
        return bool(self.asked_ms) and self.state is TaskState.QUEUED and self.attempts[-1].was_suspended

    @property
    def is_suspect(self) -> bool:
        """True if the task may be killing the nodes that run it."""
        return self.lost_nodes >= SUSPECT_AFTER

    @property
    def is_delayed(self) -> bool:
        return bool(self.terms.starts_ms) and not self.ended

    @property
    def started_by(self) -> str:
        """The task that has started this one with `task.start`, or ""."""
        return "" if self.terms.start is None else self.terms.start.by

    @property
    def session_key(self) -> str:
        """Identifies the task's session. It is empty if the task has none."""
        return self.terms.session and session_key(self.type, self.terms.session, self.terms.caller)

    @property
    def awaits_session(self) -> bool:
        """True if the task has a session, and has not been given its turn."""
        return bool(self.terms.session) and not self.terms.turn

    @property
    def may_be_hosted(self) -> bool:
        """True if a hosted agent can run the task."""
        is_tied = self.after or self.continues or self.lease or self.cleans_up
        return not (self.input_files or self.want_files or self.attachments or is_tied or self.read_only)

    @property
    def brings_files(self) -> bool:
        """True if a lender will find that the task's order is not text-only (`TaskOrder.brings_files`)."""
        attached = any(one and one.attachments for one in (self, self.chat, *self.remarks))
        files = self.files or self.input_files or self.checkpoint or attached or self.personal
        return bool(files or self.want_files or self.repo or self.history or self.project or self.step.changes)

    @property
    def own_files(self) -> bytes | None:
        """The files that were submitted with this task. A hosted agent never receives inherited ones."""
        return None if self.parent or self.terms.start else self.files

    @property
    def rank(self) -> tuple[int, int]:
        """The task's sort key in the queue."""
        return -self.priority, self.number

    @property
    def askable(self) -> tuple[str, ...]:
        """The projects to which the task's agent may send questions without the user's approval."""
        return *self.ask, *self.request_changes

    @property
    def calls(self) -> bool:
        """True if the task's agent is given a task socket for calls to the borrower."""
        asks = bool(self.askable) or self.options.project_tools
        shares = self.memory_prefix is not None or self.options.topic_prefix is not None
        return asks or shares or self.subtask_depth > 0

    @property
    def duration_ms(self) -> int | None:
        """The time from the task's submission to its deadline, or None if it has no deadline."""
        return None if self.deadline_ms is None else self.deadline_ms - self.submitted_ms

    @duration_ms.setter
    def duration_ms(self, duration_ms: int | None) -> None:
        self.deadline_ms = None if duration_ms is None else self.submitted_ms + duration_ms

    @property
    def conversation_micro_usd(self) -> int | None:
        return None if self.conversation_limit is None else self.conversation_limit.micro_usd

    @conversation_micro_usd.setter
    def conversation_micro_usd(self, most: int | None) -> None:
        self.conversation_limit = None if most is None else ConversationLimit(most)

    @property
    def sent_roots(self) -> list[bytes]:
        """The root hashes of the directories that a lender must fetch to run this task."""
        start = [self.turn.saved_state, *(self.began_with.roots if self.began_with else ())]
        attached = (*self.attachments, *(root for remark in self.remarks for root in remark.attachments))
        own = self.files, self.input_files, self.step.changes, self.personal, *(self.chat or Chat()).attachments
        return [root for root in (*own, *start, *attached) if root is not None]

    @property
    def roots(self) -> list[bytes]:
        """The root hashes of the directories that this node must keep for this task."""
        roots = [] if self.ended else self.sent_roots
        may_rerun = self.ended and self.state is not TaskState.DONE
        if self.files and (self.want_files or self.conversation or may_rerun):  # a diff needs what was sent
            roots.append(self.files)
        if self.input_files and self.kept_input:
            roots.append(self.input_files)
        roots += filter(None, (self.best_of.start, self.result_files, self.output_files))
        if self.checkpoint is not None:
            roots += self.checkpoint.roots
        if self.saved_progress is not None:
            roots += self.saved_progress.roots
        roots += filter(None, (self.step.unresolved, self.personal))
        if self.turn.may_be_unheard:
            roots += self.attachments
        return roots

    @property
    def choices(self) -> Choices | None:
        """The options that the task requires its coding agent to support, or None if there are none."""
        chosen = self.model, self.effort, self.plan, self.attachments, self.packed_options
        return Choices(*chosen) if any(chosen) else None

    @property
    def options(self) -> AgentOptions:
        return unpack(self.packed_options, memory_prefix=self.memory_prefix, start_in=self.start_in or None)

    @options.setter
    def options(self, options: AgentOptions) -> None:
        self.packed_options = pack(options)
        self.memory_prefix = options.memory_prefix
        self.start_in = options.start_in or ""

    def left_ms(self, wall_ms: int) -> int:
        """Return the time until the task's deadline, in milliseconds.

        If the clock was set back, `wall_ms` may be earlier than the submission time. In that case, the submission
        time is used as the current time. This limits how far a clock change can extend the deadline.
        """
        assert self.deadline_ms is not None, "the task must have a deadline"
        return self.deadline_ms + self._waited_ms(wall_ms) - max(wall_ms, self.submitted_ms)

    def _waited_ms(self, wall_ms: int) -> int:
        waits = max(0, wall_ms - self.asked_ms) if self.asked_ms else 0
        if self.is_suspended:  # it holds no agent, so there is no limit
            return self.waited_ms + waits
        return max(self.waited_ms, min(self.waited_ms + waits, MAX_WAITING_S * 1000))

    def set_waiting(self, waits: bool, wall_ms: int) -> None:
        """Pause the deadline while the agent is waiting for an answer, or resume it."""
        self.waited_ms, self.asked_ms = self._waited_ms(wall_ms), wall_ms if waits else 0

    def admits(self, swarm: bytes | None) -> bool:
        """Return True if `--to` allows this swarm to run the task."""
        return swarm is not None and (not self.swarms or swarm in self.swarms)

    def may_use_key(self, key: str) -> bool:
        """Return True if the task's agent may read and write this shared memory key."""
        return self.memory_prefix is not None and key.startswith(self.memory_prefix)

    def may_publish(self, topic: str) -> bool:
        """Return True if the task's agent may publish messages on `topic`."""
        return (prefix := self.options.topic_prefix) is not None and topic.startswith(prefix)

    def attempt_of(self, run: str) -> Attempt | None:
        """Return the most recent `Attempt` recorded for `run`, or None if there is none."""
        return next((attempt for attempt in reversed(self.attempts) if attempt.run == run), None)

    def arrive(self, lender: str, swarm: str, agent: str, wall_ms: int) -> None:
        """Record that the current run has started at this lender, or has migrated to it."""
        before = self.attempt_of(self.run)
        usage = NO_USAGE if before is None else before.usage
        attempt = Attempt(run=self.run, lender=lender, swarm=swarm, agent=agent, started_ms=wall_ms, usage=usage)
        attempts = [*self.attempts, attempt]
        # Every lender stays in the list, so that it can be asked to delete its copies.
        if len(attempts) > MAX_ATTEMPTS:
            lenders = [one.lender for one in attempts]
            del attempts[next((at for at, one in enumerate(lenders) if one in lenders[at + 1 :]), 0)]
        self.attempts = tuple(attempts)
        self.lender, self.at, self.agent = lender, swarm, agent

    def leave(self, cause: str, wall_ms: int) -> None:
        """Record why the current attempt ended, unless a cause is already set."""
        self.set_waiting(False, wall_ms)
        if self.attempts and not self.attempts[-1].ended_ms:
            self.attempts[-1].ended_ms, self.attempts[-1].cause = wall_ms, cause[:SUMMARY]
            self.attempts[-1].cause_code = code_in(BOOKED if cause == BOOKED else cause)

    def close(self, error: str, wall_ms: int) -> None:
        """Record that the task has ended, and clear the fields that are needed only for another attempt."""
        self.leave(error or self.state.lower(), self.finished_ms or wall_ms)
        self.error = str(error)
        self.error_code = join_code(error)
        self.failed_subtask = error.subtask if isinstance(error, TypedError) else ""
        self.ended_ms = wall_ms
        self.revision += 1
        self.prompt = self.turn.whole_prompt if self.turn.conversation_id else ""
        self.kept_input = True
        self.given = None
        self.chat = None
        self.saved_progress = None
        self.news = b""

    def describe(self) -> None:
        """Compute the task's summary and digest. Unlike the input, both are part of its archived head."""
        self.summary = self.input[: 4 * SUMMARY].decode(errors="replace")[:SUMMARY]
        self.digest = work_digest(self.type, self.raw, self.input, self.input_files, self.continues)

    @property
    def may_have_steps(self) -> bool:
        """Whether any steps, messages or once-only effects may be stored under the task's key."""
        return bool(self.attempts) or self.reuses_key or self.terms.has_messages or self.terms.has_superseded

    @property
    def step_prefix(self) -> str:
        """The start of the keys of the task's steps. It differs with the task's input and its session's state."""
        return f"{self.input_prefix}{self.terms.start_state.hex()}:" if self.terms.session else self.input_prefix

    def step_key(self, name: str) -> str:
        """Return the key of a step's record. A message can arrive before the session's state is known."""
        return (self.input_prefix if name.startswith(MESSAGE) else self.step_prefix) + name

    @property
    def input_prefix(self) -> str:
        """Like `step_prefix`, but the same for every state of the session."""
        return _hash_input(self.digest, self.terms.first_files or self.files, self.after)

    @property
    def _revisions(self) -> int:
        """The number of times that the project owner's node may revise the task's change without involving this node.

        This is 0 for a task that shares its budget with other tasks, because only this node knows how much of the
        shared budget is left.
        """
        if not self.change.is_request or self.parent or self.started_by or self.subtask_depth or self.askable:
            return 0
        return max(0, MAX_REVISIONS - self.sent_back)

    def order(self, wall_ms: int, *, ahead: bool = False) -> TaskOrder:
        """Build the TASK message of the current run, without its permit."""
        left_s = YEAR_S if self.deadline_ms is None else max(1, -(-self.left_ms(wall_ms) // 1000))
        free, project = self.budget.free, self.project
        change, terms, saved_state = self.change, self.terms, self.turn.saved_state
        if project and self.chat and self.chat.checks == "only":
            project = replace(project, check_rounds=0)
        elif project and self.checks == "never":
            project = replace(project, check="")
        is_follow_up = bool(self.requested or self.asked) or change.is_later_request
        return TaskOrder(
            lease=self.on or b"",
            run=self.run,
            task=self.cleans_up or self.id,
            key=self.key,
            input=self.input + self.news,
            # Rounded up, so that the borrower's deadline expires first.
            duration_s=CLEANUP_S if self.cleans_up else left_s,
            files=self.files,
            want_files=self.want_files,
            raw=self.raw,
            input_files=self.input_files,
            repo=self.repo,
            conversation="" if self.batch else change.request_id,
            resumes=bool(self.keeper),
            max_tokens=free.tokens,
            max_micro_usd=free.micro_usd,
            calls=self.calls,
            subtask_depth=self.subtask_depth,
            ahead=ahead,
            history=self.history,
            takes_checkpoints=True,
            checkpoint=None if saved_state else self.checkpoint,
            state=saved_state,
            project=project,
            choices=self.choices,
            remarks=self.remarks,
            after=self.step.outcomes,
            works_on=self.works_on,
            builds_on=() if is_follow_up else change.bases,
            personal=self.personal,
            memory_prefix=self.memory_prefix,
            chat=self.chat,
            read_only=self.read_only,
            revisions=self._revisions,
            follows=change.bases[-MAX_FOLLOWS:] if is_follow_up else (),
            cleanup=bool(self.cleans_up),
            user=terms.user,
            request_key=terms.request.key if terms.request else "",
            session=terms.session,
            schema=bytes.fromhex(terms.schema),
            hints=self.input_hints,
            code_revision=self.code_revision or 1,
        )


def work_digest(type_: str, raw: bool, input_: bytes, input_files: bytes | None = None, continues: str = "") -> bytes:
    return sha256(cbor.encode([type_, raw, input_, input_files, continues]))[:8]


class Holder(Struct, frozen=True, array_like=True):
    """The run that currently holds the exclusive right to perform an effect. The fields come from its request."""

    run: str
    number: Natural
    lender: str
    timeout_ms: Natural = 0
    sent_ms: Natural = 0
    released: bool = False


class Answerer(Struct, frozen=True, array_like=True):
    """Who has answered a question."""

    swarm: str  # its name at that time
    user: str = ""  # as that swarm claims
    is_caller: bool = False  # the answer came from the caller of a hosted agent


class Effect(Struct, frozen=True, array_like=True, kw_only=True):
    """The body of an EFFECT record: a once-only action that a task was permitted to perform, or a finished step."""

    task_key: str
    key: str
    run: str
    number: Natural
    done: bool = False
    holder: Holder | None = None  # None for a step, or if no request is on record (see `upgrade.implied_holder`)
    step: StoredStep | None = None  # the result, if this is a step (see `steps/durable_steps.py`)
    question: str = ""  # the start of the question that the step answers
    answerer: Answerer | None = None  # who gave that answer, if that is known
    work: bytes = b""  # of a once-only action, which can outlive its task: see `same_input.identify_work`

    @property
    def is_erased(self) -> bool:
        """True if this record deletes a step."""
        return self.step is None and self.key.startswith(STEP_PREFIX)

    @property
    def size(self) -> int:
        """The approximate size of the record, in bytes."""
        return 200 + (len(self.step.result.value) if self.step else 0)


@lru_cache(maxsize=1024)  # each step needs it several times
def _hash_input(digest: bytes, files: bytes | None, after: tuple[str, ...]) -> str:
    return f"{STEP_PREFIX}{sha256(cbor.encode([digest, files, list(after)]))[:8].hex()}:"
