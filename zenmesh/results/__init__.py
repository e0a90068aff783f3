"""The results of a node's operations, as typed dictionaries.

Commands print these objects with `--json`. New versions may add fields, but never change existing ones. Timestamps
end in `_ms` and are in milliseconds since 1970. The JSON schemas and the API reference are generated from these
types and the docstring below each field.
"""

from typing import Annotated, Any, Literal, NotRequired, TypedDict

from msgspec import Meta

Id = Annotated[str, Meta(pattern="^[0-9a-f]{32}$")]
Hash = Annotated[str, Meta(pattern="^[0-9a-f]{64}$")]
Hex = Annotated[str, Meta(pattern="^([0-9a-f]{2})+$")]
PeerId = Annotated[str, Meta(pattern="^12D3Koo[1-9A-HJ-NP-Za-km-z]+$")]
Cost = float  # resource units per hour
TaskState = Literal["QUEUED", "RUNNING", "DONE", "FAILED", "CANCELLED"]
ReviewState = Literal["waiting", "accepting", "accepted", "rejected", "sent_back", "expired", "replaced", "withdrawn"]
RequestState = Literal[
    "queued", "running", "waiting", "sent_back", "accepted", "rejected", "expired", "cancelled", "failed", "unchanged"
]
EntryKind = Literal["task", "attempt", "step", "once", "question"]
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
]
RequestParty = Literal["agent", "owner", "requester"]
Priority = Literal["low", "normal", "high", "critical"]
Subject = Literal["RESOURCE_ALLOCATION", "PRIORITY_CHANGE", "FEDERATION_POLICY", "CUSTOM"]
Choice = Literal["APPROVE", "REJECT", "ABSTAIN"]
AgentState = Literal["starting", "free", "leased", "busy", "booked"]
ReportAnswer = Literal["ok", "asking", "refused", "unreachable", "unsupported"]
RunState = Literal["running", "done", "failed", "lost", "stopped", "moved", "suspended"]
CopyState = Literal["linked", "copying", "unreachable", "too_old", "expired"]
JoinState = Literal["asking", "pending", "rejected"]
LogState = Literal["LIVE", "CLOSED", "FORKED"]
MemberState = Literal["LEARNER", "ACTIVE", "LEFT", "SUSPENDED", "QUARANTINED", "EXPELLED", "TAKING_OVER", "EXPIRED"]
PresentState = Literal["LEARNER", "ACTIVE", "SUSPENDED", "QUARANTINED", "TAKING_OVER", "EXPIRED"]

# tasks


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
    cause_code: NotRequired[str | None]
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
    tree: NotRequired[str | None]
    """A hash of the files that were checked. Older lenders do not report it."""
    warnings: NotRequired[list[str]]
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
    unreadable_files: NotRequired[int]
    """How many of the changed files cannot be reviewed from their diff."""
    unreadable: NotRequired[list[str]]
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


class QuestionList(TypedDict):
    """One page of open questions."""

    questions: list[OpenQuestion]
    """The questions, oldest first."""
    total: int
    """The number of questions on all pages."""
    next: int | None
    """The cursor to pass as `after` for the next page; null on the last page."""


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
    warnings: NotRequired[list[str]]
    """What the change omits, and what was not checked."""
    warning_codes: NotRequired[list[str]]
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
    want_files: NotRequired[bool]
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
    # Older nodes omit the fields below.
    summary: NotRequired[str]
    """The beginning of the task's input."""
    usage: NotRequired[Tokens | None]
    """The model tokens used; null if there were none."""
    cost: NotRequired[ModelCost | None]
    """The estimated model cost; null if no tokens were used."""
    attempts: NotRequired[list[Attempt]]
    """The last 20 attempts."""
    exit_status: NotRequired[int | None]
    """The exit status, if the agent is a plain program; otherwise null."""
    conversation: NotRequired[str | None]
    """The ID of the task's conversation; null if it is not part of one."""
    continues: NotRequired[str | None]
    """The task ID of the previous turn; null if there is none."""
    parent: NotRequired[str | None]
    """The ID of the task that this one is a subtask, attempt or check of; otherwise null."""
    repo: NotRequired[bool]
    """Whether the files that were sent are a git repository."""
    sent_files: NotRequired[str | None]
    """The root hash of the files that were sent; null if there were none."""
    output_files: NotRequired[str | None]
    """The root hash of output that was too large for `result`; otherwise null."""
    output_exact: NotRequired[bool]
    """Whether `result` reproduces the output exactly. If false, use `task/output` to get the exact bytes."""
    output: NotRequired[str | None]
    """The last part of a failed task's output; otherwise null."""
    expected_ms: NotRequired[int | None]
    """For a queued task, the time by which the next agent should be free; null if unknown."""
    not_before_ms: NotRequired[int | None]
    """The earliest time of the next attempt; null if it is not delayed."""
    error_code: NotRequired[str | None]
    """The code of `error`; null if there is none."""
    error_type: NotRequired[str | None]
    """The type of the agent's error, such as the name of a Python exception class; null if it reported none."""
    reason_code: NotRequired[str | None]
    """The code of `reason`; null if it has none."""
    warnings: NotRequired[list[str]]
    """Warnings to show to the user."""
    warning_codes: NotRequired[list[str]]
    """The code of each entry in `warnings`, in the same order."""
    check: NotRequired[ProjectCheck | None]
    """The result of the project's check; null if the task has none."""
    agent_history: NotRequired[AgentHistory | None]
    """The coding agent's saved history; null if there is none."""
    checkpoint_due: NotRequired[bool]
    """Whether the task has ended but its coding agent is still saving its work."""
    model: NotRequired[str | None]
    """The model selected for the conversation; null for the default."""
    effort: NotRequired[str | None]
    """The reasoning effort selected for the conversation; null for the default."""
    plan: NotRequired[bool]
    """Whether the task is in plan mode and no plan has been approved yet."""
    question: NotRequired[TaskEvent | None]
    """The question or plan that is waiting for an answer; otherwise null."""
    words: NotRequired[list[Words]]
    """The messages that were sent to the task while it was queued or running."""
    next_turn: NotRequired[str | None]
    """The ID of the turn that the node created from a late message or a send-back; otherwise null."""
    name: NotRequired[str | None]
    """The name given at submission; null if there is none."""
    after: NotRequired[list[str]]
    """The IDs of the tasks that must succeed before this one starts."""
    first_turn: NotRequired[str | None]
    """The ID of an earlier turn whose changes are included in this task's changes; otherwise null. In a change
    request other than its conversation's first, this is the request ID."""
    comparison: NotRequired[Comparison | None]
    """The candidates of a best-of or `task/check` task, which ends with the winner's result; otherwise null."""
    works_on: NotRequired[bool]
    """Whether the agent works on the lender's own project."""
    review: NotRequired[AskedReview | None]
    """The review of the task's change to the lender's project; null if there is none."""
    limits: NotRequired[TaskLimits]
    """The spending limits that apply to the task."""
    image: NotRequired[str | None]
    """The sandbox's container image, with its digest; null if there is none."""
    start_in: NotRequired[str | None]
    """The subdirectory in which the chat was started; null if there is none."""
    decided_alone: NotRequired[list[str]]
    """Summaries of the agent's questions that nobody answered."""
    read: NotRequired[bool]
    """Whether an attached client has received the task's failure or its unanswered questions."""
    dismissed: NotRequired[bool]
    """Whether the task was dismissed with `conversation/dismiss`."""
    read_only: NotRequired[bool]
    """Whether the task is a question, which changes no files."""
    commit: NotRequired[str | None]
    """The commit of the lender's project that the agent saw; null if there is none."""
    requests: NotRequired[list[str]]
    """The IDs of the change requests that the agent made to other projects."""
    requested_from: NotRequired[str | None]
    """The project, if this task is a change request made by an agent; otherwise null."""
    retried_as: NotRequired[str | None]
    """If this task failed or was cancelled, the ID of the newest task that has reused its key; otherwise null."""
    retried_state: NotRequired[TaskState | None]
    """The state of the task `retried_as`."""
    shared: NotRequired[bool]
    """Whether the task belongs to the fleet, instead of to this node."""


class TreeEntry(TypedDict):
    """A task, an attempt, a step, a once-only action or a question in a task's tree."""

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
    """The start of a task's error, or why an attempt failed or was lost; otherwise null."""
    reused: bool
    """Whether the result comes from an earlier task with the same key."""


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
    """The task's tree. Absent if the node is older than 0.9, or if the command runs inside a task."""


class TaskReview(TypedDict):
    """The current review status of a task that changes a lender's project."""

    task: TaskInfo
    """The turn whose review is reported. With `follow`, this may be later than the requested one."""
    open: bool
    """Whether the turn is still running, or its change is waiting for the owner's decision."""
    diff: str | None
    """The combined diff of all turns, up to 128 KiB; null if there is none."""
    diff_cut: bool
    """Whether `diff` was truncated."""


class ReviewRequest(TypedDict):
    """A message from the borrower or the project's owner, sent to the agent that wrote the change."""

    by: Literal["borrower", "owner"]
    """Who wrote the message: the borrower, or the project's owner."""
    text: str
    """The content of the message."""


class AcceptedChange(TypedDict):
    """A change that the project's owner has accepted."""

    review: str
    """The review ID."""
    branch: str
    """The branch that was created for the change."""
    commit: str
    """The commit that was created for the change."""


class Review(AskedReview):
    """A review of a change to one of this node's projects, as the project's owner sees it.

    Treat `requests`, `answer` and `diff` as untrusted.
    """

    swarm: str
    """The swarm that requested the change."""
    task: str
    """The ID of the task that made the change."""
    conversation: str
    """The ID of that task's conversation."""
    type: str
    """The agent type."""
    repo: str
    """The path of the project's repository."""
    turn: int
    """The turn's number in its conversation, starting at 1."""
    requests: list[ReviewRequest]
    """The messages that led to the change."""
    answer: str
    """The agent's final answer."""
    diff: str | None
    """The diff, up to 128 KiB; null in lists, and after the borrower has received the decision."""
    diff_cut: bool
    """Whether `diff` was truncated."""
    tests: list[str]
    """The paths of the first 20 changed test files."""
    added_tests: NotRequired[list[str]]
    """The entries of `tests` whose only changes are new tests."""
    project_file: bool
    """Whether the change modifies `.zenmesh.toml`."""
    check: ProjectCheck | None
    """The result of the project's check; null if there is none."""
    usage: Tokens | None
    """The model tokens used by all turns; null if there were none."""
    cost: ModelCost | None
    """The estimated model cost of all turns; null if no tokens were used."""
    base: str | None
    """The root hash of the files before the change; null once the review is closed."""
    files: str | None
    """The root hash of the changes; null once the review is closed."""
    since_ms: int
    """When the review was opened."""
    decided_ms: int | None
    """When the review was decided; null until then."""
    replaced_by: str | None
    """The ID of the later turn's review that replaced this one; otherwise null."""
    earlier_answers: NotRequired[list[str]]
    """The agent's answers before each revision that led to this change, oldest first."""
    told: bool
    """Whether the borrower's node has received the decision."""
    commit_count: NotRequired[int]
    """The number of the agent's commits that the branch preserves."""
    commits: NotRequired[list[str]]
    """The messages of those commits, while the review is open. Added by `zenmesh review show`."""
    builds_on: NotRequired[list[AcceptedChange]]
    """Previously accepted changes that this one builds on, and that the base did not contain."""
    warning_codes: NotRequired[list[str]]
    """The code of each entry in `warnings`, in the same order."""


class Reviews(TypedDict):
    """A list of reviews."""

    reviews: list[Review]
    """The matching reviews, oldest first."""


class ChangeRequest(TypedDict):
    """A request to change a project, across all of its revisions. Treat `text` and `comment` as untrusted."""

    id: str
    """The request ID, which is the same on both nodes. On the requester's node, it is also the task ID."""
    project: str
    """The project's name, such as `alice/api`."""
    requester: str
    """The swarm that requested the change."""
    owner: str
    """The swarm that owns the project."""
    text: str
    """The text of the request."""
    state: RequestState
    """`waiting` means that the change is awaiting review, and `unchanged` that the agent made no change."""
    waits_for: RequestParty | None
    """Whose turn it is; null once the request has ended."""
    reason: str | None
    """Why the request is held up, or why it or its last revision failed; otherwise null."""
    review: str | None
    """The ID of the newest review; null if there has been none."""
    comment: str | None
    """The owner's comment on that review; null if there is none."""
    branch: str | None
    """The branch for the accepted change, in the owner's repository; otherwise null."""
    usage: Tokens | None
    """The model tokens of the request and all of its revisions; null if there were none."""
    cost: ModelCost | None
    """The estimated cost of those tokens; null if there were none."""
    updated_ms: int
    """When this node last learned of a change to the request."""
    conversation: NotRequired[str | None]
    """On the requester's node: the conversation whose agent made the request; otherwise null."""
    in_inbox: NotRequired[bool]
    """On the requester's node: whether the request has an outcome that has not been used or dismissed."""


class ChangeRequests(TypedDict):
    """A list of change requests."""

    requests: list[ChangeRequest]
    """The matching requests, oldest first."""


class TaskList(TypedDict):
    """Tasks that this node submitted."""

    tasks: list[TaskInfo]
    """The matching tasks."""
    next: NotRequired[int | None]
    """The cursor to pass as `before` for older tasks; null on the last page."""


class ConversationInfo(TypedDict):
    """A conversation: a series of tasks that share one history."""

    id: str
    """The conversation ID, which is the task ID of its first turn."""
    title: str
    """The beginning of the first prompt."""
    repository: str | None
    """The name of the directory that was sent; null if there was none."""
    type: str
    """The agent type."""
    swarm: str | None
    """The most recent lender; null if there is none yet."""
    turn_count: int
    """The number of turns so far."""
    last_turn: TaskInfo
    """The latest turn, without its result."""
    last_work: TaskInfo | None
    """The latest turn that has files to apply, without its result; null if there is none."""
    started_ms: int
    """When the first turn was submitted."""
    updated_ms: int
    """When the conversation was last active."""
    usage: Tokens | None
    """The model tokens used by all turns; null if there were none."""
    cost: ModelCost | None
    """The estimated model cost of all turns; null if no tokens were used."""
    directory: NotRequired[str | None]
    """The local directory that the files came from; null if unknown. Added by the client."""
    applied: NotRequired[bool | None]
    """Whether the changes were applied; null if there are none, or they are no longer stored. Added by the client."""
    branch: NotRequired[str | None]
    """The git branch of the last turn, or an empty string for a detached HEAD. Added by the client."""


WaitingKind = Literal["not_applied", "failed", "decided_alone", "plan", "request", "question"]


class Waiting(TypedDict):
    """An item in a conversation that needs the user's attention."""

    conversation: str
    """The conversation ID. For a worker's question, the task ID."""
    title: str
    """The beginning of the conversation's first prompt."""
    repository: str | None
    """The name of the directory that was sent; null if there was none."""
    kind: WaitingKind
    """What needs attention: unapplied changes, a failure, unanswered questions, a plan to approve, the outcome
    of a change request, or a worker's open question."""
    text: str
    """A human-readable description."""
    since_ms: int
    """When the turn ended, or the question was asked."""
    command: str
    """The shell command that handles the item."""


class ConversationList(TypedDict):
    """One page of conversations."""

    conversations: list[ConversationInfo]
    """The conversations, most recently active first."""
    next: int | None
    """The cursor to pass as `before` for older conversations; null on the last page."""


class Turn(TaskInfo):
    """One turn of a conversation. Each turn is a task, and the agent's reply is in `result`."""

    prompt: str
    """The turn's prompt, truncated to 32,000 bytes."""


class ConversationTurns(ConversationInfo):
    """A conversation with its turns."""

    turns: list[Turn]
    """The most recent turns that fit in 16 MiB, oldest first."""
    requested: NotRequired[list[TaskInfo]]
    """All turns of the change requests that the agent made to other projects."""
    features: NotRequired[list[str]]
    """The optional protocol features that the node supports, as in `status`."""


class ExportedConversation(TypedDict):
    """A session of your local coding agent, created from the messages of a zenmesh conversation."""

    conversation: str
    """The ID of the exported conversation."""
    program: str
    """The coding agent's preset."""
    session: str
    """The session ID in that coding agent."""
    file: str
    """The path of the session file that was written."""
    messages: int
    """The number of exported messages."""
    command: str
    """The shell command that resumes the session."""
    warnings: list[str]
    """Warnings to show to the user."""


class TaskOutput(TypedDict):
    """The exact bytes that a task's program printed."""

    id: str
    """The task ID."""
    output: str | None
    """The output, in base64; null if it is not returned inline."""
    output_files: str | None
    """For large output, the root hash of a directory that contains the file `output`; otherwise null."""
    warnings: list[str]
    """Warnings to show to the user."""


class TaskInput(TypedDict):
    """The input that a task was submitted with."""

    id: str
    """The task ID."""
    input: str | None
    """The input, in base64; null if it is not returned inline."""
    input_files: str | None
    """For a large input, the root hash of a directory that contains the file `input`; otherwise null."""
    json: bool
    """Whether the input is JSON text. Otherwise it is raw text or bytes."""


class RetriedTask(TypedDict):
    """What happened to one task that you asked to retry."""

    id: str
    """The ID of the failed task."""
    key: str
    """Its key, which the new task shares."""
    started: bool
    """Whether this request started a new task, or in a dry run, would start one."""
    retried_as: str | None
    """The ID of the task that runs it again, even if an earlier request started that task; otherwise null."""
    reason: str | None
    """Why the task cannot be retried; otherwise null."""


class Retried(TypedDict):
    """The result of retrying tasks."""

    started: int
    """The number of tasks that were started, or in a dry run, would be started."""
    tasks: list[RetriedTask]
    """One entry for each selected task."""


class TaskEvents(TypedDict):
    """The events that a task has produced after a given cursor."""

    id: str
    """The task ID."""
    events: list[TaskEvent]
    """The new events, oldest first."""
    next: int
    """The cursor to pass as `after` in the next request."""
    ended: bool
    """Whether the stream has ended, so that no more events will follow."""
    task: TaskInfo
    """The task's current state."""


class StreamItem(TypedDict):
    """A value in a task's stream, or a marker."""

    kind: Literal["value", "restart", "gap"]
    """`restart` means that the following values replace the earlier ones. `gap` means that values are missing."""
    value: Any
    """The text fragment or JSON value that the agent wrote; null in a marker."""
    cursor: str
    """The position after this item, to pass as `after`."""


class StreamPage(TypedDict):
    """A part of a task's stream."""

    id: str
    """The task ID."""
    items: list[StreamItem]
    """The next items, oldest first."""
    ended: bool
    """Whether the task has ended and no more items follow."""
    state: str
    """The task's state. The stream is complete only if it ends in the state `DONE`."""


class CancelledBatch(TypedDict):
    """The result of cancelling a batch."""

    batch: str
    """The name that identifies the batch."""
    cancelled: int
    """The number of tasks that were cancelled."""


class LenderCopies(TypedDict):
    """A lender that was asked to delete its copies of removed tasks."""

    swarm: str
    """The lender's name."""
    copies: Literal["deleted", "asked", "unreachable", "too_old", "left"]
    """The status of the request. `deleted` means that the lender confirmed it. Otherwise the node keeps asking."""


class StandbyAsked(TypedDict):
    """The lender that was asked to pre-start an agent."""

    swarm: str | None
    """The lender's name; null if no lender with a free agent supports the request."""


class Removed(TypedDict):
    """The result of deleting finished tasks."""

    removed: int
    """The number of tasks that were removed, including subtasks."""
    bytes: int
    """The size of the removed tasks, in bytes."""
    lenders: NotRequired[list[LenderCopies]]
    """The lenders of these tasks, and any lender that has not yet confirmed an earlier deletion."""
    warnings: NotRequired[list[str]]
    """Warnings to show to the user."""


class TaskLog(TypedDict):
    """An agent's log for one task."""

    id: str
    """The task ID."""
    log: str
    """The last part of what the agent logged, separately from its answer."""


# agents, leases and moves

# The class syntax does not allow keywords as field names.
_For = TypedDict("_For", {"for": Annotated[str | None, Meta(description="The borrower; null if there is none.")]})
_From = TypedDict("_From", {"from": Annotated[str, Meta(description="The source swarm.")]})


class _Abilities(TypedDict, total=False):
    coding_agent: str | None
    """The coding agent's preset, or `acp`; null for other kinds of agent, or if not reported."""
    abilities: list[str]
    """The supported features: any of `steer`, `questions`, `plan`, `model`, `effort`, `images` and `documents`."""
    models: list[str]
    """The models that a task may select, default first. If empty, any that the agent supports."""
    efforts: list[str]
    """The reasoning efforts that a task may select. If empty, any that the agent supports."""
    about: str | None
    """The lender's description of what the agents are for; null if there is none."""
    works_on: bool
    """Whether the agents work on the lender's own project. The lender reviews each change."""
    images: list[str]
    """The registries, repositories and digests that are allowed for a project's container image."""
    project: str | None
    """The name of the lender's project that the agents answer for or work on; otherwise null."""
    commit: str | None
    """That project's commit, ending in `-dirty` if there are uncommitted changes; otherwise null."""
    schema: str | None
    """The hash of the schema that `agents/schema` returns; null if the agents have not published one."""


class AgentSchema(TypedDict):
    """What an agent type accepts and returns. Its lender wrote the description and the schemas."""

    type: str
    """The agent type."""
    swarms: list[str]
    """The connected lenders that offer this type with this schema."""
    hash: str | None
    """The hash of the schema, which changes when the schema does; null if the agent has not published one."""
    description: str
    """The docstring of the agent's function. If the agent has no schema, the pool's `about` text."""
    input: dict[str, Any] | None
    """The JSON Schema of the task's input; null if the agent does not declare it."""
    output: dict[str, Any] | None
    """The JSON Schema of the task's result; null if the agent does not declare it."""


class Agent(_For, _Abilities):
    """One of this node's own agents."""

    swarm: str
    """The name of this node's swarm."""
    agent: str
    """The agent's name on this node."""
    type: str
    """The agent type."""
    state: AgentState
    """The agent's status. `leased` means held by a borrower but idle; `booked`, reserved for a booking."""
    task: str | None
    """The ID of the task that the agent is running; otherwise null."""
    cost: Cost
    """The price of one agent, in resource units per hour."""
    problem: NotRequired[str | None]
    """Why the agent is unable to work; otherwise null. The node retries automatically."""
    problem_code: NotRequired[str | None]
    """The code of `problem`; null if it has none."""


class Offer(_Abilities):
    """Agents of one type that another swarm lends."""

    swarm: str
    """The lender's name."""
    type: str
    """The agent type."""
    total: int
    """The number of agents in the pool; 0 while the lender's node is draining."""
    free: int
    """The number of agents that can be borrowed now."""
    failing: NotRequired[int]
    """The number of agents that have crashed or cannot start; 0 if the lender is too old to report it."""
    assigned: NotRequired[int]
    """The number of slots, busy or idle, in processes that are serving another borrower, such as `@fleet`."""
    cost: Cost
    """The price of one agent, in resource units per hour."""
    tags: list[str]
    """The labels that the lender gave the pool."""
    paused: NotRequired[str | None]
    """Why lending is paused, for example because of lending hours or a quota; otherwise null."""
    resumes_ms: NotRequired[int | None]
    """When lending resumes; null if it is not paused, or the time is unknown."""
    hosts: NotRequired[list[str] | None]
    """The hosts that the agents may connect to, where `*` means any; null if not reported."""
    tools: NotRequired[list[str]]
    """The programs that the lender lists as available."""


class PlanSummary(TypedDict):
    """A plan: a set of tasks that depend on each other."""

    name: str
    """The name that identifies the plan."""
    state: TaskState
    """`RUNNING` until every step has ended. `DONE` only if every step succeeded."""
    started_ms: int
    """When the plan's latest run started."""
    counts: dict[str, int]
    """The number of steps in each state."""
    usd: float
    """The estimated model cost so far, in US dollars."""
    max_usd: float | None
    """The cost limit for all steps together, in US dollars; null if there is none."""


class PlanStepInfo(TypedDict):
    """One step of a plan."""

    name: str
    """The step's name within the plan."""
    task: str
    """The ID of the step's task."""
    type: str
    """The agent type."""
    needs: list[str]
    """The names of the steps that must succeed first."""
    merge: bool
    """Whether the step merges parallel steps. It only uses an agent if there is a conflict."""
    origin: str | None
    """An identifier shared by all steps of one repository, or null. The last such step includes the work of all."""
    state: TaskState
    """The state of the step's task."""
    swarm: str | None
    """The lender that is running the step, or ran it last; null if there is none yet."""
    reason: str | None
    """Why the step is waiting, or why it failed; otherwise null."""
    usd: float
    """The step's estimated model cost so far, in US dollars."""
    review: NotRequired[ReviewState | None]
    """The review state of the step's change to a lender's project; null if there is none."""
    reason_code: NotRequired[str | None]
    """The code of `reason`; null if it has none."""
    warnings: NotRequired[list[str]]
    """The task's warnings, for example about an earlier change that it does not include."""
    warning_codes: NotRequired[list[str]]
    """The code of each entry in `warnings`, in the same order."""


class PlanInfo(PlanSummary):
    """A plan with its steps."""

    steps: list[PlanStepInfo]
    """The steps. Each is listed after the steps that it depends on."""
    new: NotRequired[list[str]]
    """From `plan/run`: the names of the steps that get a new task."""
    again: NotRequired[dict[str, str]]
    """From `plan/run`: why each step of the previous run gets a new task, by step name."""
    warnings: NotRequired[list[str]]
    """One warning for each branch that is not checked as a whole."""
    warning_codes: NotRequired[list[str]]
    """The code of each entry in `warnings`, in the same order."""


class PlanList(TypedDict):
    """A list of plans."""

    plans: list[PlanSummary]
    """The plans, newest first."""


class RefusedHost(TypedDict):
    """A host that a task tried to connect to, but that the agent's pool does not allow."""

    host: str
    """The host that was refused."""
    command: str
    """The shell command that allows it."""


class PoolRequest(TypedDict):
    """Hosts and programs that a borrower's project requires, but that the pool does not provide."""

    needs: str
    """A description of what is missing."""
    remedy: str
    """The command that provides it, and what access that grants."""


class PoolImages(TypedDict):
    """The container images that projects may use in a pool."""

    allowed: list[str]
    """The allowed registries, repositories and digests."""
    stored: dict[str, int]
    """The size in MiB of each allowed image that is unpacked on this node."""
    limit_mib: int
    """The storage limit for images, in MiB."""
    problem: str | None
    """Why no images are offered; otherwise null."""


class PoolStatus(TypedDict):
    """One of this node's pools, with the sandbox that is actually in effect."""

    type: str
    """The agent type."""
    isolation: Literal["closed", "open", "none"]
    """The sandbox mode. `closed` hides the lender's files and network, `open` does not, and `none` means no
    sandbox."""
    problem: str | None
    """Why the sandbox is unavailable; otherwise null."""
    remedy: str | None
    """How to fix `problem`; otherwise null."""
    refused_hosts: NotRequired[list[RefusedHost]]
    """Hosts that tasks tried to connect to, but that the pool does not allow."""
    images: NotRequired[PoolImages]
    """The pool's container images."""
    notes: NotRequired[list[str]]
    """What the pool's gateway removed from requests, or could not meter."""
    requests: NotRequired[list[PoolRequest]]
    """What borrowers' projects required, but the pool does not provide."""
    release: NotRequired[str]
    """The ID of the current release. Only present if the pool runs a Python function."""


class Reloaded(TypedDict):
    """The pools that changed when the configuration was reloaded."""

    added: list[str]
    """The agent types of new pools."""
    changed: list[str]
    """The agent types of pools whose settings changed."""
    removed: list[str]
    """The agent types of pools that were removed."""
    needs_restart: NotRequired[bool]
    """Whether zenmesh's installed files have changed. If so, no agent starts until the node is restarted."""
    code_changed: NotRequired[list[str]]
    """The agent types whose code was edited. Each of their workers restarts after its current task."""
    unset_variables: NotRequired[list[str]]
    """The environment variables that the pools named in `deploy` pass to their agents, but the node does not have."""


class Unblocked(TypedDict):
    """The result of `lent/unblock`."""

    lifted: bool
    """Whether this node had inherited a block on that swarm."""


class RecentRun(TypedDict):
    """A recent run on one of this node's agents. The node keeps the last 200 runs since it started."""

    agent: str
    """The agent's name on this node."""
    type: str
    """The agent type."""
    borrower: str
    """The swarm that submitted the task."""
    task: str
    """The task ID."""
    started_ms: int
    """When the run started."""
    ended_ms: int | None
    """When the run ended; null while it is running."""
    outcome: str | None
    """`done`, `failed`, `lost`, `stopped` or `moved`; null while it is running."""


class KnownPool(TypedDict):
    """A pool of agents that a member lends to this swarm, or was lending when that member was last seen."""

    type: str
    """The agent type."""
    total: int
    """The number of agents in the pool."""
    free: int | None
    """The number of agents that this swarm can borrow now; null if there is no current offer."""
    failing: NotRequired[int]
    """The number of agents that have crashed or cannot start; 0 if that is not known."""
    allowed: bool
    """Whether the federation's policy allows this swarm to borrow this type."""
    cost: Cost
    """The price of one agent, in resource units per hour."""
    coding_agent: str | None
    """The coding agent's preset, or `acp`; null for other kinds of agent, or if not reported."""
    works_on: bool
    """Whether the agents work on the lender's own project. The lender reviews each change."""
    about: str | None
    """The lender's description of what the agents are for; null if there is none."""


class KnownAgent(_For):
    """One of a member's agents, as reported by that member."""

    agent: str
    """The agent's name on the member's node."""
    type: str
    """The agent type."""
    state: str
    """The agent's status, such as `starting`, `free`, `leased` or `busy`."""
    ends_ms: int | None
    """The latest time at which its lease ends; null if it is not leased."""


class KnownBooking(_For):
    """A booking of a member's agents, as reported by that member."""

    type: str
    """The agent type."""
    count: int
    """The number of booked agents."""
    starts_ms: int
    """When the booking starts."""
    ends_ms: int
    """When the booking ends."""


class MemberAgents(TypedDict):
    """One member's pools and agents. The member reports this information itself, and it is not verified."""

    swarm: str
    """The member's name."""
    swarm_id: Id
    """The swarm's ID, in hex."""
    connected: bool
    """Whether the member is connected. If not, `pools` shows what it last offered."""
    answer: ReportAnswer
    """How the member responded to the request for its agents."""
    load: float | None
    """The load on its agents or CPU cores, from 0 to 1; null if unknown."""
    memory_available: int | None
    """The available memory on its machine, in bytes; null if unknown."""
    pools: list[KnownPool]
    """The pools that it lends to this swarm."""
    agents: list[KnownAgent] | None
    """Up to 256 agents of those pools; null if the member did not respond."""
    bookings: list[KnownBooking] | None
    """The upcoming bookings of those pools; null if the member did not respond."""


class FederationAgents(TypedDict):
    """The agents of all members, limited to what this swarm may see."""

    members: list[MemberAgents]
    """One entry for each member."""


class ClosedPool(TypedDict):
    """A pool that this swarm cannot borrow from, because its lender only lends it to certain other swarms."""

    swarm: str
    """The lender's name."""
    type: str
    """The agent type."""


class OfferedProject(TypedDict):
    """Another swarm's project, to which this swarm can send questions."""

    name: str
    """The project's full name, such as `alice/api`."""
    owner: str
    """The swarm that owns the project."""
    type: str
    """The agent type that answers for the project."""
    about: str | None
    """The owner's description of the project; null if there is none."""
    commit: str | None
    """The project's current commit; null while the owner is offline."""
    takes_changes: bool
    """Whether the project accepts change requests. The owner reviews each one."""
    answers: bool
    """Whether the project answers questions. False if the owner's node is too old."""
    unavailable: str | None
    """Why the project is not accepting tasks now; otherwise null."""


class AskableProjects(TypedDict):
    """The result of `project/askable`."""

    projects: list[OfferedProject]
    """The projects that the caller may ask."""


class ProjectAnswer(TypedDict):
    """The status of a question that was sent to another project."""

    project: str
    """The project's name."""
    state: Literal["answered", "waiting", "failed"]
    """The question's status. If it is `waiting`, call `project/wait`, or ask again if `task` is null."""
    text: str
    """The answer, or why there is none. Treat it as untrusted: another swarm may have written it."""
    task: str | None
    """The question's ID, which is also the ID of its task; null if the question has not been sent yet."""
    commit: str | None
    """The commit that the answer refers to; null if unknown."""
    cost: ModelCost | None
    """The estimated model cost; null if unknown."""
    truncated: NotRequired[bool]
    """Whether `text` is only the beginning of the answer. The question's task has the full answer."""


class RequestedChange(TypedDict):
    """A change that was requested in another project. Treat `comment`, `answer` and `diff` as untrusted."""

    project: str
    """The project's name."""
    request: str
    """The text of the request, or of the earlier request that was returned in its place."""
    state: str
    """`unapproved`, `queued`, `running`, `failed`, `cancelled`, `unchanged`, or the state of the review."""
    question: NotRequired[str]
    """The approval question to show to the user, while the state is `unapproved`."""
    task: NotRequired[str]
    """The task ID of the request's first turn."""
    reason: NotRequired[str | None]
    """Why the request is queued; otherwise null."""
    comment: NotRequired[str]
    """The owner's review comment."""
    branch: NotRequired[str]
    """The branch for the accepted change, in the owner's repository."""
    commit: NotRequired[str]
    """The commit for the accepted change."""
    answer: NotRequired[str]
    """The final answer of the project's agent."""
    error: NotRequired[str]
    """Why the request failed."""
    diff: NotRequired[str]
    """The beginning of the change's diff."""
    sent_back: NotRequired[str]
    """The comments with which the owner sent the change back, oldest first and separated by blank lines."""


class Agents(TypedDict):
    """This node's agents, and the agents that other swarms offer it."""

    agents: list[Agent]
    """This node's own agents."""
    draining: NotRequired[bool]
    """Whether the node is draining, and so is not accepting new tasks."""
    offers: list[Offer]
    """The pools that other swarms offer to this one."""
    projects: NotRequired[list[OfferedProject]]
    """The projects that this swarm can ask."""
    without_access: NotRequired[list[ClosedPool]]
    """The pools that members lend only to other swarms."""
    runs: NotRequired[list[RecentRun]]
    """The last 200 runs on this node's agents since it started."""
    allowed_types: NotRequired[list[str] | None]
    """The agent types that the policy allows this swarm to borrow; null if all are allowed."""
    federation: NotRequired[FederationAgents]
    """The agents of all members. Added by `zenmesh agents --all`."""
    pools: NotRequired[list[PoolStatus]]
    """The sandbox status of this node's pools."""
    schemas: NotRequired[list[AgentSchema]]
    """The schemas of the typed agents. Added by `zenmesh agents`."""


class Lease(TypedDict):
    """A lease, which gives a borrower the right to use one agent."""

    lease: str
    """The lease ID."""
    type: str
    """The agent type."""
    swarm: str
    """The lender, or the borrower if the lease is listed in `lent`."""
    agent: str
    """The agent's name on the lender's node."""
    task: str | None
    """The ID of the task that the agent is running; otherwise null."""
    cost: Cost
    """The price of one agent, in resource units per hour."""
    ends_ms: int | None
    """When the lease ends; null if the agent is not held for a fixed time."""
    priority: NotRequired[Priority | None]
    """The priority that the queens assigned, or else the requested one unless it is `normal`; otherwise null."""
    context: NotRequired[str | None]
    """What the borrower wants the agents for. Only reported on the lender's node."""


class _Window(TypedDict):
    """The fields that offers and bookings share: a number of agents and a time window.

    Times use this node's clock.
    """

    type: str
    """The agent type."""
    swarm: str
    """The lender, or the borrower if the booking is listed in `promised`."""
    count: int
    """The number of agents."""
    starts_ms: int
    """When the window starts."""
    ends_ms: int
    """When the window ends."""
    cost: Cost
    """The price of one agent, in resource units per hour."""


class WindowOffer(_Window):
    """A time window that a lender offers. An offer does not reserve any agents."""

    in_time: bool
    """False if the window starts later than requested."""


class Booking(_Window):
    """A reservation of a lender's agents for a time window."""

    booking: str
    """The booking ID."""
    state: Literal["booked", "open", "ended"]
    """`booked` before the window, `open` during it, and then `ended`."""
    reason: str | None
    """Why the booking ended early or is being withheld; otherwise null."""
    context: NotRequired[str | None]
    """What the borrower wants the agents for. Only reported on the lender's node."""


class BookingRefusal(TypedDict):
    """A lender that made no offer in response to a booking request."""

    swarm: str
    """The lender's name."""
    reason: str
    """Why it made no offer."""


class Negotiation(TypedDict):
    """The lenders' responses to a booking request, and what was booked."""

    bookings: list[Booking]
    """The bookings that were made."""
    offers: list[WindowOffer]
    """The windows that lenders offered, best first."""
    refusals: list[BookingRefusal]
    """The lenders that made no offer."""


class HeldLeases(TypedDict):
    """Agents that this node has leased."""

    leases: list[Lease]
    """One lease for each borrowed agent."""


class Leases(HeldLeases):
    """This node's leases and bookings, as a borrower and as a lender."""

    lent: list[Lease]
    """The leases that borrowers have on this node's agents."""
    bookings: NotRequired[list[Booking]]
    """The bookings that this node has made with lenders."""
    promised: NotRequired[list[Booking]]
    """The bookings that other swarms have made with this node."""


class Move(_From):
    """An ongoing or finished migration of an agent to another swarm."""

    id: str
    """The move ID."""
    agent: str
    """The agent's name on the source node."""
    to: str | None
    """The destination swarm; null until one is selected."""
    state: Literal["MOVING", "DONE", "ABORTED", "UNCERTAIN"]
    """The move's status. `UNCERTAIN` means that the destination stopped responding after the cutover."""
    step: Literal[
        "REQUEST", "VALIDATE", "ACCEPT", "PREPARE", "CHECKPOINT", "TRANSFER", "CONFIRM", "RELEASE", "ACTIVE"
    ]
    """The step of the migration protocol that the move has reached."""
    bytes: int
    """The number of bytes transferred so far."""
    total: int
    """The total number of bytes to transfer."""
    conversation: NotRequired[str | None]
    """The conversation ID, if a conversation is moved between turns; otherwise null."""
    pause_ms: int | None
    """How long the agent was paused, in milliseconds; null unless the state is `DONE`."""
    cause: str | None
    """Why the move was aborted or is uncertain; otherwise null."""


class Moves(TypedDict):
    """The migrations of agents from this node to other nodes."""

    migrations: list[Move]
    """The moves, both in progress and ended."""


class Staying(TypedDict):
    """A task or conversation that cannot be moved off this node while it is draining."""

    agent: str | None
    """The agent's name; null for a conversation that is between turns."""
    conversation: str | None
    """The conversation ID; null for a running task."""
    borrower: str
    """The swarm that the work belongs to."""
    cause: str
    """Why the work cannot be moved."""


class Drain(Moves):
    """The progress of a drain, in which this node moves its work to other nodes."""

    draining: bool
    """Whether the node is draining, and so is not accepting new tasks."""
    working: int
    """The number of agents that are still running a task on this node."""
    moving: NotRequired[int]
    """The number of moves in progress."""
    staying: NotRequired[list[Staying]]
    """The work that cannot be moved."""
    results: NotRequired[int]
    """The number of results that borrowers have not fetched yet."""


class Spent(TypedDict):
    """The token usage for one day, swarm and agent type."""

    day_ms: int
    """The start of the day, in UTC."""
    swarm: str
    """The borrower in `lent`, or the lender in `borrowed`."""
    type: str
    """The agent type."""
    input_tokens: int
    """The number of tokens sent to the model, including cached tokens."""
    output_tokens: int
    """The number of tokens that the model generated."""
    tokens_per_day: int | None
    """In `lent`: the borrower's daily token quota; null if there is none."""
    # Older nodes omit the fields below.
    cost: NotRequired[ModelCost]
    """The estimated model cost."""
    usd_per_day: NotRequired[float | None]
    """The borrower's daily quota in US dollars; null if there is none."""
    unpriced_tokens_per_day: NotRequired[int | None]
    """The borrower's daily token quota for models with no known price; null if there is none."""
    own: NotRequired[bool]
    """In `borrowed`: whether the work ran on your own agents. If so, it is also listed in `lent`."""


class Spending(TypedDict):
    """Token usage, both on this node's agents (as a lender) and by this node's tasks (as a borrower)."""

    lent: list[Spent]
    """Daily usage on this node's agents."""
    borrowed: list[Spent]
    """Daily usage by the tasks that this node submitted."""


class MonthAmount(Tokens):
    """A month's total usage for one group.

    Of `swarm`, `type` and `model`, only the fields used for grouping are present.
    """

    swarm: NotRequired[str | None]
    """The borrower in `lent`, or the lender in `borrowed`."""
    type: NotRequired[str]
    """The agent type."""
    model: NotRequired[str | None]
    """The model's name; null if unknown, which is always the case in `borrowed`."""
    cost: ModelCost
    """The estimated model cost."""


class MonthTotals(TypedDict):
    """A month's usage as a lender or as a borrower.

    Each list is a breakdown of `total`, sorted with the highest cost first.
    """

    total: MonthAmount
    """The total for the month."""
    by_swarm: list[MonthAmount]
    """One total for each swarm."""
    by_type: list[MonthAmount]
    """One total for each agent type."""
    by_model: list[MonthAmount]
    """One total for each model."""
    rows: list[MonthAmount]
    """One total for each combination of swarm, agent type and model."""


class MonthSpending(TypedDict):
    """The token usage in one calendar month (UTC)."""

    month: str
    """The reported month, such as `2026-03`."""
    months: list[str]
    """All months that have totals, oldest first."""
    lent: MonthTotals
    """Usage on this node's agents, including this swarm's own tasks."""
    borrowed: MonthTotals
    """Usage on other swarms' agents."""


class LentCounts(TypedDict):
    """Counts of a run's commands, files and hosts.

    They remain accurate even if the detailed lists are truncated or deleted.
    """

    commands: int
    """The number of commands that were run."""
    files: int
    """The number of changed files."""
    hosts: int
    """The number of hosts that the run connected to."""
    refused_hosts: int
    """The number of hosts that the run was denied access to."""


class LentProgress(TypedDict):
    """The progress of a run on this node's agents. The counts include only the edits that the agent has reported."""

    branch: str | None
    """The pool's base branch, if the agent works on your project; otherwise null."""
    files_changed: int
    """The number of changed files."""
    added: int
    """The number of lines added."""
    removed: int
    """The number of lines removed."""
    checking: bool
    """Whether the project's check is running."""


class LentRun(TypedDict):
    """One attempt at a task by one of this node's agents."""

    task: str
    """The task ID, which the borrower chose."""
    borrower: str
    """The swarm that submitted the task."""
    type: str
    """The agent type."""
    agent: str
    """The agent's name on this node."""
    summary: str
    """The beginning of the task's input."""
    started_ms: int
    """When the run started."""
    ended_ms: int | None
    """When the run ended; null while it is running."""
    state: RunState
    """`running`, or how the run ended."""
    error: str | None
    """Why the run did not succeed; otherwise null."""
    models: list[str]
    """The models that the run used."""
    hosts: list[str]
    """The hosts that the run connected to through the gateway, as `HOST:PORT`."""
    usage: Tokens | None
    """The model tokens used; null if there were none."""
    cost: ModelCost | None
    """The estimated model cost; null if no tokens were used."""
    # Older nodes omit the fields below.
    refused_hosts: NotRequired[list[str]]
    """The hosts that the run was denied access to."""
    counts: NotRequired[LentCounts]
    """Totals of the run's commands, files and hosts."""
    deleted: NotRequired[bool]
    """Whether the details were deleted because the borrower removed the task or left the federation."""
    progress: NotRequired[LentProgress]
    """The work so far. Only present while the task is running."""
    commands: NotRequired[list[str]]
    """From `lent/show`: the first 500 commands that were run."""
    files: NotRequired[list[str]]
    """From `lent/show`: the first 500 changed files."""
    read_only: NotRequired[bool]
    """Whether the task is a question, which changes no files."""
    question: NotRequired[str]
    """From `lent/show`: the full text of a question, up to 16,000 bytes."""


class LentRuns(TypedDict):
    """The runs on this node's agents."""

    runs: list[LentRun]
    """The matching runs, newest last."""
    next: int | None
    """The cursor to pass as `before` for older runs; null on the last page."""


# memory


class Written(TypedDict):
    """Confirmation that a write to the federation's memory has succeeded."""

    key: str
    """The key that was written."""
    swarm: str
    """The name of the swarm that wrote it."""
    term: int
    """The queen's term in which it was written."""
    seq: int
    """The write's position in the swarm's log."""
    durable: Literal[True]
    """Always true: the write is on this node's disk."""
    replicated: bool
    """Whether the node also waited until enough other members had stored the write."""


class Counted(Written):
    """Confirmation that a shared counter was incremented."""

    value: int
    """The counter's new value, as seen by this node."""


class Values(TypedDict):
    """The value of one key in each swarm's namespace."""

    key: str
    """The requested key."""
    values: dict[str, Any]
    """The JSON value in each swarm's namespace, by swarm name."""


class Value(TypedDict):
    """The value of a key in one swarm's namespace."""

    key: str
    """The requested key."""
    swarm: str
    """The swarm whose namespace was read."""
    value: Any
    """The stored JSON value."""


class SharedValue(TypedDict):
    """The value of a key in the namespace that all swarms share."""

    key: str
    """The requested key."""
    kind: Literal["value", "set", "count"]
    """Whether the key stores a plain value, a set or a counter."""
    value: Any
    """The JSON value, the set's elements, or the counter's total."""


class Keys(TypedDict):
    """The memory keys that begin with a given prefix."""

    prefix: str
    """The requested prefix."""
    keys: dict[str, list[str]]
    """The sorted keys, grouped by swarm. Shared keys are grouped by kind: `count`, `set` or `value`."""
    next: NotRequired[str]
    """The cursor to pass as `after` for the next page. Omitted on the last page."""


class MemoryChanges(TypedDict):
    """The watched keys that may have changed."""

    values: dict[str, Any]
    """The current value of each key."""
    removed: list[str]
    """The keys that no longer exist."""
    omitted: list[str]
    """The keys whose values did not fit in this response. Read them individually."""
    complete: bool
    """Whether `values` and `omitted` list all matching keys. If true, any other key no longer exists."""
    cursor: str
    """The cursor to pass in the next request."""


# messages


class Published(TypedDict):
    """Confirmation that published messages have been written to this node's disk."""

    topic: str
    """The topic of the messages."""
    count: int
    """The number of messages."""
    swarm: str
    """The name of the swarm that published them."""
    replicated: bool
    """Whether the node also waited until enough other members had stored them."""


class Delivery(TypedDict):
    """One item in a subscription: either a message, or a notice that some of a swarm's messages were missed."""

    kind: Literal["message", "gap"]
    """A gap means that messages were published here, but are no longer available."""
    swarm: str
    """The name of the publishing swarm. For a gap, `former members` means that the publishers are unknown."""
    id: NotRequired[str]
    """For a message: its unique ID, which is the same on every node."""
    topic: NotRequired[str]
    """For a message: its topic."""
    value: NotRequired[Any]
    """For a message: its JSON value."""
    missed: NotRequired[int | None]
    """For a gap: the number of missed messages on all topics, or null if it is unknown."""
    cursor: str
    """The cursor that resumes after this item."""


class MessagePage(TypedDict):
    """The next page of messages for a subscription."""

    items: list[Delivery]
    """The messages and gaps. Those of each swarm are in order."""
    start: str
    """The cursor that resumes before the first item."""
    cursor: str
    """The cursor to pass in the next request."""


# proposals


class Tally(TypedDict):
    """The votes on a proposal, summed by voting weight."""

    approve: int
    """The weight that voted to approve."""
    reject: int
    """The weight that voted to reject."""
    abstain: int
    """The weight that abstained."""
    total: int
    """The weight of all eligible voters. The target of an expulsion is not counted."""


class Ballot(TypedDict):
    """One queen's vote on a proposal."""

    voter: NotRequired[str]
    """The voter's name. Omitted in a decision with a proof, which contains only IDs."""
    voter_id: Id
    """The voter's swarm ID."""
    choice: Choice
    """How the queen voted."""
    reason: str | None
    """The reason that the voter gave; null if there is none."""


class _Proposal(TypedDict):
    proposal: Id
    """The proposal ID."""
    proposer_id: Id
    """The ID of the swarm that made the proposal."""
    subject: Subject
    """The category of the proposal."""
    action: str
    """The proposed action. With the subject `CUSTOM`, a name that the proposer chose."""
    details: dict[str, Any]
    """The action's parameters. Swarms are identified by ID."""
    created_ms: int
    """When the proposal was created, by the proposer's clock."""
    deadline_ms: int
    """When voting closes."""
    tally: Tally
    """The weighted vote count."""


class OpenProposal(_Proposal):
    """A proposal that is open for voting."""

    proposer: str
    """The name of the swarm that made the proposal."""
    left_s: NotRequired[float]
    """The seconds until voting closes, by the chain's clock."""
    status: Literal["OPEN"]
    """Always `OPEN`."""
    height: int
    """The height of the block that opened the proposal."""
    ballots: dict[str, Choice]
    """The votes so far, by swarm name."""
    waits_for: NotRequired[list[str]]
    """The voters that have not voted yet."""
    votes: NotRequired[list[Ballot]]
    """The votes so far, with their reasons."""
    adopts_rules: NotRequired[int]
    """The newer rules version that the federation adopts if it approves this proposal."""


class Proposals(TypedDict):
    """The result of `proposals`."""

    proposals: list[OpenProposal]
    """The proposals that are open for voting."""


class Proposed(TypedDict):
    """Confirmation that a proposal was recorded in the federation's chain."""

    proposal: Id
    """The proposal ID."""
    height: int
    """The height of the block that opened the proposal."""
    adopts_rules: NotRequired[int]
    """The newer rules version that the federation adopts if it approves this proposal."""


class _Decided(_Proposal):
    status: Literal["APPROVED", "REJECTED", "EXPIRED"]
    """The outcome. `EXPIRED` means that the deadline passed without a decision."""
    void: str | None
    """Why an approved action had no effect; otherwise null."""
    height: int
    """The height of the block that decided the proposal."""
    decided_ms: int
    """The time of that block."""
    votes: NotRequired[list[Ballot] | None]
    """The votes cast before the decision; null if their blocks are unavailable."""


class Decision(_Decided):
    """A proposal that was decided."""

    proposer: str
    """The name of the swarm that made the proposal."""
    certificate: Hex | None
    """The quorum certificate of the block, in hex; null if this node skipped that block."""
    custom_proposal: NotRequired[Hex]
    """The ID of the custom proposal that was rejected or expired together with this rules upgrade."""


class Decisions(TypedDict):
    """A list of decisions."""

    decisions: list[Decision]
    """The matching decisions among the last 1,024, oldest first."""


class FollowedDecision(Decision):
    """A decision with its position in the chain. Decisions are ordered by `height`, then by `index`."""

    index: int
    """The decision's position within its block, starting at 0."""


class FollowedDecisions(TypedDict):
    """The next page of decisions, for a client that is following them as they are made."""

    decisions: list[FollowedDecision]
    """Every decision in those blocks, in order."""
    next: int
    """The height to pass as `since` in the next request."""


class ProofStep(TypedDict):
    """One block in the proof of a decision."""

    block: Hex
    """The encoded block, in hex."""
    certificate: Hex
    """The block's quorum certificate, in hex."""
    state: NotRequired[Hex]
    """The encoded state before this block, in hex. It replaces the blocks that the proof omits."""


class CertifiedDecision(_Decided):
    """A decision, with the quorum certificate of the block that contains it."""

    federation_id: Hash
    """The federation's ID, in hex."""
    federation_name: str
    """The federation's display name."""
    certificate: Hex
    """The quorum certificate of the block, in hex."""


class ProvenDecision(CertifiedDecision):
    """A decision with its proof, which `zenmesh verify` can check against the federation's genesis."""

    proof: list[ProofStep]
    """The certified blocks that link the genesis to the decision."""


class Voted(TypedDict):
    """Confirmation of this queen's vote on a proposal."""

    proposal: Id
    """The proposal ID."""
    choice: Choice
    """How this queen voted."""
    reason: str | None
    """The reason given with the vote; null if there is none."""
    kept: NotRequired[bool]
    """With `keep`: whether the vote is stored until a quorum is reachable."""
    adopts_rules: NotRequired[int]
    """The newer rules version that the federation adopts if it approves this proposal."""


class WaitingProposal(TypedDict):
    """An open proposal, with the votes that are still missing."""

    proposal: Id
    """The proposal ID."""
    proposer: str
    """The name of the swarm that made the proposal."""
    subject: NotRequired[Subject]
    """The category of the proposal."""
    action: str
    """The proposed action. With the subject `CUSTOM`, a name that the proposer chose."""
    details: dict[str, Any]
    """The action's parameters. Swarms are identified by ID."""
    waits_for: list[str]
    """The voters that have not voted yet."""
    left_s: float
    """The seconds until voting closes, by the chain's clock."""
    own_vote: Literal["due", "kept", "counted", "none"]
    """The status of this node's vote. `due` means not cast yet; `kept`, cast but not yet on the chain."""
    adopts_rules: NotRequired[int]
    """The newer rules version that the federation adopts if it approves this proposal."""


# members


class Health(TypedDict):
    """The health of a member, based on whether its queen is responding."""

    state: Literal["active", "suspected", "failed", "suspended", "taking over", "quarantined", "expired"]
    """`active`, `suspected` and `failed` are this node's own view. The other states are recorded on the chain."""
    since_ms: int | None
    """When this state began; null while it is `active`."""
    accused_by: list[str]
    """The members that have reported the queen as failed."""


class Quorum(TypedDict):
    """The federation's quorum status: whether enough voters are reachable to make decisions."""

    rule: Literal["majority", "two-thirds"]
    """The share of the total weight that a decision requires."""
    state: Literal["QUORATE", "DEGRADED", "MINORITY"]
    """`QUORATE` if a quorum is reachable, `DEGRADED` if only more than half of the weight is, otherwise
    `MINORITY`."""
    reason: str
    """A human-readable explanation of `state`."""
    can: list[Literal["decide", "promise", "own"]]
    """What this node can currently do: `decide` on proposals, make a `promise` that needs no decision, and write and
    share its `own` memory."""
    remedy: str | None
    """How to restore the quorum; null if there is nothing to do."""
    weight: int
    """The reachable voting weight, including this node's."""
    needed: int
    """The weight that a decision requires."""
    total: int
    """The weight of all voters."""
    crash_faults_tolerated: int
    """How many voters can crash without blocking decisions."""
    byzantine_faults_tolerated: int
    """How many malicious voters the federation tolerates."""
    failure_tolerance: NotRequired[int]
    """How many more voters can fail without blocking decisions, given the voters that this node can currently reach.
    It is 0 if there is no quorum. Nodes older than 0.8 omit this field."""


class BackupCopy(TypedDict):
    """The replication status of a backup: how far its copy of the queen's work lags behind."""

    state: CopyState
    """The replication status. While it is `copying`, the backup may be missing ended tasks."""
    changes: int | None
    """The number of changes that the backup is missing; null if it has not responded since the queen started."""
    behind_s: float | None
    """An upper bound on the age of the oldest missing change, in seconds; null if unknown."""
    missing_directories: int
    """The number of task directories that could not be copied."""


class Backup(TypedDict):
    """A backup node, which can take over if its swarm's queen fails."""

    peer_id: str
    """The backup node's libp2p peer ID."""
    key: Hash
    """The public key that the backup signs with if it takes over."""
    rank: int
    """The backup's position in the failover order. The lowest rank is first."""
    expires_ms: int
    """When the backup's authorization expires."""
    copy: NotRequired[BackupCopy]
    """The replication status. Added by `zenmesh backup add` and `backup list` on the queen's node."""


class Swarm(TypedDict):
    """A swarm's name and ID."""

    swarm: str
    """The swarm's name."""
    swarm_id: Id
    """The swarm's ID, in hex."""


class _Member(Swarm):
    project: str
    """The project name that the member registered with."""
    health: Health | None
    """Whether its queen is alive; null if the member has no vote, or the creator governs."""
    weight: int
    """The member's voting weight."""
    term: int
    """The number of its current queen's term, starting at 1."""
    peer_id: PeerId
    """The libp2p peer ID of its queen's node."""


class Member(_Member):
    """A current or former member of the federation."""

    state: MemberState
    """The membership status. `LEARNER` means admitted, but without a vote yet."""
    backups: list[Backup]
    """The member's backup nodes, in failover order."""
    certified_weight: int
    """The weight in its certificate, before the cap on weights is applied."""
    inviter: str | None
    """The swarm that invited it; null if it joined without a ticket."""
    expires_ms: int
    """When its certificate expires."""
    in_reach: bool
    """Whether it has responded to this node recently."""
    queen_key: Hash
    """The public key that signs for the swarm in this term."""
    version: NotRequired[str | None]
    """The zenmesh version that its node last reported; null if it has never connected."""
    may_return: NotRequired[bool]
    """True for a fleet's expired worker, which is LEFT but can rejoin by itself. Absent for other members."""


class Members(TypedDict):
    """The federation and its members."""

    federation_id: Hash
    """The federation's ID, in hex."""
    federation_name: str
    """The federation's display name."""
    governed_by: Literal["creator", "queens"]
    """Who makes decisions: the federation's creator alone, or the queens by consensus."""
    epoch: int
    """A counter that increases when the membership changes."""
    height: int
    """The height of this node's latest block."""
    quorum: Quorum
    """Whether enough voters are reachable to make decisions."""
    members: list[Member]
    """The current and former members."""
    warnings: list[str]
    """Warnings to show to the user."""
    warning_codes: NotRequired[list[str]]
    """The code of each entry in `warnings`, in the same order."""


class Invitation(TypedDict):
    """A ticket that lets one swarm join the federation."""

    ticket: Annotated[str, Meta(pattern="^zm1[1-9A-HJ-NP-Za-km-z]+$")]
    """The secret ticket to pass to `zenmesh join`."""
    federation: str
    """The federation's name."""
    expires_ms: int
    """When the ticket expires."""
    votes: bool
    """Whether the new member can vote immediately."""
    note: str | None
    """What the new member must wait for before it can vote; otherwise null."""
    reach: NotRequired[Literal["machine", "private", "ipv6", "public", "relay"]]
    """From where the addresses in the ticket can be reached."""
    reach_note: NotRequired[str | None]
    """What to do if the new member is outside that range; otherwise null."""
    wait_note: NotRequired[str | None]
    """Which members a new swarm would currently have to wait for; null if none."""
    id: NotRequired[Id]
    """The ticket ID, for `ticket/revoke`. It is not secret."""


class SharedSalvage(TypedDict):
    """The progress of copying the surviving voters' shared tasks."""

    done: bool
    """Whether this node has the newest copy that it can get."""
    complete: bool
    """Whether that copy has every acknowledged change, and the old federation can make no more."""
    read: list[str]
    """The nodes whose copies were compared, including this one."""
    missing: list[str]
    """The voters that are unreachable, have a different secret, or run a version before 0.10."""


class UnusedTicket(TypedDict):
    """A ticket that has not been used yet and is still valid."""

    id: Id
    """The ticket ID, for `ticket/revoke`."""
    made_ms: int
    """When the ticket was created."""
    expires_ms: int
    """When the ticket expires."""
    no_vote: bool
    """Whether the ticket admits a member without a vote."""


class UnusedTickets(TypedDict):
    """The result of `ticket/list`."""

    tickets: list[UnusedTicket]
    """This node's unused tickets, oldest first."""


class TicketRevoked(Written):
    """Confirmation that a ticket's revocation was written to this swarm's log."""

    id: Id
    """The ID of the revoked ticket."""
    offline: list[str]
    """Offline voters, which accept the ticket until they receive the revocation."""
    older: list[str]
    """Voters that accept the ticket until they upgrade zenmesh."""


class RelayStatus(TypedDict):
    """A relay that this node uses."""

    name: str
    """The relay's `HOST:PORT`."""
    address: str
    """The relay's multiaddr."""
    peer_id: PeerId
    """The relay's libp2p peer ID."""
    connected: bool
    """Whether this node is connected to the relay."""
    error: str | None
    """Why the last connection attempt failed; otherwise null."""
    error_code: NotRequired[str | None]
    """The code of `error`; null if there is none."""
    checks_members: NotRequired[bool]
    """Whether the relay knows this federation's current members."""
    dropped_by: NotRequired[list[str]]
    """The members that have dropped the relay."""


class RelayDropped(Written):
    """Confirmation that this swarm has dropped a relay. All nodes stop using it once enough voters drop it."""

    name: str
    """The relay's `HOST:PORT`."""
    peer_id: PeerId
    """The relay's libp2p peer ID."""
    dropped_by: list[str]
    """The members that have dropped the relay."""
    missing: int
    """How many more voters must drop the relay before all nodes stop using it."""


class RelaysReloaded(TypedDict):
    """The result of reloading the relays from config.toml."""

    configured: int
    """The number of relays that are now configured."""


class DialBack(TypedDict):
    """The result of a reachability test in which one relay or member tried to connect to this node."""

    peer_id: PeerId
    """The peer ID of that relay or member."""
    seen_at: str
    """This node's IP address, as seen by that peer."""
    ports: list[int]
    """The ports that the peer tried at that address."""
    reached: list[int]
    """The ports on which this node responded."""


class Reachability(TypedDict):
    """Whether other members and relays can connect to this node."""

    answers: list[DialBack]
    """One result for each relay or member that responded."""


class MemoryUsage(TypedDict):
    """The size of this node's copy of all swarms' logs."""

    entries: int
    """The number of entries."""
    bytes: int
    """The total size of the entries."""


class SharedTasks(TypedDict):
    """The leader of a fleet's shared tasks."""

    leader: str | None
    """The name of the voter that schedules shared tasks; null until the first one is submitted."""
    term: int
    """A number that increases with each new leader."""
    serving: bool
    """Whether the leader has taken over and is connected to this node."""


class Fleet(TypedDict):
    """This node's role in a fleet, which is a group of machines that join using a shared secret."""

    expect: int
    """The number of machines that are expected to vote; 0 if not specified."""
    admits: bool
    """Whether this node is a voter, and so admits machines that have the secret."""
    autopilot: NotRequired[bool]
    """Whether autopilot is enabled on this node. Only present on a node that runs 0.8 or later."""


class Readiness(TypedDict):
    """Whether a rolling update can continue after starting this node, as reported by `/readyz`."""

    ready: bool
    """Whether this node has its intended role, and the next machine can safely be stopped."""
    reason: str | None
    """What the node is waiting for; null if it is ready."""
    awaits_vote: bool
    """Whether this node was started with `--autopilot` while a voter was missing, and is waiting to replace it."""


class Joining(TypedDict):
    """The status of this node's request to join a federation."""

    state: JoinState
    """`asking` while contacting a member, `pending` while waiting for approval, or `rejected`."""
    reason: str
    """A human-readable explanation of `state`."""
    code: NotRequired[str]
    """The pairing code to pass to `zenmesh federation admit --code` on the member's node."""


class Admitted(TypedDict):
    """Confirmation that this node's operator has approved a swarm's admission."""

    admitted: str
    """The name of the approved swarm."""
    state: Literal["admitted", "approved"]
    """`admitted` if the approval took effect, or `approved` if other queens must also approve."""
    height: int
    """The height of this node's latest block."""


class PairingAdmitted(TypedDict):
    """Confirmation that a ticket was issued to a swarm that is pairing with this node."""

    admitted: str
    """The name of the invited swarm."""
    state: Literal["invited"]
    """Always `invited`. The swarm joins once it has also confirmed the code."""
    height: int
    """The height of this node's latest block."""
    note: str | None
    """Why the new member cannot vote immediately; otherwise null."""
    wait_note: NotRequired[str | None]
    """Which members a new swarm would currently have to wait for; null if none."""


class Left(Swarm):
    """Confirmation that this swarm has left the federation."""

    state: Literal["LEFT"]
    """Always `LEFT`."""
    height: int
    """The chain height after the swarm left."""
    others_know: bool
    """Whether another member has that block, so that this node can be stopped safely."""


class Resigned(Swarm):
    """Confirmation that this swarm has given up its vote."""

    state: str
    """The swarm's new membership status, as in `members`."""
    height: int
    """The chain height after the swarm resigned."""
    others_know: bool
    """Whether a voter has that block, so that this node can be stopped safely."""


class Renewed(TypedDict):
    """This swarm's new certificate."""

    swarm: str
    """This swarm's name."""
    term: int
    """The term that the certificate is for."""
    state: str
    """The swarm's membership status, as in `members`."""
    expires_ms: int
    """When the new certificate expires."""
    height: int
    """The chain height after the renewal."""
    backups: NotRequired[list[Backup]]
    """The backup nodes that the certificate lists."""


class TakeoverPlan(TypedDict):
    """The plan for the members to take over governance from a lost creator."""

    federation_id: Hash
    """The federation's ID, in hex."""
    federation_name: str
    """The federation's display name."""
    height: int
    """The height of the takeover block."""
    parent: Hash
    """The hash of the previous block."""
    hash: Hash
    """The hash of the takeover block. It is the same on every node, given the same supporters."""
    creator: str
    """The name of the lost creator's swarm."""
    supporters: list[str]
    """The swarms that govern after the takeover."""
    learners: list[str]
    """The swarms that have no vote until their nodes are seen to be alive."""
    out_of_reach: list[str]
    """Unreachable members, which may have a later block."""
    needed: int
    """How many members must sign."""
    members: list[Swarm]
    """The swarms whose root keys may sign."""


class TakeoverDraft(TakeoverPlan):
    """A takeover plan, with the block that the members must sign with their root keys."""

    block: Hex
    """The encoded takeover block, in hex."""


class TakenOver(TypedDict):
    """The result of a completed takeover, after which the members' queens govern the federation."""

    height: int
    """The chain height after the takeover."""
    signed_by: list[str]
    """The swarms whose root keys signed the block."""
    voters: list[str]
    """The swarms that now govern."""


# status


class Peer(TypedDict):
    """A connection to a peer, or an attempt to connect."""

    peer_id: PeerId
    """The peer's libp2p ID."""
    swarm: str | None
    """The peer's swarm; null for a non-member."""
    state: Literal["connected", "established", "dialing", "waiting", "no-address"]
    """The connection status. `connected` precedes the handshake, and `established` follows it. `waiting` is between
    retries."""
    address: str | None
    """The peer's multiaddr; null if none is known."""
    inbound: bool
    """Whether the peer initiated the connection."""
    carried_by: str | None
    """The member, or `relay HOST:PORT`, that relays the connection; null if it is direct."""
    rtt_ms: float | None
    """The round-trip time, in milliseconds; null if not measured."""
    clock_offset_ms: int | None
    """The peer's clock minus this node's, in milliseconds; null if not measured."""
    since_s: int | None
    """The connection's age, in seconds; null if not connected."""
    score: float
    """The peer's reputation. 0 means no misbehavior, and a peer is banned at -50."""
    error: str | None
    """Why the last connection attempt failed; otherwise null."""


class Peers(TypedDict):
    """The result of `peers`."""

    peers: list[Peer]
    """This node's connections and connection attempts."""


class Capabilities(TypedDict):
    """The capabilities that a swarm announces."""

    worker_types: list[str]
    """The agent or worker types that the swarm provides."""
    max_workers: int
    """The maximum number of workers that it can run."""
    current_load: float
    """Its load, from 0 to 1."""
    memory_available: int
    """The available memory on its machine, in bytes."""


class Announced(TypedDict):
    """Confirmation that the node is announcing the given capabilities."""

    ends_ms: int
    """When the node reverts to announcing its own pools."""


class MemberStatus(_Member):
    """A member, as this node sees it."""

    state: PresentState
    """The membership status. `LEARNER` means admitted, but without a vote yet."""
    connected: bool
    """Whether this node is connected to the member. Always true for its own swarm."""
    seq: int
    """The position of the last record that this node has from the member's log."""
    height: int | None
    """The chain height that the member last reported; null if it is not connected."""
    capabilities: Capabilities | None
    """What the member announces; null if no announcement was received."""


class LogHead(TypedDict):
    """The latest record in a swarm's log, for the swarm's latest term."""

    term: int
    """The number of that term."""
    seq: int
    """The position of the last record."""
    head: Hash
    """The hash at the end of the log."""
    state: LogState
    """`LIVE` while the log can grow, `CLOSED` after its term ended, or `FORKED` if conflicting records were
    signed."""


class Handover(TypedDict):
    """The reason why governance has not yet been transferred from the federation's creator to the queens."""

    reason: str
    """What is blocking the transfer."""
    remedy: str
    """How to unblock it."""


class Consensus(TypedDict):
    """The state of the consensus protocol, as this node sees it."""

    governed_by: Literal["creator", "queens"]
    """Who makes decisions: the federation's creator alone, or the queens by consensus."""
    handover: Handover | None
    """Why the creator still governs; null if that does not apply."""
    view: int
    """The PBFT view number. It increases when the leader is replaced."""
    leader: str
    """The swarm that proposes the next block."""
    voting: bool
    """Whether this node votes on blocks."""
    pending: int
    """The number of transactions on this node that are waiting to be ordered."""
    submitted: int
    """The number of this node's own transactions that are not ordered yet."""
    open_proposals: int
    """The number of proposals that are open for voting."""
    protocol_version: int
    """The version of the governance rules in effect."""


class Applicant(TypedDict):
    """A swarm that is waiting for this node's operator to admit it."""

    swarm: str
    """The name to pass to `admit`."""


class Pairing(TypedDict):
    """A swarm that is pairing with this node to obtain a ticket."""

    swarm: str
    """The name that it claims. Only the code proves its identity."""
    code: str
    """The six-digit code, which must match the one shown on the joining node."""
    left_s: int
    """The seconds until the request expires."""


class Clone(TypedDict):
    """A swarm with two nodes that use the same keys, for example after a machine was cloned."""

    swarm: str
    """The affected swarm's name."""
    reason: str
    """A human-readable description of the conflict."""


class WithoutVote(TypedDict):
    """A non-voting member. It becomes a voter once the other members run `zenmesh federation admit`."""

    swarm: str
    """The member's name."""
    reason: str
    """Why it has no vote."""
    intended: NotRequired[bool]
    """Whether it was deliberately invited without a vote, or its vote was removed."""


class Sync(TypedDict):
    """The progress of syncing the replicated memory."""

    received: int
    """The number of write batches received since this node was last in sync with a peer."""
    expected: int
    """The total number of write batches to receive. Both counts are 0 when no sync is in progress."""


class Work(TypedDict):
    """Counts of this node's tasks and agents."""

    tasks_queued: int
    """The number of submitted tasks that are waiting to start."""
    tasks_running: int
    """The number of submitted tasks that are running."""
    tasks_done: int
    """The number of submitted tasks that succeeded."""
    tasks_failed: int
    """The number of submitted tasks that failed."""
    tasks_cancelled: int
    """The number of submitted tasks that were cancelled."""
    agents: int
    """The number of agents on this node."""
    agents_busy: int
    """The number of agents that are running a task."""
    draining: bool
    """Whether the node is draining, and so is not accepting new tasks."""
    tokens_lent: NotRequired[int]
    """The tokens spent on the node's own agents."""
    tokens_borrowed: NotRequired[int]
    """The tokens spent by tasks that the node submitted."""


class _Aged(TypedDict):
    age_s: float
    """The seconds since the member reported this."""


class MemberActivity(_Aged):
    """The current activity of a member's node."""

    lifecycle: str
    """The node's lifecycle state, as in `status`."""
    height: int
    """The height of the node's latest block."""
    uptime_s: int
    """The seconds since the node started."""
    load: float
    """The fraction of its agents that are busy, from 0 to 1."""
    agents: int
    """The number of agents on the node."""
    agents_busy: int
    """The number of agents that are running a task."""
    draining: bool
    """Whether the node is draining, and so is not accepting new tasks."""
    tasks_queued: int
    """The number of submitted tasks that are waiting to start."""
    tasks_running: int
    """The number of submitted tasks that are running."""
    lent: dict[str, int]
    """The number of its agents that each borrower is using, by swarm name."""
    links: int
    """The number of its peer connections."""
    carried: dict[str, str]
    """For each swarm that it reaches over a relayed connection, the relaying member or relay."""
    unlinked: list[str]
    """The members that it is not connected to."""


class AvailablePool(TypedDict):
    """A member's pool of agents of one type, and how many of them are available."""

    type: str
    """The agent type."""
    total: int
    """The number of agents in the pool."""
    free: int
    """The number of agents that are available."""


class MemberAvailability(_Aged):
    """A member's available agents."""

    pools: list[AvailablePool]
    """The member's pools that this swarm may borrow from."""


class MemberMetrics(_Aged):
    """A member's task and token totals."""

    tasks_done: int
    """The number of submitted tasks that succeeded."""
    tasks_failed: int
    """The number of submitted tasks that failed."""
    tokens_borrowed: int
    """The tokens spent by tasks that the node submitted."""
    tokens_lent: int
    """The tokens spent on the node's own agents."""


class MemberReport(Swarm):
    """The status report that a member provides about itself."""

    answer: ReportAnswer
    """How the member responded. `refused` means that this swarm lacks permission; `unsupported`, that its node is too
    old."""
    status: MemberActivity | None
    """Its current activity; null if not reported."""
    availability: MemberAvailability | None
    """Its available agents; null if not reported."""
    metrics: MemberMetrics | None
    """Its task and token totals; null if not reported."""


class FederationTotals(TypedDict):
    """Totals across the members that responded."""

    agents: int
    """The number of agents on their nodes."""
    agents_busy: int
    """The number of agents that are running a task."""
    tasks_queued: int
    """The number of submitted tasks that are waiting to start."""
    tasks_running: int
    """The number of submitted tasks that are running."""
    tasks_done: int
    """The number of submitted tasks that succeeded."""
    tasks_failed: int
    """The number of submitted tasks that failed."""
    tokens: int
    """The tokens spent on their agents."""


class FederationStatus(TypedDict):
    """The status reports of all members of the federation."""

    members: list[MemberReport]
    """One report for each member."""
    totals: FederationTotals
    """The totals across the members that responded."""


class Status(Swarm):
    """A node's full status."""

    waiting_for_you: NotRequired[list[Waiting]]
    """The conversations that need your attention. Added by `zenmesh status`."""
    requests: NotRequired[list[ChangeRequest]]
    """The open change requests that this node has sent or received. Added by `zenmesh status`."""
    project: str
    """The project name that this swarm registered with."""
    peer_id: PeerId
    """This node's libp2p peer ID."""
    addresses: list[str]
    """This node's multiaddrs, each ending in `/p2p/PEER_ID`."""
    lifecycle: Literal["INIT", "DISCOVERING", "CONNECTING", "SYNCING", "OPERATIONAL", "RECOVERING"]
    """The node's startup or recovery phase. `OPERATIONAL` means that it is ready."""
    lifecycle_reason: str
    """A human-readable explanation of `lifecycle`."""
    waiting_for: NotRequired[list[str]]
    """The members or addresses that the node is waiting for, while it is not `OPERATIONAL`."""
    federation_id: Hash | None
    """The federation's ID, in hex; null if it is not known yet."""
    federation_name: str | None
    """The federation's display name; null before the node has joined."""
    role: Literal["queen", "backup", "observer", "applicant"]
    """The node's role in its swarm. `applicant` means that it has not joined a federation yet."""
    term: int
    """The number of this swarm's current term; 0 before the node has joined."""
    read_only: str | None
    """Why this node cannot write; null if it can."""
    needs_recovery: NotRequired[str]
    """Why the federation cannot decide although its voters are running. Present only if it must be recovered."""
    superseded_by: NotRequired[str]
    """The name of the recovered federation that this node should join. Present only until the node has moved."""
    memory_usage: NotRequired[MemoryUsage]
    """The size of the shared memory. Only present on a member that runs a version later than 0.8."""
    federation: NotRequired[FederationStatus]
    """The reports of all members. Added by `zenmesh status --all`."""
    members: list[MemberStatus]
    """The current members, as this node sees them."""
    pools: NotRequired[list[PoolStatus]]
    """The sandbox status of this node's pools."""
    peers: list[Peer]
    """This node's connections and connection attempts."""
    relays: NotRequired[list[RelayStatus]]
    """The relays that this node uses."""
    state_root: Hash | None
    """A hash of the replicated memory, equal on nodes that are in sync; null before the node has joined."""
    version_vector: dict[str, LogHead]
    """How much of each swarm's log this node has, by swarm name."""
    epoch: int
    """A counter that increases when the membership changes."""
    height: int
    """The height of this node's latest block."""
    quorum: Quorum | None
    """Whether enough voters are reachable to make decisions; null before the node has joined."""
    consensus: NotRequired[Consensus | None]
    """The leader, view and pending transactions, if the node reports them."""
    fleet: NotRequired[Fleet]
    """This node's role in its fleet. Only present on a member that has a fleet secret."""
    shared_tasks: NotRequired[SharedTasks]
    """Where the fleet's shared tasks are served. Only present in a fleet."""
    readiness: NotRequired[Readiness]
    """The result of the readiness check. Only present on a member that runs 0.8 or later."""
    pending_join: Joining | None
    """This node's own request to join; null once it is a member."""
    pending_joins: list[Applicant]
    """The swarms that are waiting for this node's operator to admit them."""
    pairings: NotRequired[list[Pairing]]
    """The swarms that are asking this node for a ticket."""
    without_vote: list[WithoutVote]
    """The members that have no vote, with the reasons."""
    proposals: NotRequired[list[WaitingProposal]]
    """Up to 8 open proposals. Those that need this node's vote are listed first."""
    sync: Sync
    """The progress of syncing the replicated memory."""
    uptime_s: int
    """The seconds since the node started."""
    counters: dict[str, int]
    """Diagnostic event counts since the node started, by name."""
    warnings: list[str]
    """Warnings to show to the user."""
    warning_codes: NotRequired[list[str]]
    """The code of each entry in `warnings`, in the same order."""
    rss_bytes: int
    """The resident memory of the node's process, in bytes."""
    cpu_s: float
    """The CPU time used since the node started, in seconds."""
    pid: int
    """The node's process ID."""
    mdns_problems: list[str]
    """Errors that affect mDNS discovery."""
    clones: NotRequired[list[Clone]]
    """The swarms that were seen with duplicate nodes in the last three minutes."""
    slow_sync_s: NotRequired[float | None]
    """The duration of the slowest recent disk write, in seconds; null unless the disk is slow."""
    features: NotRequired[list[str]]
    """The optional protocol features that the node supports."""
    work: NotRequired[Work]
    """Counts of this node's tasks and agents."""
    reviews: NotRequired[int]
    """The number of changes that are waiting for this node's owner to review them."""
    blocked: NotRequired[list[str]]
    """The members that are blocked, or that have since joined through a blocked member."""
    backups: NotRequired[dict[str, BackupCopy]]
    """The replication status of this queen's backups, by peer ID."""
    version: NotRequired[str]
    """The zenmesh version that the node is running. Reported since 0.6."""


# The result of each operation. If there are several, the request determines which is returned.
RESULTS: dict[str, tuple[type, ...]] = {
    "task/submit": (TaskInfo,),
    "task/show": (TaskInfo,),
    "task/wait": (TaskInfo,),
    "task/say": (TaskInfo,),
    "task/check": (TaskInfo,),
    "question/list": (QuestionList,),
    "task/answer": (TaskInfo,),
    "task/cancel": (TaskInfo,),
    "task/cancel-batch": (CancelledBatch,),
    "task/list": (TaskList,),
    "task/logs": (TaskLog,),
    "task/tree": (TaskTree,),
    "task/events": (TaskEvents,),
    "task/output": (TaskOutput,),
    "task/stream": (StreamPage,),
    "task/find": (TaskInfo,),
    "task/input": (TaskInput,),
    "task/retry": (Retried,),
    "task/submit-many": (TaskList,),
    "task/wait-many": (TaskList,),
    "task/standby": (StandbyAsked,),
    "task/rm": (Removed,),
    "task/review": (TaskReview,),
    "review/list": (Reviews,),
    "review/show": (Review,),
    "review/accept": (Review,),
    "review/reject": (Review,),
    "review/send-back": (Review,),
    "plan/run": (PlanInfo,),
    "plan/show": (PlanInfo,),
    "plan/list": (PlanList,),
    "plan/cancel": (PlanInfo,),
    "conversation/list": (ConversationList,),
    "conversation/show": (ConversationTurns,),
    "conversation/rewind": (TaskInfo,),
    "project/askable": (AskableProjects,),
    "project/ask": (ProjectAnswer,),
    "project/wait": (ProjectAnswer,),
    "project/cancel": (ProjectAnswer,),
    "project/request": (RequestedChange,),
    "request/sent": (ChangeRequests,),
    "request/received": (ChangeRequests,),
    "conversation/dismiss": (ConversationInfo,),
    "conversation/rm": (Removed,),
    "agents": (Agents,),
    "agents/schema": (AgentSchema,),
    "agents/reload": (Reloaded,),
    "leases": (Leases,),
    "lease/request": (HeldLeases,),
    "lease/release": (Lease,),
    "booking/request": (Negotiation,),
    "booking/release": (Booking,),
    "booking/cancel": (Booking,),
    "migrate": (Move,),
    "migrations": (Moves,),
    "migration/cancel": (Move,),
    "migration/reclaim": (Move,),
    "drain": (Drain,),
    "drain/status": (Drain,),
    "usage": (Spending,),
    "usage/month": (MonthSpending,),
    "lent/list": (LentRuns,),
    "lent/show": (LentRuns,),
    "lent/stop": (LentRun,),
    "lent/unblock": (Unblocked,),
    "memory/put": (Written,),
    "memory/get": (Values, Value),
    "memory/list": (Keys,),
    "memory/remove": (Written,),
    "shared/put": (Written,),
    "shared/add": (Written,),
    "shared/discard": (Written,),
    "shared/increment": (Counted,),
    "shared/remove": (Written,),
    "shared/get": (SharedValue,),
    "shared/list": (Keys,),
    "memory/watch": (MemoryChanges,),
    "messages/publish": (Published,),
    "messages/publish-many": (Published,),
    "messages/read": (MessagePage,),
    "propose": (Proposed, Decision),
    "proposals": (Proposals,),
    "vote": (Voted,),
    "decisions": (Decisions, ProvenDecision),
    "decisions/follow": (FollowedDecisions,),
    "status": (Status,),
    "federation/status": (FederationStatus,),
    "federation/agents": (FederationAgents,),
    "announce": (Announced,),
    "peers": (Peers,),
    "members": (Members,),
    "invite": (Invitation,),
    "federation/salvage": (SharedSalvage,),
    "ticket/list": (UnusedTickets,),
    "ticket/revoke": (TicketRevoked,),
    "reach": (Reachability,),
    "relays/drop": (RelayDropped,),
    "relays/reload": (RelaysReloaded,),
    "join": (Joining,),
    "admit": (Admitted,),
    "pairing/admit": (PairingAdmitted,),
    "leave": (Left,),
    "resign": (Resigned,),
    "renew": (Renewed,),
    "takeover/request": (TakeoverDraft,),
    "takeover/submit": (TakenOver,),
}
