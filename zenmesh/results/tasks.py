"""A task's state, attempts, questions and subtasks."""

from typing import Any, Literal, NotRequired, TypedDict

from zenmesh.results.common import Id, Priority, ReviewState, TaskState

EntryKind = Literal["task", "attempt", "step", "once", "question", "message"]
MessageState = Literal["unreceived", "received", "invalid", "lost"]
CleanupState = Literal["pending", "done", "failed", "abandoned"]
WaitKind = Literal[
    "agent", "result", "step", "retry", "answer", "caller", "message", "sleep", "session", "task", "owner"
]
EntryState = Literal[
    "queued",
    "running",
    "waiting",
    "suspended",
    "done",
    "failed",
    "cancelled",
    "moved",
    "lost",
    "unfinished",
    "timed_out",
    "unreceived",
    "received",
    "invalid",
]


class Tokens(TypedDict):
    """The model tokens that a task used."""

    input_tokens: int
    """The number of tokens sent to the model, including cached tokens."""
    output_tokens: int
    """The number of tokens that the model generated."""


class ModelCost(TypedDict):
    """The lender's estimate of a task's model cost, based on list prices."""

    usd: float | None
    """The cost in US dollars; null if no price is known."""
    cache_read_tokens: int
    """The number of input tokens that were read from the prompt cache."""
    cache_write_tokens: int
    """The number of input tokens that were written to the prompt cache."""
    unpriced_tokens: int
    """Input and output tokens of models with no known price. They are not included in `usd`."""


class Attempt(TypedDict):
    """One agent's attempt at a task. Moving the task to another node starts a new attempt."""

    swarm: str
    """The lender that ran the attempt."""
    agent: str
    """The agent's name on the lender's node."""
    started_ms: int
    """When the attempt started."""
    ended_ms: int | None
    """When the attempt ended; null while it is running."""
    cause: str | None
    """Why the attempt ended; null if no reason was recorded."""
    cause_code: str | None
    """The code of `cause`; null if it has none."""
    release: NotRequired[str]
    """The ID of the release that ran the attempt. Only present if the agent is a Python function."""


class ProjectCheck(TypedDict):
    """The result of the project's check command, as reported by the lender."""

    command: str
    """The check's shell command."""
    status: Literal["passed", "failed", "not_run"]
    """The outcome of the check."""
    exit_status: int | None
    """The command's exit status; null if there is none."""
    output: str
    """The last part of the command's output."""
    rounds: int
    """How many times the check failed earlier and was sent back to the agent to fix."""
    tree: str | None
    """A hash of the files that were checked."""
    warnings: list[str]
    """Reasons why a check that passed might fail on a fresh checkout."""


class Candidate(TypedDict):
    """One of the task results that are being compared, for example in a best-of task."""

    task: str
    """The ID of the task that produced the result."""
    type: str
    """The agent type."""
    swarm: str | None
    """The lender that ran the task; null if there is none yet."""
    verdict: Literal["working", "checking", "passed", "own_tests", "failed", "not_run", "unchanged", "no_result"]
    """The outcome so far. `own_tests` means that the check passes only with the task's own changes to the tests."""
    why: str | None
    """An explanation of the verdict; null if there is none."""
    lender_says_passed: bool | None
    """Whether the lender reported that the check passed; null if it reported no check."""
    checks: list[str]
    """The IDs of the tasks that check this result, with and without its changes to the tests."""
    files: int
    """The number of changed files."""
    added: int
    """The number of lines added."""
    removed: int
    """The number of lines removed."""
    test_files: int
    """How many of the changed files are tests or test configuration."""
    deleted_tests: int
    """How many of `test_files` were deleted."""
    tests: list[str]
    """The paths of the first 20 changed test files."""
    cost: ModelCost | None
    """The estimated model cost; null if the task used no tokens."""
    unreadable_files: int
    """How many of the changed files cannot be reviewed from their diff."""
    unreadable: list[str]
    """The first 5 of those files, each with the reason."""


class Comparison(TypedDict):
    """A comparison of the attempts of a best-of task, or of the tasks passed to `task/check`."""

    winner: str | None
    """The ID of the task with the smallest change that passes; null if there is none."""
    no_sandbox: str | None
    """Why the lenders' check results were trusted instead of being verified locally; otherwise null."""
    candidates: list[Candidate]
    """The results being compared."""


class Todo(TypedDict):
    """One item of an agent's to-do list."""

    text: str
    """What the agent plans to do."""
    status: Literal["pending", "in_progress", "completed"]
    """The agent's progress on this item."""


class QuestionOption(TypedDict):
    """One of the answers that an agent suggests for its question."""

    label: str
    """The short text of the answer."""
    description: str
    """The agent's explanation of this answer."""


class QuestionField(TypedDict):
    """One part of an agent's question. Free text is always accepted as an answer."""

    name: str
    """The key to use in the `answers` of `task/answer`."""
    text: str
    """The question to show to the user."""
    options: list[QuestionOption]
    """The suggested answers."""
    multiple: bool
    """Whether several options may be selected."""


class TaskEvent(TypedDict):
    """One event in a task's output.

    `kind` determines which optional fields are present. Clients should ignore events of unknown kinds.
    """

    seq: int
    """The event's sequence number. Numbers increase, but may have gaps."""
    kind: str
    """The event type, such as `tool_start`, `diff` or `question`."""
    text: str
    """A line of output, the title of a tool call, the hunks of a diff, or the details of a wait."""
    call: NotRequired[str]
    """In `tool_start`, `tool_output`, `tool_end` and `diff`: the tool call's ID."""
    action: NotRequired[str]
    """In `tool_start`: what the tool does, such as `read`, `edit`, `execute` or `search`."""
    command: NotRequired[str]
    """In `tool_start`: the shell command, or an empty string."""
    path: NotRequired[str]
    """In `tool_start` and `diff`: the file's path, or an empty string."""
    output: NotRequired[str]
    """In `tool_output` and `tool_end`: the last part of the output so far."""
    lines: NotRequired[int]
    """In `tool_output` and `tool_end`: the number of lines in the full output."""
    failed: NotRequired[bool]
    """In `tool_end`: whether the call failed. If so, `output` contains the reason."""
    exit_status: NotRequired[int | None]
    """In `tool_end`: the command's exit status; null if the agent does not report one."""
    added: NotRequired[int]
    """In `diff`: the number of lines added."""
    removed: NotRequired[int]
    """In `diff`: the number of lines removed."""
    items: NotRequired[list[Todo]]
    """In `todos`: the complete to-do list."""
    what: NotRequired[str]
    """In `wait`: what the task is waiting for: `setup`, `model`, `rate_limit` or `check`."""
    over: NotRequired[bool]
    """In `wait`: whether the wait has ended."""
    input_tokens: NotRequired[int]
    """In `cost`: the task's input tokens so far."""
    output_tokens: NotRequired[int]
    """In `cost`: the task's output tokens so far."""
    usd: NotRequired[float | None]
    """In `cost`: the estimated cost so far, in US dollars; null if no price is known."""
    thought: NotRequired[bool]
    """In `partial`: whether the line is part of the agent's reasoning."""
    id: NotRequired[str]
    """In `said`, `question`, `plan` and `answered`: the ID of the message, question or plan."""
    fields: NotRequired[list[QuestionField]]
    """In `question`: the parts of the question."""
    approved: NotRequired[bool | None]
    """In `answered`: whether the plan was approved; null for a question, or if nobody decided."""
    state: NotRequired[str]
    """In `review`: the review's state, with the owner's comment in `text`. In `asked`: `asked`, `answered` or
    `failed`."""
    branch: NotRequired[str]
    """In `review`: the branch in the owner's repository, or an empty string."""
    project: NotRequired[str]
    """In `asked`: the name of the project that was asked."""
    commit: NotRequired[str]
    """In `asked`: the commit that the answer refers to, or an empty string."""
    schema: NotRequired[dict[str, Any]]
    """In a task's `question`, if it comes from `task.ask`: the JSON Schema of the answer."""
    optional: NotRequired[list[str]]
    """With `schema`: the names of the fields that may be left empty."""
    expires_ms: NotRequired[int | None]
    """With `schema`: when the question times out; null if it has no timeout."""
    to: NotRequired[Literal["caller"] | None]
    """With `schema`: `caller` if the agent has addressed the question to its caller; otherwise null."""


class OpenQuestion(TypedDict):
    """A question that a worker has asked with `task.ask`, and that is waiting for an answer."""

    id: str
    """The question ID."""
    task: str
    """The ID of the task that asked it."""
    type: str
    """That task's agent type."""
    swarm: str
    """The swarm whose agent last ran that task."""
    summary: str
    """The beginning of that task's input."""
    text: str
    """The question to show to the user."""
    fields: list[QuestionField]
    """The parts of the answer, for a front end that shows a form."""
    optional: list[str]
    """The names of the fields that may be left empty."""
    schema: dict[str, Any]
    """The JSON Schema of the answer."""
    asked_ms: int
    """When the question was first asked."""
    expires_ms: int | None
    """When the question times out; null if it has no timeout."""
    to: Literal["caller"] | None
    """`caller` if the agent has addressed the question to its caller; otherwise null."""
    key: str | None
    """The key that you gave that task, or its top-level task if it is a subtask; null if you gave none."""
    user: str | None
    """The person for whom that task was submitted, as its submitter claims; null if none was given."""
    caller: str | None
    """If that task serves a request to this node's hosted agent, the swarm that sent the request; otherwise null."""
    caller_key: str | None
    """The key of the request at `caller`."""


class QuestionList(TypedDict):
    """One page of open questions."""

    questions: list[OpenQuestion]
    """The questions, oldest first."""
    total: int
    """The number of questions on all pages."""
    next: int | None
    """The cursor to pass as `after` for the next page; null on the last page."""


class ShownQuestion(TypedDict):
    """The question that a client means if it answers without an ID."""

    id: str | None
    """The question that was last shown, or else the last one that has closed. If null, the task's first question."""


class Words(TypedDict):
    """A message that the user sent to the agent of a queued or running task."""

    id: str
    """The message ID, which also appears in the `said` event."""
    text: str
    """The content of the message."""
    said: bool
    """Whether the message has been delivered to the agent."""


class AskedReview(TypedDict):
    """The review of a change to a lender's project, as the borrower sees it."""

    id: Id
    """The review ID."""
    state: ReviewState
    """The review's status. `accepting` means that the branch is being created; `replaced`, that a later turn
    superseded it."""
    comment: str | None
    """The owner's comment; null if there is none."""
    branch: str | None
    """The branch for the accepted change, in the owner's repository; otherwise null."""
    commit: str | None
    """The commit on that branch; null until the change is accepted."""
    note: str | None
    """What went wrong, for example why no turn followed a send-back; otherwise null."""
    expires_ms: int
    """When the review expires if the owner has not decided."""
    files_changed: int
    """The number of changed files."""
    added: int
    """The number of lines added."""
    removed: int
    """The number of lines removed."""
    revising: NotRequired[bool]
    """Whether the owner's agent is revising the change. The task's result and review are updated when it is done."""
    sent_back: NotRequired[list[str]]
    """The comments with which the owner sent this task's change back for revision, oldest first."""
    warnings: list[str]
    """What the change omits, and what was not checked."""
    warning_codes: list[str]
    """The code of each entry in `warnings`, in the same order."""


class TaskLimits(TypedDict):
    """A task's spending limits, whether specified or inherited. Limits that are not set are omitted."""

    max_tokens: NotRequired[int]
    """The maximum number of model tokens for the task."""
    max_usd: NotRequired[float]
    """The maximum model cost for the task, in US dollars."""
    conversation_usd: NotRequired[float]
    """The maximum model cost for all turns of the conversation, in US dollars."""


class AgentHistory(TypedDict):
    """A coding agent's conversation history, as stored on your node."""

    coding_agent: str
    """The preset that can read this history."""
    root: str
    """The root hash of the agent's home directory."""


class TaskInfo(TypedDict):
    """A task that this node submitted."""

    id: str
    """The task ID."""
    type: str
    """The agent type that runs the task."""
    state: TaskState
    """The task's status. `DONE`, `FAILED` and `CANCELLED` mean that it has ended."""
    swarm: str | None
    """The swarm that is running the task, or ran it last; null if there is none yet."""
    agent: str | None
    """The agent's name on that swarm's node; null if there is none."""
    progress: float
    """The progress that the agent reported, from 0 to 1."""
    note: str
    """The agent's latest progress message."""
    result: Any
    """The agent's answer; null until there is one."""
    want_files: bool
    """Whether the agent's files are returned with the result."""
    files: str | None
    """The root hash of the returned files; null if there are none."""
    error: str | None
    """Why the task failed; otherwise null."""
    reason: str | None
    """Why the task is waiting, or why it was restarted; otherwise null."""
    priority: Priority
    """The task's priority relative to this node's other tasks."""
    key: str
    """The idempotency key. Submitting the same key again returns this task."""
    attempt: int
    """How many times the task has been started."""
    submitted_ms: int
    """When the task was submitted."""
    ended_ms: int | None
    """When the task ended; null until then."""
    revision: int
    """A number that changes whenever the task does. Pass it as `seen` to `task/wait`."""
    summary: str
    """The beginning of the task's input."""
    usage: Tokens | None
    """The model tokens used; null if there were none."""
    cost: ModelCost | None
    """The estimated model cost; null if no tokens were used."""
    attempts: list[Attempt]
    """The last 20 attempts."""
    exit_status: int | None
    """The exit status, if the agent is a plain program; otherwise null."""
    conversation: str | None
    """The ID of the task's conversation; null if it is not part of one."""
    continues: str | None
    """The task ID of the previous turn; null if there is none."""
    parent: str | None
    """The ID of the task that this one is a subtask, attempt or check of; otherwise null."""
    repo: bool
    """Whether the files that were sent are a git repository."""
    sent_files: str | None
    """The root hash of the files that were sent; null if there were none."""
    output_files: str | None
    """The root hash of output that was too large for `result`; otherwise null."""
    output_exact: bool
    """Whether `result` reproduces the output exactly. If false, use `task/output` to get the exact bytes."""
    output: str | None
    """The last part of a failed task's output; otherwise null."""
    expected_ms: int | None
    """For a queued task, the time by which the next agent should be free; null if unknown."""
    not_before_ms: int | None
    """The earliest time of the next attempt; null if it is not delayed."""
    error_code: str | None
    """The code of `error`; null if there is none."""
    error_type: str | None
    """The type of the agent's error, such as the name of a Python exception class; null if it reported none."""
    result_hints: NotRequired[str | None]
    """What the result's JSON cannot express, such as a model's unset fields, for the Python client; or null."""
    error_public: bool
    """Whether `error` is meant for an outside caller: an `InvalidInput`, or a `Failed` that the agent raised."""
    reason_code: str | None
    """The code of `reason`; null if it has none."""
    warnings: list[str]
    """Warnings to show to the user."""
    warning_codes: list[str]
    """The code of each entry in `warnings`, in the same order."""
    check: ProjectCheck | None
    """The result of the project's check; null if the task has none."""
    agent_history: AgentHistory | None
    """The coding agent's saved history; null if there is none."""
    checkpoint_due: bool
    """Whether the task has ended but its coding agent is still saving its work."""
    model: str | None
    """The model selected for the conversation; null for the default."""
    effort: str | None
    """The reasoning effort selected for the conversation; null for the default."""
    plan: bool
    """Whether the task is in plan mode and no plan has been approved yet."""
    question: TaskEvent | None
    """The question or plan that is waiting for an answer; otherwise null."""
    words: list[Words]
    """The messages that were sent to the task while it was queued or running."""
    next_turn: str | None
    """The ID of the turn that the node created from a late message or a send-back; otherwise null."""
    name: str | None
    """The name given at submission; null if there is none."""
    after: list[str]
    """The IDs of the tasks that must succeed before this one starts."""
    first_turn: str | None
    """The ID of an earlier turn whose changes are included in this task's changes; otherwise null. In a change
    request other than its conversation's first, this is the request ID."""
    comparison: Comparison | None
    """The candidates of a best-of or `task/check` task, which ends with the winner's result; otherwise null."""
    works_on: bool
    """Whether the agent works on the lender's own project."""
    review: AskedReview | None
    """The review of the task's change to the lender's project; null if there is none."""
    limits: TaskLimits
    """The spending limits that apply to the task."""
    image: str | None
    """The sandbox's container image, with its digest; null if there is none."""
    start_in: str | None
    """The subdirectory in which the chat was started; null if there is none."""
    decided_alone: list[str]
    """Summaries of the agent's questions that nobody answered."""
    read: bool
    """Whether an attached client has received the task's failure or its unanswered questions."""
    dismissed: bool
    """Whether the task was dismissed with `task/dismiss` or `conversation/dismiss`."""
    read_only: bool
    """Whether the task is a question, which changes no files."""
    commit: str | None
    """The commit of the lender's project that the agent saw; null if there is none."""
    requests: list[str]
    """The IDs of the change requests that the agent made to other projects."""
    requested_from: str | None
    """The project, if this task is a change request made by an agent; otherwise null."""
    retried_as: str | None
    """If this task failed or was cancelled, the ID of the newest task that has reused its key; otherwise null."""
    retried_state: TaskState | None
    """The state of the task `retried_as`."""
    cleans_up: str | None
    """If this is a cleanup task, the ID of the cancelled task whose `on_cancel` handlers it runs; otherwise null."""
    cleanup_state: CleanupState | None
    """If the task `retried_as`, or else this task, is a cleanup task, the state of its handlers; otherwise null."""
    wakes_ms: int | None
    """When the task's next named sleep ends; null if it has none."""
    waiting_for: WaitKind | None
    """What the task is waiting for; null if it has ended."""
    waiting_since_ms: int | None
    """When that wait began. For `retry`, the time of the first failure."""
    current_step: str | None
    """The step that is slow or failing, if `waiting_for` is `step` or `retry`; otherwise null."""
    starts_ms: int | None
    """When the task's delay ends; null if the task is not waiting for that."""
    started_by: str | None
    """The ID of the task that has started this one with `task.start`; otherwise null."""
    shared: bool
    """Whether the task belongs to the fleet, instead of to this node."""
    user: str | None
    """The person for whom the task was submitted, as its submitter claims; null if none was given."""
    hosted: bool
    """Whether the task was sent to a hosted agent. Its steps, log and subtasks then stay at `swarm`."""
    caller: str | None
    """If the task serves a request to this node's hosted agent, the swarm that sent the request; otherwise null."""
    caller_key: str | None
    """The key of the task at `caller`. It is null in a subtask."""
    session: str | None
    """The name of the task's session; null if it has none."""
    schema: str | None
    """The hash of the schema that the task requires of its agent; null if it requires none."""


class Answerer(TypedDict):
    """Who has answered a question."""

    swarm: str
    """The swarm whose node received the answer."""
    user: str | None
    """The name that was given with the answer; null if there was none."""
    is_caller: bool
    """Whether the answer came from the caller of a hosted agent. `user` is then only that swarm's claim."""


class TreeEntry(TypedDict):
    """A task, an attempt, a step, a once-only action, a question or a message in a task's tree."""

    kind: EntryKind
    """What the entry describes."""
    depth: int
    """The entry's level, starting at 0. Its parent is the nearest earlier entry with a lower depth."""
    task: Id
    """The ID of the task that the entry describes or belongs to."""
    name: str
    """The agent type, the attempt's number, the step's name or the question's text."""
    state: EntryState
    """Its state. A `lost` attempt ended without a result, and an `unfinished` action may have taken effect."""
    started_ms: int | None
    """When it started, or when a task was submitted; null for a once-only action without a stored result."""
    ended_ms: int | None
    """When it ended; null if it has not ended, or if the time is unknown."""
    swarm: str | None
    """The lender of an attempt, or the latest lender of a task; otherwise null."""
    agent: str | None
    """The agent that ran an attempt; otherwise null."""
    release: str | None
    """The release of the Python worker that ran an attempt; otherwise null."""
    tokens: int
    """The input and output tokens of an attempt, or of a task and all its subtasks."""
    cost: ModelCost | None
    """The cost of `tokens`; null if there are none."""
    result: str | None
    """The first 200 characters of a step's result or a question's answer, as JSON; null if there is none."""
    error: str | None
    """The start of a task's or a step's error, or why an attempt failed or was lost; otherwise null."""
    reused: bool
    """Whether the result comes from an earlier task with the same key."""
    detached: NotRequired[bool]
    """Whether this is a task that the task above it has started with `task.start`."""
    session: NotRequired[str]
    """For a task that has a session, its name."""
    answered_by: NotRequired[Answerer]
    """Who answered a question. Absent if the answer was stored by a node older than 0.10."""
    for_caller: NotRequired[bool]
    """Whether this is an open question that was sent to the caller of a hosted agent."""
    first_try: NotRequired[int]
    """For a step's tries that failed with the same error, the number of the first. It failed at `started_ms`."""
    last_try: NotRequired[int]
    """The number of the last of those tries. It failed at `ended_ms`."""
    next_try_ms: NotRequired[int]
    """When the step is tried again, if it is backing off."""


class TaskTree(TypedDict):
    """A task's attempts, steps, questions and subtasks."""

    id: Id
    """The task ID."""
    entries: list[TreeEntry]
    """The entries in depth-first order, starting with the task itself."""
    truncated: bool
    """Whether some steps or subtasks are omitted because the tree is too large."""
    tokens: int
    """The input and output tokens of the task and all its subtasks, including omitted ones."""
    cost: ModelCost | None
    """The cost of `tokens`; null if there are none."""
    failed_in: Id | None
    """The task or subtask in which the failure began; null unless the task has failed."""
    traceback: str | None
    """The Python traceback in the log of `failed_in`; null if there is none."""


class TaskWithTree(TaskInfo):
    """A task and its tree."""

    tree: NotRequired[TaskTree]
    """The task's tree. Absent if the command runs inside a task."""


class WorkChange(TypedDict):
    """The result of a request that may have changed this node's work."""

    warnings: NotRequired[list[str]]
    """Present if a backup has not received the change."""
    warning_codes: NotRequired[list[str]]
    """The code of each entry in `warnings`, in the same order."""


class TaskList(WorkChange):
    """Tasks that this node submitted."""

    tasks: list[TaskInfo]
    """The matching tasks."""
    next: NotRequired[int | None]
    """The cursor to pass as `before` for older tasks; null on the last page."""
