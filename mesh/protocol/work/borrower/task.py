"""A task as its borrower stores it, and the states that it may pass through."""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence
from typing import Annotated

from msgspec import Meta, Struct
from msgspec.structs import replace

from mesh.protocol.agent_io import After, Chat, Check, Project, changes_of
from mesh.protocol.agent_options import AgentOptions
from mesh.protocol.messages import Bytes16, Bytes32, Natural
from mesh.protocol.spending import MAX_TOKENS, NO_USAGE, Allowance, Limits, Usage, dollars
from mesh.protocol.trace import TraceKind
from mesh.protocol.work.commands import TaskState
from mesh.protocol.work.comparison import Comparison
from mesh.protocol.work.messages import (
    MAX_BUILDS_ON,
    MAX_WAITING_S,
    Checkpoint,
    Choices,
    Remark,
    ReviewState,
    TaskOrder,
    TaskResult,
)
from mesh.protocol.work.packed_options import pack, unpack
from mesh.protocol.work.transitions import Transitions
from wire import cbor
from wire.ids import sha256
from zenmesh.codes import Code, Coded, code_in
from zenmesh.common.old_sentences import frozen, recognise

MAX_ATTEMPTS = 20  # the most that a task lists
SUMMARY = 200  # characters
MAX_PROMPT = 32_000  # bytes of its input that an ended turn keeps
LAST = 1 << 32  # the checkpoint number of a final result: above all others
YEAR_S = 366 * 24 * 3600
REPLACED = Coded(
    Code.QUEEN_REPLACED, "another node took over as queen, and goes on with this task if she has a copy: ask there"
)
ORPHANED = frozen("error", Code.PARENT_ENDED)  # an older queen reads it in a copy of the task
OF_LENDERS = (Code.OUT_OF_TOKENS, Code.OUT_OF_DOLLARS)  # the codes that a result may give its task

ENDED = (TaskState.DONE, TaskState.FAILED, TaskState.CANCELLED)
TASKS = Transitions[TaskState](
    TraceKind.TASK,
    {
        None: (TaskState.QUEUED,),
        TaskState.QUEUED: (TaskState.RUNNING, *ENDED),  # DONE: an abandoned attempt sent a late result
        TaskState.RUNNING: (TaskState.RUNNING, TaskState.QUEUED, *ENDED),  # RUNNING: its agent has moved
    },
)


class Attempt(Struct, array_like=True, kw_only=True):
    """One run at one lender. A run that moves gets another entry."""

    run: str
    lender: str
    swarm: str
    agent: str
    started_ms: Natural
    ended_ms: Natural = 0
    cause: str = ""  # why the attempt ended
    usage: Usage = NO_USAGE  # of the run, at earlier lenders too
    answered: bool = False  # its result has been processed
    failed: bool = False  # the agent reported an error, or died
    checkpoint: Natural = 0  # the number of this attempt's last checkpoint; LAST once its result is here
    unfit: bool = False  # its pool lacks what the project needs
    cause_code: str = ""


class TaskWarning(Struct, frozen=True, array_like=True):
    """A warning of a task, as it is stored."""

    code: str
    text: str


class Line(Struct, frozen=True, array_like=True):
    """One line of live output. `seq` rises over all attempts of a task."""

    seq: Natural
    kind: str
    text: str


class Review(Struct, frozen=True, array_like=True, kw_only=True):
    """The borrower's record of the review of a task's change (`mesh.protocol.work.messages.Proposal`)."""

    id: Bytes16
    lender: str  # the peer that holds the review
    expires_ms: Natural
    files: Natural
    added: Natural
    removed: Natural
    cut: bool
    check: str
    state: ReviewState = ReviewState.WAITING
    comment: str = ""
    branch: str = ""
    commit: str = ""
    note: str = ""  # why no new turn started after the change was sent back
    warnings: tuple[str, ...] = ()  # of the lender's node


class Proposed(Struct, frozen=True, array_like=True):
    """A conversation that has proposed a change to a project of `swarm`."""

    swarm: Bytes16
    conversation: str


class Combination(Struct, frozen=True, array_like=True, kw_only=True):
    """The open ends of the merged changes that a task starts from."""

    changes: Bytes32 | None = None
    conflicts: tuple[str, ...] = ()  # until a result has resolved them all
    warnings: tuple[str, ...] = ()  # the earlier changes that the task's result lacks, and why a merge has an agent


class Reservation(Struct, frozen=True, array_like=True):
    """The amount that a run was allowed to spend, and has not reported. It lasts until the run's final count."""

    run: str
    tokens: Natural = 0
    micro_usd: Natural = 0


class ConversationLimit(Struct, frozen=True, array_like=True):
    """The limit of all turns of a conversation, and what the turns before this one have taken of it."""

    micro_usd: Natural
    spent: Natural = 0
    reserved: Natural = 0


class Task(Struct, array_like=True, kw_only=True):
    """The body of a TASK record. New fields go to the end."""

    id: str
    number: Natural  # in the order of submission
    key: str
    type: str
    input: bytes  # empty once the task has ended
    submitted_ms: Natural
    priority: Natural = 1
    files: Bytes32 | None = None
    want_files: bool = False
    budget_milli: Natural | None = None
    lease: Bytes16 | None = None
    swarm: str | None = None  # earlier versions wrote this in place of `swarms`
    retries: Natural = 0  # the retries that are left
    deadline_ms: Natural | None = None
    state: TaskState = TaskState.QUEUED
    attempt: Natural = 0
    run: str = ""  # the name of the last attempt; unique even if a crash lost the record of an earlier attempt
    lost: Natural = 0  # the summed weights of the latest consecutive attempts without an answer
    lender: str = ""  # the peer that works on it, or did last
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
    swarms: tuple[Bytes16, ...] = ()  # by id, since a newcomer may take a name. Empty: any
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
    warning: str = ""  # earlier versions wrote this in place of `noted`

    # its outcome
    exit_status: int | None = None
    output: bytes | None = None  # the exact output, if it cannot be derived from `value`
    output_files: Bytes32 | None = None
    exact: bool = True  # the exact output can be derived from `value`
    lines: tuple[Line, ...] = ()

    # its conversation
    conversation: str = ""  # the id of the first turn; empty until an agent has left a state
    continues: str = ""
    keeper: str = ""  # the peer that has the conversation

    # its calls
    memory_prefix: str | None = None
    subtask_depth: Natural = 0
    parent: str = ""
    subtasks: Natural = 0  # at all levels below it
    subtask_tokens: Natural = 0

    permille: Natural = 0  # the last progress of a task that has ended
    note: str = ""
    files_known: bool = True  # earlier versions forgot `files` when a task ended
    value_only: bool = False  # its lender was too old to send the exact output
    max_micro_usd: Natural | None = None
    subtask_micro_usd: Natural = 0
    history: bool = False

    # the work of a coding agent, and its project's commands
    checkpoint: Checkpoint | None = None  # the newest
    began_with: Checkpoint | None = None  # the one that the current run was given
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
    heard: tuple[str, ...] = ()  # the ids of the remarks that the model got; known when the task ends
    next_turn: str = ""  # the turn that got the undelivered remarks
    first_turn: str = ""  # an earlier turn with the same `files`; the changes of this one include its changes
    asked_ms: Natural = 0  # when its agent began to wait for an answer
    waited_ms: Natural = 0  # the total of earlier waits

    # the tasks that it runs after
    name: str = ""  # its name for later tasks and for people
    after: tuple[str, ...] = ()
    blocked: bool = False  # it still waits for the outcomes of `after`
    merges: bool = False  # it needs an agent only if their changes are in conflict
    given: After | None = None  # their outcomes, until it ends
    in_plan: str = ""  # the name of its plan

    # best of several attempts
    comparison: Comparison | None = None
    is_attempt: bool = False  # it is one of its parent's best-of attempts
    prefers: str = ""  # the lender that an attempt waits for, for a while

    # reviews of changes to a lender's project
    works_on: bool = False  # its agent works on the lender's project, so the task stays with this lender
    review: Review | None = None
    diff: str = ""
    sent_back: Natural = 0  # the number of consecutive turns, up to this one, that the owner's comments started
    before_acceptance: bool = False  # it does not wait for the reviews of `after`
    awaits: str = ""  # the review or later turn that it waits for, as text for the user
    builds_on: tuple[Proposed, ...] = ()  # among its earlier tasks and theirs, the oldest first
    combination: Combination | None = None

    # its budget
    reserved: tuple[Reservation, ...] = ()
    conversation_limit: ConversationLimit | None = None

    in_batch: str = ""  # the key of the batch that submitted it
    personal: Bytes32 | None = None
    copied: bool = False  # it has ended at another queen of this swarm

    # a turn of a chat
    checks: str = ""  # when its check runs: always, changes or never. Empty: it is no such turn
    start_in: str = ""
    chat: Chat | None = None  # for its lender, until it ends
    charged_to: str = ""  # the task whose usage includes that of this one, such as the turn that it describes
    made_from: Bytes32 | None = None  # the user's files without the agent's changes; only a removal reads it
    restored: bool = False  # it was open in an archive of the home, and may have run since
    despite_block: tuple[Bytes16, ...] = ()  # the swarms that were blocked already when its own command named them

    # what waits for the user
    finished_ms: Natural = 0  # when its run ended at the lender, if this node heard of that much later
    decided_alone: tuple[str, ...] = ()  # the questions of its agent that nobody answered
    read: bool = False  # somebody was shown its failure, or those questions
    dismissed: bool = False  # the user wants no reminder of it

    error_code: str = ""  # earlier versions wrote none: read `code`
    noted: tuple[TaskWarning, ...] = ()  # see `warn`

    packed_options: bytes = b""  # see `options`

    # a question to a project
    read_only: bool = False
    commit: str = ""  # of the lender's project, as its agent had it

    # questions between projects
    ask: tuple[str, ...] = ()  # the projects that its agent may ask
    consents: tuple[tuple[str, bool], ...] = ()  # the user's answers to the questions of this node, by id
    asked: str = ""  # the project, if this task is a question from `project/ask`

    # requests for changes to other projects
    request_changes: tuple[str, ...] = ()  # the projects at which its agent needs no yes of the user
    requests: tuple[str, ...] = ()  # the tasks that its agent has requested
    requested: str = ""  # the project, if this task is a turn of a request from `project/request`
    told: tuple[str, ...] = ()  # the turns of requests whose outcomes its agent gets, or has got before
    news: bytes = b""  # the new outcomes, which follow its input, until it ends

    @property
    def true_end_ms(self) -> int:
        """When it ended for its user. `ended_ms` is when this node knew, and decides how long it is kept."""
        return self.finished_ms or self.ended_ms

    @property
    def code(self) -> str:
        """The code of its error, or "" if it has none."""
        if not self.error:
            return ""
        general = Code.CANCELLED if self.state is TaskState.CANCELLED else Code.FAILED
        return self.error_code or recognise("error", self.error) or general.value

    @property
    def warnings(self) -> list[str]:
        combined = self.combination.warnings if self.combination else ()
        return [*self.own_warnings, *(Coded(Code.MERGE_NOTE, text) for text in combined), *self._budget_warnings()]

    @property
    def own_warnings(self) -> list[Coded]:
        """The warnings that `warn` has stored."""
        old = [Coded(recognise("warning", self.warning) or Code.OTHER, self.warning)] if self.warning else []
        return [*old, *(Coded(one.code, one.text) for one in self.noted)]

    def warn(self, code: Code, text: str) -> None:
        """Store a warning in place of an earlier one with this code. An empty text changes nothing."""
        if text:
            self.withdraw_warning(code)
            self.noted += (TaskWarning(code.value, str(text)),)

    def withdraw_warning(self, code: Code) -> None:
        self.noted = tuple(TaskWarning(one.code, str(one)) for one in self.own_warnings if one.code != code)
        self.warning = ""

    def _budget_warnings(self) -> Iterator[str]:
        for one in self._held:
            if (one.run == self.run or self.comparison) and self.state is TaskState.CANCELLED:
                continue  # its final count is on the way
            attempt = self.attempt_of(one.run)
            where = "an attempt" if attempt is None else f"the attempt at {attempt.swarm}"
            amounts = {f"{one.tokens:,} tokens": one.tokens, dollars(one.micro_usd): one.micro_usd}
            more = " and ".join(text for text, amount in amounts.items() if amount)
            yield Coded(
                Code.LIMIT_RESERVED,
                f"{where} may have spent {more} more than it has reported, so that stays reserved",
            )
        if (limit := self.conversation_limit) and self._conversation_left == 0:
            held = f", with {dollars(limit.reserved)} reserved for an earlier turn" if limit.reserved else ""
            yield Coded(
                Code.CONVERSATION_LIMIT,
                f"the conversation has used its {dollars(limit.micro_usd)}{held}: raise --conversation-usd to go on",
            )

    @property
    def is_open(self) -> bool:
        """True while the task runs or waits, or while its change waits for a review."""
        return not self.ended or (self.review is not None and self.review.state is ReviewState.WAITING)

    @property
    def label(self) -> str:
        return f"'{self.name}'" if self.name else f"task {self.id[:8]}"

    @property
    def conversation_id(self) -> str:
        """The id of its conversation, if any. A task with a repository starts one, unless in a batch or a subtask."""
        return self.conversation or (self.id if self.repo and not self.batch and not self.parent else "")

    @property
    def whole_prompt(self) -> str:
        """The task's input as text, cut at MAX_PROMPT bytes."""
        return self.input[:MAX_PROMPT].decode(errors="replace") or self.prompt or self.summary

    @property
    def ended(self) -> bool:
        return self.state in ENDED

    @property
    def rank(self) -> tuple[int, int]:
        """Its sort key in the queue."""
        return -self.priority, self.number

    @property
    def calls(self) -> bool:
        """True if its agent gets a task socket."""
        asks = bool(self.ask) or self.options.project_tools
        return asks or self.memory_prefix is not None or self.subtask_depth > 0

    @property
    def duration_ms(self) -> int | None:
        """The time from its submission to its deadline."""
        return None if self.deadline_ms is None else self.deadline_ms - self.submitted_ms

    @duration_ms.setter
    def duration_ms(self, duration_ms: int | None) -> None:
        self.deadline_ms = None if duration_ms is None else self.submitted_ms + duration_ms

    @property
    def tokens_left(self) -> int | None:
        return None if self.max_tokens is None else max(0, self.max_tokens - self.usage.total - self.subtask_tokens)

    @property
    def micro_usd_left(self) -> int | None:
        own = None if self.max_micro_usd is None else max(0, self.max_micro_usd - self.micro_usd_spent)
        return min((left for left in (own, self._conversation_left) if left is not None), default=None)

    @property
    def micro_usd_spent(self) -> int:
        return self.usage.micro_usd + self.subtask_micro_usd

    @property
    def micro_usd_reserved(self) -> int:
        return sum(one.micro_usd for one in self.reserved)

    @property
    def conversation_micro_usd(self) -> int | None:
        return None if self.conversation_limit is None else self.conversation_limit.micro_usd

    @conversation_micro_usd.setter
    def conversation_micro_usd(self, most: int | None) -> None:
        self.conversation_limit = None if most is None else ConversationLimit(most)

    @property
    def _conversation_left(self) -> int | None:
        if (limit := self.conversation_limit) is None:
            return None
        return max(0, limit.micro_usd - limit.spent - limit.reserved - self.micro_usd_spent)

    @property
    def used_up(self) -> str:
        """The spending limit that the task has reached, as text. Empty if it has reached none."""
        if self.micro_usd_left == 0:
            return dollars((self.conversation_micro_usd if self._conversation_left == 0 else self.max_micro_usd) or 0)
        return f"{self.max_tokens} tokens" if self.tokens_left == 0 else ""

    @property
    def limit_code(self) -> Code:
        """The code of the limit in `used_up`."""
        if self.micro_usd_left != 0:
            return Code.OUT_OF_TOKENS
        return Code.CONVERSATION_LIMIT if self._conversation_left == 0 else Code.OUT_OF_DOLLARS

    def explained(self, result: TaskResult) -> str:
        """Return the error of a result with its code. The lender does not know which option has set her limit."""
        if not result.error:
            return ""
        code = result.error_code or recognise("error", result.error)
        binds = self.conversation_limit is not None and self._conversation_left == self.micro_usd_left
        if binds and code == Code.OUT_OF_DOLLARS:
            return Coded(
                Code.CONVERSATION_LIMIT, "the conversation reached its limit in dollars (--conversation-usd)"
            )
        if code in OF_LENDERS:
            return Coded(code, result.error)
        if result.unfit:
            return Coded(Code.POOL_UNFIT, result.error)
        if result.check is not None and result.check.exit_status:
            return Coded(Code.CHECK_FAILED, result.error)
        return Coded(Code.RUN_FAILED, result.error)

    @property
    def _held(self) -> list[Reservation]:
        """The reservations of all runs but the one that works now."""
        return [one for one in self.reserved if (TaskState.RUNNING, one.run) != (self.state, self.run)]

    @property
    def free(self) -> Allowance:
        """The part of its limits that is neither spent nor reserved for an earlier run."""
        if not self.reserved:
            return Allowance(self.tokens_left, self.micro_usd_left)
        held = Usage(sum(one.tokens for one in self._held), micro_usd=sum(one.micro_usd for one in self._held))
        free = Allowance(self.tokens_left, self.micro_usd_left).after(held)
        return Allowance(free.tokens, free.micro_usd)

    @property
    def is_all_reserved(self) -> bool:
        """True if no new run could spend anything before an earlier one has reported."""
        return bool(self.reserved) and not self.used_up and 0 in (self.free.tokens, self.free.micro_usd)

    @property
    def allowance(self) -> Allowance | None:
        """All that the current run may spend, with what it has reported. None if the task has no limit."""
        free, own, attempt = self.free, self._reservation(self.run), self.attempt_of(self.run)
        if free == Allowance() or attempt is None:
            return None
        return Allowance(
            None if free.tokens is None else min(MAX_TOKENS, attempt.usage.total + own.tokens),
            None if free.micro_usd is None else min(MAX_TOKENS, attempt.usage.micro_usd + own.micro_usd),
        )

    def reserve(self, *, in_parts: bool = True, shared: Sequence[Limits] = ()) -> None:
        """Reserve half of what is free for the current run, so that another lender can go on if its own is lost.

        `shared` has what other runs leave of the limits that the task shares with them. A run still gets enough to
        start one request: a parent that only waits would otherwise starve its subtasks.
        """

        def part(free: int | None, others_leave: list[int | None]) -> int:
            if not (free and in_parts):
                return free or 0
            least = min(left for left in (free, *others_leave) if left is not None)
            return max(1, least - least // 2)

        own = self._reservation(self.run)
        tokens = part(self.free.tokens, [left.tokens for left in shared])
        cost = part(self.free.micro_usd, [left.micro_usd for left in shared])
        self._keep(Reservation(self.run, max(own.tokens, tokens), max(own.micro_usd, cost)))

    def count(self, attempt: Attempt, more: Usage) -> None:
        """Add newly reported usage, and take it from the run's reservation."""
        attempt.usage, self.usage, own = attempt.usage + more, self.usage + more, self._reservation(attempt.run)
        self._keep(Reservation(own.run, max(0, own.tokens - more.total), max(0, own.micro_usd - more.micro_usd)))

    def release(self, run: str) -> bool:
        """End the reservation of a run that has reported all. Return False if it had none."""
        before = self.reserved
        self._keep(Reservation(run))
        return self.reserved != before

    def reserve_for(self, attempt: Task) -> bool:
        """Hold the reservations that an ended best-of attempt still has. Return False if nothing changes."""
        before = self.reserved
        self.reserved = (*(one for one in before if task_of(one.run) != attempt.id), *attempt.reserved)
        return self.reserved != before

    def _reservation(self, run: str) -> Reservation:
        return next((one for one in self.reserved if one.run == run), Reservation(run))

    def _keep(self, new: Reservation) -> None:
        others = tuple(one for one in self.reserved if one.run != new.run)
        self.reserved = (*others, new) if new.tokens or new.micro_usd else others

    def count_turns(self, earlier: Sequence[Task]) -> None:
        """Take the earlier turns from the conversation's limit. Turns that were removed since still count."""
        if (limit := self.conversation_limit) is not None:
            reserved = sum(turn.micro_usd_reserved for turn in earlier)
            self.conversation_limit = ConversationLimit(
                limit.micro_usd, max(limit.spent, _spent_by(earlier)), reserved
            )

    def count_replaced(self, last: Task) -> None:
        """Count another conversation, up to its turn `last`, as spent. Its reservations are never reported here."""
        if (limit := self.conversation_limit) is not None:
            earlier = 0 if last.conversation_limit is None else last.conversation_limit.reserved
            self.conversation_limit = replace(limit, spent=_spent_by([last]) + earlier + last.micro_usd_reserved)

    def count_removed(self, turns: Sequence[Task], removed: Container[str]) -> None:
        """Count all other turns as spent before this one. What removed turns have reserved is never reported."""
        if (limit := self.conversation_limit) is not None:
            unreported = sum(turn.micro_usd_reserved for turn in turns if turn.id in removed)
            self.conversation_limit = replace(limit, spent=_spent_by(turns) + unreported - self.micro_usd_spent)

    @property
    def sent_roots(self) -> list[bytes]:
        """The directories that a lender fetches."""
        start = [] if self.began_with is None else self.began_with.roots
        attached = (*self.attachments, *(root for remark in self.remarks for root in remark.attachments))
        own = self.files, self.input_files, changes_of(self.given), self.personal, *(self.chat or Chat()).attachments
        return [root for root in (*own, *start, *attached) if root is not None]

    @property
    def roots(self) -> list[bytes]:
        """The directories that this node must keep. A diff and a next turn need what was sent."""
        sent = self.files if self.want_files or self.conversation else None
        saved = [] if self.checkpoint is None else self.checkpoint.roots
        start = None if self.comparison is None else self.comparison.start
        if self.combination is not None and self.combination.conflicts:
            saved = [*saved, *filter(None, [self.combination.changes])]
        made = list(filter(None, (sent, start, self.result_files, self.output_files, *saved, self.personal)))
        if self.may_be_unheard:
            made += self.attachments
        return made if self.ended else self.sent_roots + made

    @property
    def may_be_unheard(self) -> bool:
        """True for a turn of a chat that has ended before any model answered it."""
        return bool(self.checks) and self.state in (TaskState.FAILED, TaskState.CANCELLED) and not self.usage.total

    @property
    def has_history(self) -> bool:
        """True if this node holds its agent's history, so that any lender of that agent can go on."""
        return self.checkpoint is not None and self.checkpoint.state is not None

    @property
    def choices(self) -> Choices | None:
        """Return what the task asks of its coding agent, if anything."""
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

    def remark(self, id_: str) -> Remark | None:
        return next((remark for remark in self.remarks if remark.id == id_), None)

    def takes(self, lender: str, run: str, number: int) -> bool:
        """Return True if the task accepts this checkpoint: a newer one from its last attempt, unless it is DONE."""
        last = self.attempts[-1] if self.attempts else None
        is_last = last is not None and (last.run, last.lender) == (run, lender) and number > last.checkpoint
        return is_last and self.state is not TaskState.DONE

    def keep_checkpoint(self, new: Checkpoint, number: int, *, lender_has_history: bool = False) -> None:
        """Store a checkpoint whose directories have arrived. Fill its missing parts from the previous checkpoint."""
        old = self.checkpoint if self.checkpoint and self.checkpoint.coding_agent == new.coding_agent else new
        state = new.state or (None if lender_has_history else old.state)
        self.checkpoint = replace(new, changes=new.changes or old.changes, state=state)
        self.attempts[-1].checkpoint = number
        if self.want_files:
            self.result_files = self.checkpoint.changes or changes_of(self.given)
        if state is not None and not self.batch:
            self.conversation = self.conversation or self.id

    def keep_work(self, result: TaskResult) -> None:
        """Store the checkpoint and the conversation's lender from a result, for the next attempt or turn."""
        attempt = self.attempt_of(result.run)
        assert attempt is not None, "its lender was given the run"
        self.attempts[-1].checkpoint = LAST
        if result.checkpoint is not None:
            self.keep_checkpoint(result.checkpoint, LAST, lender_has_history=result.conversation_s > 0)
        elif result.value is not None and not result.error:  # an old lender sends no checkpoint, so ours is stale
            self.checkpoint = None
        if result.conversation_s and (result.checkpoint is not None or self.ended):
            self.conversation, self.keeper = self.conversation or self.id, attempt.lender

    def start_from(self, turn: Task) -> None:
        """Start from an earlier turn's checkpoint. Omit its changes if this task's `files` already contain them."""
        if (last := turn.checkpoint) is not None:
            same = self.files == turn.files and (self.files is None or bool(self.first_turn))
            start = replace(last, changes=last.changes if same else None, number=0)
            self.checkpoint = start if start.roots else None
            self.result_files = start.changes if self.first_turn and self.want_files else None

    def left_ms(self, wall_ms: int) -> int:
        """Return the time until the task's deadline. A clock that was set back does not extend it."""
        assert self.deadline_ms is not None, "it has a deadline"
        return self.deadline_ms + self._waited_ms(wall_ms) - max(wall_ms, self.submitted_ms)

    def _waited_ms(self, wall_ms: int) -> int:
        waits = max(0, wall_ms - self.asked_ms) if self.asked_ms else 0
        return min(self.waited_ms + waits, MAX_WAITING_S * 1000)

    def set_waiting(self, waits: bool, wall_ms: int) -> None:
        """Stop the clock of its deadline while its agent waits for an answer, or start it again."""
        self.waited_ms, self.asked_ms = self._waited_ms(wall_ms), wall_ms if waits else 0

    def admits(self, swarm: bytes | None) -> bool:
        """Return True if `--to` lets this swarm have the task."""
        return swarm is not None and (not self.swarms or swarm in self.swarms)

    def may_use_key(self, key: str) -> bool:
        """Return True if its agent may read and write this key of the shared memory."""
        return self.memory_prefix is not None and key.startswith(self.memory_prefix)

    def attempt_of(self, run: str) -> Attempt | None:
        """Return the latest attempt entry of a run."""
        return next((attempt for attempt in reversed(self.attempts) if attempt.run == run), None)

    def lacks_runs_of(self, other: Task) -> bool:
        """Return True if another node's record of this task has a further run, or has counted more for one."""
        spent = {attempt.run: attempt.usage.total for attempt in self.attempts}
        return any(attempt.usage.total > spent.get(attempt.run, -1) for attempt in other.attempts)

    def arrive(self, lender: str, swarm: str, agent: str, wall_ms: int) -> None:
        """Note that the current run is at this lender from now on."""
        before = self.attempt_of(self.run)
        usage = NO_USAGE if before is None else before.usage
        attempt = Attempt(run=self.run, lender=lender, swarm=swarm, agent=agent, started_ms=wall_ms, usage=usage)
        attempts = [*self.attempts, attempt]
        if len(attempts) > MAX_ATTEMPTS:  # each lender stays in the list, so that a deletion can ask her
            lenders = [one.lender for one in attempts]
            del attempts[next((at for at, one in enumerate(lenders) if one in lenders[at + 1 :]), 0)]
        self.attempts = tuple(attempts)
        self.lender, self.at, self.agent = lender, swarm, agent

    def leave(self, cause: str, wall_ms: int) -> None:
        """Record why the current attempt ended, unless a cause is already set."""
        self.set_waiting(False, wall_ms)
        if self.attempts and not self.attempts[-1].ended_ms:
            self.attempts[-1].ended_ms, self.attempts[-1].cause = wall_ms, cause[:SUMMARY]
            self.attempts[-1].cause_code = code_in(cause)

    def describe(self) -> None:
        """Compute the fields that must remain after the input is dropped."""
        self.summary = self.input[: 4 * SUMMARY].decode(errors="replace")[:SUMMARY]
        self.digest = sha256(cbor.encode([self.type, self.raw, self.input, self.input_files, self.continues]))[:8]

    def order(self, wall_ms: int, *, ahead: bool = False) -> TaskOrder:
        """Build the TASK message of the current run, without its permit."""
        left_s = YEAR_S if self.deadline_ms is None else max(1, -(-self.left_ms(wall_ms) // 1000))
        free, project = self.free, self.project
        if project and self.chat and self.chat.checks == "only":
            project = replace(project, check_rounds=0)
        elif project and self.checks == "never":
            project = replace(project, check="")
        return TaskOrder(
            lease=self.on or b"",
            run=self.run,
            task=self.id,
            key=self.key,
            input=self.input + self.news,
            duration_s=left_s,  # rounded up, so that the borrower's deadline expires first
            files=self.files,
            want_files=self.want_files,
            raw=self.raw,
            input_files=self.input_files,
            repo=self.repo,
            conversation="" if self.batch else self.conversation or self.id,
            resumes=bool(self.keeper),
            max_tokens=free.tokens,
            max_micro_usd=free.micro_usd,
            calls=self.calls,
            ahead=ahead,
            history=self.history,
            takes_checkpoints=True,
            checkpoint=self.checkpoint,
            project=project,
            choices=self.choices,
            remarks=self.remarks,
            after=(self.given or After()) if self.after else None,
            works_on=self.works_on,
            builds_on=tuple(one.conversation for one in self.builds_on if self.works_on and self.admits(one.swarm)),
            personal=self.personal,
            memory_prefix=self.memory_prefix,
            chat=self.chat,
            read_only=self.read_only,
        )


class Effect(Struct, frozen=True, array_like=True, kw_only=True):
    """A once-only effect that was granted; the body of an EFFECT record."""

    task_key: str
    key: str
    run: str
    number: Natural
    done: bool = False


def judged_turn(turns: Sequence[Task]) -> Task:
    """Return the turn whose outcome counts: the last one or, once that is done, the last one with a review."""
    last = turns[-1]
    changes = [turn for turn in turns if turn.review is not None]
    return changes[-1] if changes and last.state is TaskState.DONE and not last.next_turn else last


def proposed_by(turns: Sequence[Task]) -> tuple[Proposed, ...]:
    """Return the conversations with a change to a lender's project among `turns` and the tasks before them."""
    earlier = [one for turn in turns for one in turn.builds_on]
    own = [Proposed(turn.swarms[0], turn.conversation) for turn in turns if turn.review is not None]
    return tuple(dict.fromkeys(earlier + own))[-MAX_BUILDS_ON:]


def no_history(turn: str) -> str:
    """Return the warning for a task that continues `turn`, if that turn left no history."""
    return f"the agent of task {turn[:8]} left no history of the conversation: it will not remember that turn"


def _spent_by(turns: Sequence[Task]) -> int:
    """Return the cost of these turns, and of the removed ones that they know of."""
    known = (turn.conversation_limit.spent + turn.micro_usd_spent for turn in turns if turn.conversation_limit)
    return max((sum(turn.micro_usd_spent for turn in turns), *known))


def task_of(run: str) -> str:
    """The id of the task that a run belongs to."""
    return run.partition(".")[0]
