"""The results of a node's operations, as typed dictionaries.

These are the objects that commands print with `--json`. The JSON schemas and the reference page are generated from
this file. New versions add fields and never change them.
"""

from typing import Annotated, Any, Literal, NotRequired, TypedDict

from msgspec import Meta


def _doc(text: str) -> Meta:
    return Meta(description=text)


Id = Annotated[str, Meta(pattern="^[0-9a-f]{32}$")]
Hash = Annotated[str, Meta(pattern="^[0-9a-f]{64}$")]
Hex = Annotated[str, Meta(pattern="^([0-9a-f]{2})+$")]
PeerId = Annotated[str, Meta(pattern="^12D3Koo[1-9A-HJ-NP-Za-km-z]+$")]
Cost = Annotated[float, _doc("resource units an hour")]
TaskState = Literal["QUEUED", "RUNNING", "DONE", "FAILED", "CANCELLED"]
ReviewState = Literal["waiting", "accepting", "accepted", "rejected", "sent_back", "expired", "replaced"]
Priority = Literal["low", "normal", "high", "critical"]
Subject = Literal["RESOURCE_ALLOCATION", "PRIORITY_CHANGE", "FEDERATION_POLICY", "CUSTOM"]
Choice = Literal["APPROVE", "REJECT", "ABSTAIN"]
AgentState = Literal["starting", "free", "leased", "busy", "booked"]
ReportAnswer = Literal["ok", "asking", "refused", "unreachable", "unsupported"]
RunState = Literal["running", "done", "failed", "lost", "stopped", "moved"]
CopyState = Literal["linked", "copying", "unreachable", "too_old", "expired"]
JoinState = Literal["asking", "pending", "rejected"]
LogState = Literal["LIVE", "CLOSED", "FORKED"]
MemberState = Literal["LEARNER", "ACTIVE", "LEFT", "SUSPENDED", "QUARANTINED", "EXPELLED", "TAKING_OVER", "EXPIRED"]
PresentState = Literal["LEARNER", "ACTIVE", "SUSPENDED", "QUARANTINED", "TAKING_OVER", "EXPIRED"]

# tasks


class Tokens(TypedDict):
    """The tokens that a task spent at its model."""

    input_tokens: int
    output_tokens: int


class ModelCost(TypedDict):
    """The cost of tokens at list prices, as the lender estimates it."""

    usd: Annotated[float | None, _doc("null if no price is known")]
    cache_read_tokens: Annotated[int, _doc("the part of the input that was read from the cache")]
    cache_write_tokens: Annotated[int, _doc("the part of the input that was written to the cache")]
    unpriced_tokens: Annotated[int, _doc("input and output of models without a price; `usd` leaves them out")]


class Attempt(TypedDict):
    """One attempt at a task by one agent. A move begins a new one."""

    swarm: str
    agent: str
    started_ms: int
    ended_ms: int | None
    cause: Annotated[str | None, _doc("why it ended")]
    cause_code: NotRequired[str | None]


class ProjectCheck(TypedDict):
    """The project's check of a task, as its lender reports it."""

    command: str
    status: Literal["passed", "failed", "not_run"]
    exit_status: int | None
    output: Annotated[str, _doc("the end of what it printed")]
    rounds: Annotated[int, _doc("how often it failed before, and went back to the agent")]
    tree: NotRequired[Annotated[str | None, _doc("a hash of the files on which it ran; older lenders do not say")]]
    warnings: NotRequired[Annotated[list[str], _doc("why it may fail on a fresh checkout, although it has passed")]]


class Candidate(TypedDict):
    """One result in a comparison."""

    task: str
    type: str
    swarm: str | None
    verdict: Annotated[
        Literal["working", "checking", "passed", "own_tests", "failed", "not_run", "unchanged", "no_result"],
        _doc("own_tests: it passes only with its changes of tests"),
    ]
    why: str | None
    lender_says_passed: bool | None
    checks: Annotated[list[str], _doc("the tasks that check it: with its changes of tests, and without them")]
    files: Annotated[int, _doc("that it changes")]
    added: Annotated[int, _doc("lines")]
    removed: int
    test_files: Annotated[int, _doc("tests and their settings among those files")]
    deleted_tests: int
    tests: Annotated[list[str], _doc("the first 20 of their paths")]
    cost: ModelCost | None
    unreadable_files: NotRequired[Annotated[int, _doc("files that a reader cannot judge by their diff")]]
    unreadable: NotRequired[Annotated[list[str], _doc("the first 5 of them, each with the reason")]]


class Comparison(TypedDict):
    """The attempts of a best-of, or the tasks of `task/check`."""

    winner: Annotated[str | None, _doc("the task with the smallest change that passes")]
    no_sandbox: Annotated[str | None, _doc("why the lenders' word was taken for the check")]
    candidates: list[Candidate]


class Todo(TypedDict):
    """One item of an agent's to-do list."""

    text: str
    status: Literal["pending", "in_progress", "completed"]


class QuestionOption(TypedDict):
    """One answer that an agent suggests."""

    label: str
    description: str


class QuestionField(TypedDict):
    """One part of a question. Any text is an answer too."""

    name: str
    text: str
    options: list[QuestionOption]
    multiple: Annotated[bool, _doc("several options may be chosen")]


class TaskEvent(TypedDict):
    """One event of a task. Its kind says which of the optional fields it has. Skip kinds that you do not know."""

    seq: Annotated[int, _doc("rises, with gaps")]
    kind: str
    text: Annotated[str, _doc("a line, the title of a tool call, the hunks of a diff, or details of a wait")]
    call: NotRequired[Annotated[str, _doc("tool_start, tool_output, tool_end, diff: names the tool call")]]
    action: NotRequired[Annotated[str, _doc("tool_start: read, edit, execute, search, …")]]
    command: NotRequired[Annotated[str, _doc("tool_start: the shell command, or empty")]]
    path: NotRequired[Annotated[str, _doc("tool_start, diff: the file, or empty")]]
    output: NotRequired[Annotated[str, _doc("tool_output, tool_end: the end of the output so far")]]
    lines: NotRequired[Annotated[int, _doc("tool_output, tool_end: how many lines the whole output has")]]
    failed: NotRequired[Annotated[bool, _doc("tool_end: if true, `output` says why")]]
    exit_status: NotRequired[Annotated[int | None, _doc("tool_end: of a command, if the agent tells it")]]
    added: NotRequired[Annotated[int, _doc("diff: lines")]]
    removed: NotRequired[Annotated[int, _doc("diff: lines")]]
    items: NotRequired[Annotated[list[Todo], _doc("todos: the whole list")]]
    what: NotRequired[Annotated[str, _doc("wait: setup, model, rate_limit or check")]]
    over: NotRequired[Annotated[bool, _doc("wait: it has ended")]]
    input_tokens: NotRequired[Annotated[int, _doc("cost: of the task so far")]]
    output_tokens: NotRequired[Annotated[int, _doc("cost: of the task so far")]]
    usd: NotRequired[Annotated[float | None, _doc("cost: an estimate; null if no price is known")]]
    thought: NotRequired[Annotated[bool, _doc("partial: the line is a thought")]]
    id: NotRequired[Annotated[str, _doc("said, question, plan, answered: names the words, question or plan")]]
    fields: NotRequired[Annotated[list[QuestionField], _doc("question: its parts")]]
    approved: NotRequired[Annotated[bool | None, _doc("answered: null for a question, or a plan that nobody judged")]]
    state: NotRequired[Annotated[str, _doc("review: as in the task's `review`; `text` is the owner's comment")]]
    branch: NotRequired[Annotated[str, _doc("review: in the owner's repository, or empty")]]
    project: NotRequired[Annotated[str, _doc("asked: its name. `state` is asked, answered or failed")]]
    commit: NotRequired[Annotated[str, _doc("asked: that the answer is about, or empty")]]


class Words(TypedDict):
    """A message that was sent to a task while it waited or ran."""

    id: str
    text: str
    said: Annotated[bool, _doc("they have reached the agent")]


class AskedReview(TypedDict):
    """The review of a change to a lender's project."""

    id: Id
    state: ReviewState
    comment: Annotated[str | None, _doc("of the owner")]
    branch: Annotated[str | None, _doc("in the owner's repository")]
    commit: str | None
    note: Annotated[str | None, _doc("what went wrong, such as why no turn follows a send-back")]
    expires_ms: int
    files_changed: int
    added: Annotated[int, _doc("lines")]
    removed: Annotated[int, _doc("lines")]
    warnings: NotRequired[Annotated[list[str], _doc("what it leaves out, and what was not checked")]]
    warning_codes: NotRequired[Annotated[list[str], _doc("the code of each warning")]]


class TaskLimits(TypedDict):
    """The spending limits that a task has, its own or inherited."""

    max_tokens: NotRequired[int]
    max_usd: NotRequired[float]
    conversation_usd: NotRequired[float]


class AgentHistory(TypedDict):
    """The history of a coding agent, as your node has it."""

    coding_agent: Annotated[str, _doc("the preset that can read it")]
    root: Annotated[str, _doc("root of the agent's home")]


class TaskInfo(TypedDict):
    """A task that this node submitted."""

    id: str
    type: str
    state: TaskState
    swarm: Annotated[str | None, _doc("the swarm that runs it, or ran it last")]
    agent: str | None
    progress: Annotated[float, _doc("from 0 to 1")]
    note: Annotated[str, _doc("what the agent says about its progress")]
    result: Annotated[Any, _doc("the agent's answer; null until then")]
    want_files: NotRequired[Annotated[bool, _doc("the agent's files come back")]]
    files: Annotated[str | None, _doc("root of the files that came back")]
    error: Annotated[str | None, _doc("why it failed")]
    reason: Annotated[str | None, _doc("why it waits, or why it began again")]
    priority: Priority
    key: Annotated[str, _doc("the same key is the same task")]
    attempt: Annotated[int, _doc("how often it began")]
    submitted_ms: int
    ended_ms: int | None
    revision: Annotated[int, _doc("changes whenever the task changes")]
    # Older nodes lack the fields below.
    summary: NotRequired[Annotated[str, _doc("the beginning of its input")]]
    usage: NotRequired[Tokens | None]
    cost: NotRequired[ModelCost | None]
    attempts: NotRequired[Annotated[list[Attempt], _doc("the last 20")]]
    exit_status: NotRequired[Annotated[int | None, _doc("of a plain program")]]
    conversation: NotRequired[str | None]
    continues: NotRequired[Annotated[str | None, _doc("the task of the turn before")]]
    parent: NotRequired[Annotated[str | None, _doc("the task whose subtask, attempt or check it is")]]
    repo: NotRequired[Annotated[bool, _doc("the files that were sent are a repository")]]
    sent_files: NotRequired[Annotated[str | None, _doc("root of the files that were sent")]]
    output_files: NotRequired[Annotated[str | None, _doc("root of an output that was too large for `result`")]]
    output_exact: NotRequired[Annotated[bool, _doc("false: only `task/output` has the exact bytes")]]
    output: NotRequired[Annotated[str | None, _doc("the end of what a failed task printed")]]
    expected_ms: NotRequired[Annotated[int | None, _doc("while it waits: the next agent is free by then")]]
    not_before_ms: NotRequired[Annotated[int | None, _doc("the earliest time of the next attempt")]]
    error_code: NotRequired[Annotated[str | None, _doc("the code of `error`")]]
    reason_code: NotRequired[Annotated[str | None, _doc("the code of `reason`, if it has one")]]
    warnings: NotRequired[list[str]]
    warning_codes: NotRequired[Annotated[list[str], _doc("the code of each warning")]]
    check: NotRequired[Annotated[ProjectCheck | None, _doc("null: it has none")]]
    agent_history: NotRequired[AgentHistory | None]
    checkpoint_due: NotRequired[Annotated[bool, _doc("it has ended, and its coding agent still saves its work")]]
    model: NotRequired[Annotated[str | None, _doc("that was chosen for its conversation")]]
    effort: NotRequired[Annotated[str | None, _doc("that was chosen for its conversation")]]
    plan: NotRequired[Annotated[bool, _doc("it is in plan mode, and no plan is approved yet")]]
    question: NotRequired[Annotated[TaskEvent | None, _doc("the question or plan that waits for an answer")]]
    words: NotRequired[list[Words]]
    next_turn: NotRequired[Annotated[str | None, _doc("the turn that the node made of late words or a send-back")]]
    name: NotRequired[Annotated[str | None, _doc("what its submitter called it")]]
    after: NotRequired[Annotated[list[str], _doc("the tasks that must be done before it starts")]]
    first_turn: NotRequired[Annotated[str | None, _doc("an earlier turn whose changes its own changes include")]]
    comparison: NotRequired[Annotated[Comparison | None, _doc("it ends with the result of the winner")]]
    works_on: NotRequired[Annotated[bool, _doc("its agent works on the lender's project")]]
    review: NotRequired[Annotated[AskedReview | None, _doc("of its change to that project")]]
    limits: NotRequired[TaskLimits]
    image: NotRequired[Annotated[str | None, _doc("the root of its sandbox, with the digest")]]
    start_in: NotRequired[Annotated[str | None, _doc("the directory in which its chat began")]]
    decided_alone: NotRequired[
        Annotated[list[str], _doc("the questions of its agent that nobody answered, in brief")]
    ]
    read: NotRequired[Annotated[bool, _doc("an attached client has got its failure, or those questions")]]
    dismissed: NotRequired[Annotated[bool, _doc("see `conversation/dismiss`")]]
    read_only: NotRequired[Annotated[bool, _doc("it is a question, and changes nothing")]]
    commit: NotRequired[Annotated[str | None, _doc("of the lender's project, as its agent had it")]]
    requests: NotRequired[Annotated[list[str], _doc("the tasks with which its agent has requested changes")]]
    requested_from: NotRequired[Annotated[str | None, _doc("the project, if an agent has requested this task")]]


class TaskReview(TypedDict):
    """The state of the review of a change to a lender's project."""

    task: Annotated[TaskInfo, _doc("the turn that counts")]
    open: Annotated[bool, _doc("it has not ended, or its change waits for the owner")]
    diff: Annotated[str | None, _doc("of all turns, up to 128 KiB")]
    diff_cut: bool


class ReviewRequest(TypedDict):
    """A message to the agent that made a change."""

    by: Literal["borrower", "owner"]
    text: str


class AcceptedChange(TypedDict):
    """A change that the owner has accepted."""

    review: str
    branch: str
    commit: str


class Review(AskedReview):
    """A change to a project of this node, for its owner. Others wrote `requests`, `answer` and `diff`."""

    swarm: Annotated[str, _doc("that asked for it")]
    task: str
    conversation: str
    type: str
    repo: Annotated[str, _doc("the path of the project")]
    turn: Annotated[int, _doc("of its conversation, from 1")]
    requests: list[ReviewRequest]
    answer: str
    diff: Annotated[str | None, _doc("up to 128 KiB; null in lists, and once the borrower has the decision")]
    diff_cut: bool
    tests: Annotated[list[str], _doc("the first 20 tests that it changes")]
    added_tests: NotRequired[Annotated[list[str], _doc("those of `tests` that only gain new tests")]]
    project_file: Annotated[bool, _doc("it changes .zenmesh.toml")]
    check: ProjectCheck | None
    usage: Annotated[Tokens | None, _doc("of all turns")]
    cost: ModelCost | None
    base: Annotated[str | None, _doc("root of the files that it changes, while it waits")]
    files: Annotated[str | None, _doc("root of the changes, while it waits")]
    since_ms: int
    decided_ms: int | None
    replaced_by: Annotated[str | None, _doc("the review of a later turn")]
    told: Annotated[bool, _doc("the borrower's node has the decision")]
    commit_count: NotRequired[Annotated[int, _doc("how many of the agent's commits its branch keeps")]]
    commits: NotRequired[Annotated[list[str], _doc("their messages, while it waits; `review show` adds them")]]
    builds_on: NotRequired[Annotated[list[AcceptedChange], _doc("those that it starts from, and the base lacked")]]
    warning_codes: NotRequired[Annotated[list[str], _doc("the code of each warning")]]


class Reviews(TypedDict):
    """Reviews, the oldest first."""

    reviews: list[Review]


class TaskList(TypedDict):
    """Tasks that this node submitted."""

    tasks: list[TaskInfo]
    next: NotRequired[Annotated[int | None, _doc("pass it as `before` to get the page of older tasks")]]


class ConversationInfo(TypedDict):
    """A conversation: tasks that continue each other."""

    id: Annotated[str, _doc("that of its first turn")]
    title: Annotated[str, _doc("the beginning of its first prompt")]
    repository: Annotated[str | None, _doc("the name of the directory that was sent")]
    type: str
    swarm: Annotated[str | None, _doc("its latest lender")]
    turn_count: int
    last_turn: Annotated[TaskInfo, _doc("without its result")]
    last_work: Annotated[TaskInfo | None, _doc("the last turn that has files to apply, without its result")]
    started_ms: int
    updated_ms: int
    usage: Tokens | None
    cost: ModelCost | None
    directory: NotRequired[Annotated[str | None, _doc("a client adds it: where the files came from")]]
    applied: NotRequired[Annotated[bool | None, _doc("a client adds it; null: no changes, or they are gone")]]
    branch: NotRequired[
        Annotated[str | None, _doc("a client adds it: that of the last turn; empty: a detached HEAD")]
    ]


WaitingKind = Literal["not_applied", "failed", "decided_alone", "plan"]


class Waiting(TypedDict):
    """Something that a conversation leaves for its user."""

    conversation: str
    title: str
    repository: str | None
    kind: WaitingKind
    text: Annotated[str, _doc("for people")]
    since_ms: Annotated[int, _doc("when its turn ended")]
    command: Annotated[str, _doc("that deals with it")]


class ConversationList(TypedDict):
    """Conversations, the one with the newest turn first."""

    conversations: list[ConversationInfo]
    next: Annotated[int | None, _doc("pass it as `before` to get the page of older ones")]


class Turn(TaskInfo):
    """A task of a conversation. Its answer is `result`."""

    prompt: Annotated[str, _doc("up to 32,000 bytes")]


class ConversationTurns(ConversationInfo):
    """A conversation with its turns."""

    turns: Annotated[list[Turn], _doc("the oldest first; the newest that fit into 16 MiB")]
    requested: NotRequired[Annotated[list[TaskInfo], _doc("all turns of the changes that its agent has requested")]]
    features: NotRequired[Annotated[list[str], _doc("as in `status`")]]


class ExportedConversation(TypedDict):
    """A new conversation of your own coding agent, with the messages of one at a lender."""

    conversation: str
    program: Annotated[str, _doc("the name of its preset")]
    session: Annotated[str, _doc("its id in that program")]
    file: str
    messages: int
    command: Annotated[str, _doc("the shell command that resumes it")]
    warnings: list[str]


class TaskOutput(TypedDict):
    """The exact bytes that a task's program printed."""

    id: str
    output: Annotated[str | None, _doc("in base64")]
    output_files: Annotated[str | None, _doc("for large output: root of a directory with the file `output`")]
    warnings: list[str]


class TaskEvents(TypedDict):
    """Live output after a cursor."""

    id: str
    events: list[TaskEvent]
    next: Annotated[int, _doc("pass it as `after` to get what follows")]
    ended: Annotated[bool, _doc("nothing follows")]
    task: TaskInfo


class CancelledBatch(TypedDict):
    """The tasks of a batch that were cancelled."""

    batch: str
    cancelled: int


class LenderCopies(TypedDict):
    """A lender that was asked to delete her copies of removed tasks."""

    swarm: str
    copies: Annotated[
        Literal["deleted", "asked", "unreachable", "too_old", "left"],
        _doc("deleted: she has confirmed it. Otherwise the node goes on asking"),
    ]


class StandbyAsked(TypedDict):
    """The lender that was asked to start an agent."""

    swarm: Annotated[str | None, _doc("null: no lender with a free agent knows the request")]


class Removed(TypedDict):
    """Ended tasks that were deleted."""

    removed: int
    bytes: int
    lenders: NotRequired[Annotated[list[LenderCopies], _doc("of these tasks, and all that owe an earlier answer")]]
    warnings: NotRequired[list[str]]


class TaskLog(TypedDict):
    """The end of what an agent wrote beside its answer."""

    id: str
    log: str


# agents, leases and moves

# A class cannot have fields that are named as keywords.
_For = TypedDict("_For", {"for": Annotated[str | None, _doc("the swarm that borrowed it")]})
_From = TypedDict("_From", {"from": str})


class _Abilities(TypedDict, total=False):
    coding_agent: Annotated[str | None, _doc('its preset, or "acp"; null: another kind of agent, or not told')]
    abilities: Annotated[list[str], _doc("steer, questions, plan, model, effort, images, documents")]
    models: Annotated[list[str], _doc("that a task may choose, the default first; empty: any that the agent knows")]
    efforts: Annotated[list[str], _doc("that a task may choose; empty: any that the agent knows")]
    about: Annotated[str | None, _doc("what it is for, in its lender's words")]
    works_on: Annotated[bool, _doc("it works on its lender's project, and she reviews each change")]
    images: Annotated[list[str], _doc("the registries, repositories and digests that a project's image may have")]
    project: Annotated[str | None, _doc("the name of its lender's project that it knows or works on")]
    commit: Annotated[str | None, _doc('of that project; it ends in "-dirty" with uncommitted changes')]


class Agent(_For, _Abilities):
    """An agent of this node."""

    swarm: str
    agent: str
    type: str
    state: AgentState
    task: str | None
    cost: Cost
    problem: NotRequired[Annotated[str | None, _doc("why it cannot work; the node tries again")]]
    problem_code: NotRequired[str | None]


class Offer(_Abilities):
    """Agents of one type that another swarm lends."""

    swarm: str
    type: str
    total: Annotated[int, _doc("0 while its node drains")]
    free: int
    cost: Cost
    tags: list[str]
    paused: NotRequired[Annotated[str | None, _doc("why it lends none for now: its hours, a quota")]]
    resumes_ms: NotRequired[int | None]
    hosts: NotRequired[Annotated[list[str] | None, _doc('that its agents may reach; "*" is all; null: not told')]]
    tools: NotRequired[Annotated[list[str], _doc("programs that its lender has named")]]


class PlanSummary(TypedDict):
    """A plan: tasks that need each other."""

    name: str
    state: Annotated[TaskState, _doc("RUNNING until all steps have ended; DONE if all are done")]
    started_ms: Annotated[int, _doc("of its last run")]
    counts: Annotated[dict[str, int], _doc("its steps by their state")]
    usd: Annotated[float, _doc("the estimated cost so far")]
    max_usd: float | None


class PlanStepInfo(TypedDict):
    """One step of a plan."""

    name: str
    task: str
    type: str
    needs: list[str]
    merge: Annotated[bool, _doc("it joins parallel steps, and needs an agent only for a conflict")]
    origin: Annotated[str | None, _doc("the same for all steps of one repository; the last has the work of all")]
    state: TaskState
    swarm: str | None
    reason: Annotated[str | None, _doc("why it waits, or why it has failed")]
    usd: float
    review: NotRequired[Annotated[ReviewState | None, _doc("of its change to a lender's project")]]
    reason_code: NotRequired[Annotated[str | None, _doc("the code of `reason`, if it has one")]]
    warnings: NotRequired[Annotated[list[str], _doc("of its task, such as an earlier change that it lacks")]]
    warning_codes: NotRequired[Annotated[list[str], _doc("the code of each warning")]]


class PlanInfo(PlanSummary):
    """A plan with its steps. Each step comes after the steps that it needs."""

    steps: list[PlanStepInfo]
    new: NotRequired[Annotated[list[str], _doc("of `plan/run`: the steps that get a new task")]]
    again: NotRequired[
        Annotated[dict[str, str], _doc("of `plan/run`: why each step of the last run gets a new task")]
    ]
    warnings: NotRequired[Annotated[list[str], _doc("one for each branch that is not checked as a whole")]]
    warning_codes: NotRequired[Annotated[list[str], _doc("the code of each warning")]]


class PlanList(TypedDict):
    """The plans, the newest first."""

    plans: list[PlanSummary]


class RefusedHost(TypedDict):
    """A host that a task asked for, and that its pool does not allow."""

    host: str
    command: Annotated[str, _doc("the command that allows it")]


class PoolRequest(TypedDict):
    """The hosts and programs that a borrower's project needs, and that a pool lacks."""

    needs: str
    remedy: Annotated[str, _doc("the command that allows them, and what it opens")]


class PoolImages(TypedDict):
    """The container images that the projects of a pool may use."""

    allowed: list[str]
    stored: Annotated[dict[str, int], _doc("the unpacked ones among them, each with its MiB")]
    limit_mib: int
    problem: Annotated[str | None, _doc("why none is offered")]


class PoolStatus(TypedDict):
    """A pool of this node, and the sandbox that its agents really have."""

    type: str
    isolation: Literal["closed", "open", "none"]
    problem: Annotated[str | None, _doc("why there is no sandbox")]
    remedy: str | None
    refused_hosts: NotRequired[list[RefusedHost]]
    images: NotRequired[PoolImages]
    notes: NotRequired[Annotated[list[str], _doc("what its gateway has removed, or could not count")]]
    requests: NotRequired[list[PoolRequest]]


class Reloaded(TypedDict):
    """The types of the pools that differ from before."""

    added: list[str]
    changed: list[str]
    removed: list[str]
    needs_restart: NotRequired[Annotated[bool, _doc("zenmesh's files have changed, so no agent starts until then")]]


class Unblocked(TypedDict):
    """The answer to `lent/unblock`."""

    lifted: Annotated[bool, _doc("this node had inherited a block of that swarm")]


class RecentRun(TypedDict):
    """One of the last 200 runs on this node's agents since it started."""

    agent: str
    type: str
    borrower: str
    task: str
    started_ms: int
    ended_ms: int | None
    outcome: Annotated[str | None, _doc("done, failed, lost, stopped or moved; null while it runs")]


class KnownPool(TypedDict):
    """Agents of one type that a member lends to this swarm, or lent when it was last seen."""

    type: str
    total: int
    free: Annotated[int | None, _doc("that this swarm can borrow now; null without a current offer")]
    allowed: Annotated[bool, _doc("false: the federation's policy forbids this swarm the type")]
    cost: Cost
    coding_agent: str | None
    works_on: Annotated[bool, _doc("they work on their lender's project")]
    about: str | None


class KnownAgent(_For):
    """An agent of a member, as that member reports it."""

    agent: str
    type: str
    state: Annotated[str, _doc("starting, free, leased or busy")]
    ends_ms: Annotated[int | None, _doc("when its lease ends at the latest")]


class KnownBooking(_For):
    """A time for which a swarm has booked agents of a member, as that member reports it."""

    type: str
    count: int
    starts_ms: int
    ends_ms: int


class MemberAgents(TypedDict):
    """The pools and agents of one member. Only the member itself vouches for them."""

    swarm: str
    swarm_id: Id
    connected: Annotated[bool, _doc("false: `pools` has what it last offered")]
    answer: Annotated[ReportAnswer, _doc("to the request for its `agents`")]
    load: Annotated[float | None, _doc("from 0 to 1: of its agents or its cores; null if unknown")]
    memory_available: Annotated[int | None, _doc("bytes")]
    pools: list[KnownPool]
    agents: Annotated[list[KnownAgent] | None, _doc("of these pools, at most 256; null without an answer")]
    bookings: Annotated[list[KnownBooking] | None, _doc("the next ones of these pools; null without an answer")]


class FederationAgents(TypedDict):
    """The agents of all members, as far as this swarm may see them."""

    members: list[MemberAgents]


class ClosedPool(TypedDict):
    """A pool that a member lends to others by name, and not to this swarm."""

    swarm: str
    type: str


class OfferedProject(TypedDict):
    """A project that this swarm can ask."""

    name: Annotated[str, _doc("with its owner, such as alice/api")]
    owner: str
    type: Annotated[str, _doc("of the agents that answer for it")]
    about: Annotated[str | None, _doc("what it is, in its owner's words")]
    commit: Annotated[str | None, _doc("null while its owner is offline")]
    takes_changes: Annotated[bool, _doc("its owner reviews each")]
    answers: Annotated[bool, _doc("false: its owner's node is too old for questions")]
    unavailable: Annotated[str | None, _doc("why it takes no task now")]


class AskableProjects(TypedDict):
    """The projects that the caller may ask."""

    projects: list[OfferedProject]


class ProjectAnswer(TypedDict):
    """How a question to a project stands."""

    project: str
    state: Annotated[Literal["answered", "waiting", "failed"], _doc("waiting: send the same question again")]
    text: Annotated[str, _doc("the answer, or the reason. Another swarm may have written it")]
    task: Annotated[str | None, _doc("of the question, once it has ended")]
    commit: Annotated[str | None, _doc("that the answer is about")]
    cost: ModelCost | None


class RequestedChange(TypedDict):
    """A request for a change to a project. Its owner or her agent wrote `comment`, `answer` and `diff`."""

    project: str
    request: Annotated[str, _doc("its words; those of an earlier request, if that one stands for this")]
    state: Annotated[str, _doc("unapproved, queued, running, failed, cancelled, unchanged, or that of its review")]
    question: NotRequired[Annotated[str, _doc("for the user, while it is unapproved")]]
    task: NotRequired[Annotated[str, _doc("its first turn")]]
    reason: NotRequired[Annotated[str | None, _doc("why it is queued")]]
    comment: NotRequired[str]
    branch: NotRequired[str]
    commit: NotRequired[str]
    answer: NotRequired[str]
    error: NotRequired[str]
    diff: NotRequired[Annotated[str, _doc("its beginning")]]


class Agents(TypedDict):
    """This node's agents, and those that others offer it."""

    agents: list[Agent]
    draining: NotRequired[Annotated[bool, _doc("this node takes no new work")]]
    offers: list[Offer]
    projects: NotRequired[list[OfferedProject]]
    without_access: NotRequired[list[ClosedPool]]
    runs: NotRequired[list[RecentRun]]
    allowed_types: NotRequired[Annotated[list[str] | None, _doc("that the policy lets this swarm borrow; null: all")]]
    federation: NotRequired[Annotated[FederationAgents, _doc("with `zenmesh agents --all`")]]
    pools: NotRequired[list[PoolStatus]]


class Lease(TypedDict):
    """The right to use one agent."""

    lease: Annotated[str, _doc("its id")]
    type: str
    swarm: Annotated[str, _doc("the lender; in `lent` the borrower")]
    agent: str
    task: Annotated[str | None, _doc("the task that the agent works on")]
    cost: Cost
    ends_ms: int | None
    priority: NotRequired[Annotated[Priority | None, _doc("as the queens have decided it")]]
    context: NotRequired[Annotated[str | None, _doc("what its borrower wants it for; only its lender shows it")]]


class _Window(TypedDict):
    """Agents for a time. Times are by this node's clock."""

    type: str
    swarm: Annotated[str, _doc("the lender; in `promised` the borrower")]
    count: int
    starts_ms: int
    ends_ms: int
    cost: Cost


class WindowOffer(_Window):
    """A window of time that a lender offers. It holds nothing."""

    in_time: Annotated[bool, _doc("false: it starts later than asked")]


class Booking(_Window):
    """A lender's promise of agents for a window of time."""

    booking: Annotated[str, _doc("its id")]
    state: Literal["booked", "open", "ended"]
    reason: Annotated[str | None, _doc("why it has ended early")]
    context: NotRequired[Annotated[str | None, _doc("what its borrower wants it for; only its lender shows it")]]


class BookingRefusal(TypedDict):
    """A lender that makes no offer."""

    swarm: str
    reason: str


class Negotiation(TypedDict):
    """The answers of the lenders to a request, and what was booked."""

    bookings: list[Booking]
    offers: Annotated[list[WindowOffer], _doc("the best first")]
    refusals: list[BookingRefusal]


class HeldLeases(TypedDict):
    """Agents that this node holds."""

    leases: list[Lease]


class Leases(HeldLeases):
    """Agents that this node holds, and agents that it lent."""

    lent: list[Lease]
    bookings: NotRequired[list[Booking]]
    promised: NotRequired[Annotated[list[Booking], _doc("the bookings of other swarms at this node")]]


class Move(_From):
    """A move of an agent to another swarm, in progress or ended."""

    id: str
    agent: str
    to: Annotated[str | None, _doc("the swarm that gets the agent")]
    state: Literal["MOVING", "DONE", "ABORTED", "UNCERTAIN"]
    step: Literal[
        "REQUEST", "VALIDATE", "ACCEPT", "PREPARE", "CHECKPOINT", "TRANSFER", "CONFIRM", "RELEASE", "ACTIVE"
    ]
    bytes: Annotated[int, _doc("bytes that have arrived")]
    total: int
    conversation: NotRequired[Annotated[str | None, _doc("if it moves between two turns")]]
    pause_ms: Annotated[int | None, _doc("how long the agent did not work")]
    cause: Annotated[str | None, _doc("why it ended so")]


class Moves(TypedDict):
    """Moves away from this node."""

    migrations: list[Move]


class Staying(TypedDict):
    """Work that a drain cannot move."""

    agent: Annotated[str | None, _doc("null for a conversation between two turns")]
    conversation: str | None
    borrower: str
    cause: Annotated[str, _doc("why it cannot move")]


class Drain(Moves):
    """The progress of this node in handing over its work."""

    draining: bool
    working: Annotated[int, _doc("agents that still work here")]
    moving: NotRequired[Annotated[int, _doc("moves that have not ended")]]
    staying: NotRequired[list[Staying]]
    results: NotRequired[Annotated[int, _doc("results that their borrowers have not fetched")]]


class Spent(TypedDict):
    """The tokens of one day, swarm and type of agent."""

    day_ms: Annotated[int, _doc("the start of the day in UTC")]
    swarm: Annotated[str, _doc("the borrower in `lent`, the lender in `borrowed`")]
    type: str
    input_tokens: int
    output_tokens: int
    tokens_per_day: Annotated[int | None, _doc("the borrower's quota; in `lent` only")]
    # Older nodes lack the fields below.
    cost: NotRequired[ModelCost]
    usd_per_day: NotRequired[Annotated[float | None, _doc("the borrower's quota in dollars")]]
    unpriced_tokens_per_day: NotRequired[Annotated[int | None, _doc("its quota for models without a price")]]
    own: NotRequired[Annotated[bool, _doc("in `borrowed`: work on your own agents, which `lent` has too")]]


class Spending(TypedDict):
    """Tokens spent on this node's agents, and by this node's tasks."""

    lent: list[Spent]
    borrowed: list[Spent]


class MonthAmount(Tokens):
    """A sum of a month. It has the fields by which it is grouped."""

    swarm: NotRequired[Annotated[str | None, _doc("the borrower in `lent`, the lender in `borrowed`")]]
    type: NotRequired[str]
    model: NotRequired[Annotated[str | None, _doc("null: unknown, as for all that was borrowed")]]
    cost: ModelCost


class MonthTotals(TypedDict):
    """One side of a month. Each list adds up to `total`, and has the most expensive first."""

    total: MonthAmount
    by_swarm: list[MonthAmount]
    by_type: list[MonthAmount]
    by_model: list[MonthAmount]
    rows: Annotated[list[MonthAmount], _doc("by swarm, type and model")]


class MonthSpending(TypedDict):
    """The tokens of a calendar month in UTC."""

    month: Annotated[str, _doc("such as 2026-03")]
    months: Annotated[list[str], _doc("all that have totals, the oldest first")]
    lent: Annotated[MonthTotals, _doc("on this node's agents, with this swarm's own work")]
    borrowed: Annotated[MonthTotals, _doc("on the agents of other swarms")]


class LentCounts(TypedDict):
    """The amount of a run's activity, also where its lists are cut or deleted."""

    commands: int
    files: int
    hosts: int
    refused_hosts: int


class LentProgress(TypedDict):
    """The work of a run so far. The size covers the edits that its agent has reported."""

    branch: Annotated[str | None, _doc("the base of the pool, if it works on your project")]
    files_changed: int
    added: int
    removed: int
    checking: Annotated[bool, _doc("the project's check runs now")]


class LentRun(TypedDict):
    """One attempt at a task on an agent of this node."""

    task: Annotated[str, _doc("its id, which the borrower chose")]
    borrower: str
    type: str
    agent: str
    summary: Annotated[str, _doc("the beginning of its input")]
    started_ms: int
    ended_ms: int | None
    state: RunState
    error: str | None
    models: Annotated[list[str], _doc("that it spent tokens on")]
    hosts: Annotated[list[str], _doc("that it reached through the gateway, as HOST:PORT")]
    usage: Tokens | None
    cost: ModelCost | None
    # Older nodes lack the fields below.
    refused_hosts: NotRequired[list[str]]
    counts: NotRequired[LentCounts]
    deleted: NotRequired[Annotated[bool, _doc("its borrower has removed the task, or has left")]]
    progress: NotRequired[Annotated[LentProgress, _doc("while it runs")]]
    commands: NotRequired[Annotated[list[str], _doc("in `lent/show`: the first 500")]]
    files: NotRequired[Annotated[list[str], _doc("in `lent/show`: the first 500 that it has changed")]]
    read_only: NotRequired[Annotated[bool, _doc("it is a question")]]
    question: NotRequired[Annotated[str, _doc("in `lent/show`: all words of a question, up to 16,000 bytes")]]


class LentRuns(TypedDict):
    """The runs on this node's agents."""

    runs: list[LentRun]
    next: Annotated[int | None, _doc("pass it as `before` to get the page of older runs")]


# memory


class Written(TypedDict):
    """The receipt for a write."""

    key: str
    swarm: str
    term: int
    seq: Annotated[int, _doc("its position in the swarm's log")]
    durable: Annotated[Literal[True], _doc("it is on disk here")]
    replicated: Annotated[bool, _doc("enough other members hold it too")]


class Counted(Written):
    """The receipt for an addition."""

    value: Annotated[int, _doc("the count, as this node knows it")]


class Values(TypedDict):
    """The values of a key in all swarms."""

    key: str
    values: Annotated[dict[str, Any], _doc("by swarm")]


class Value(TypedDict):
    """The value of a key in one swarm."""

    key: str
    swarm: str
    value: Any


class SharedValue(TypedDict):
    """The value that all swarms share under a key."""

    key: str
    kind: Literal["value", "set", "count"]
    value: Any


class Keys(TypedDict):
    """Keys that begin with a prefix."""

    prefix: str
    keys: Annotated[dict[str, list[str]], _doc("sorted, by swarm; shared keys by kind: count, set, value")]
    next: NotRequired[Annotated[str, _doc("more keys follow: pass this as `after`")]]


# proposals


class Tally(TypedDict):
    """Weights of the votes. The target of an expulsion does not count in the total."""

    approve: int
    reject: int
    abstain: int
    total: int


class Ballot(TypedDict):
    """One queen's vote on a proposal."""

    voter: NotRequired[Annotated[str, _doc("its name. A decision with its proof has only ids")]]
    voter_id: Id
    choice: Choice
    reason: Annotated[str | None, _doc("written by the voter")]


class _Proposal(TypedDict):
    proposal: Id
    proposer_id: Id
    subject: Subject
    action: str
    details: Annotated[dict[str, Any], _doc("depends on the action; swarms by their ids")]
    created_ms: Annotated[int, _doc("by the proposer's clock")]
    deadline_ms: int
    tally: Tally


class OpenProposal(_Proposal):
    """A proposal that waits for votes."""

    proposer: str
    left_s: NotRequired[Annotated[float, _doc("until the deadline, by the clock of the chain")]]
    status: Literal["OPEN"]
    height: Annotated[int, _doc("of the block that opened it")]
    ballots: Annotated[dict[str, Choice], _doc("by swarm")]
    waits_for: NotRequired[Annotated[list[str], _doc("the voters that have not voted")]]
    votes: NotRequired[Annotated[list[Ballot], _doc("the ballots with their reasons")]]


class Proposals(TypedDict):
    """The open proposals."""

    proposals: list[OpenProposal]


class Proposed(TypedDict):
    """A proposal that was recorded in the chain."""

    proposal: Id
    height: Annotated[int, _doc("of the block that opened it")]


class _Decided(_Proposal):
    status: Literal["APPROVED", "REJECTED", "EXPIRED"]
    void: Annotated[str | None, _doc("why an approved action changed nothing")]
    height: Annotated[int, _doc("of the block that decided it")]
    decided_ms: int
    votes: NotRequired[Annotated[list[Ballot] | None, _doc("until it was decided; null if their blocks are missing")]]


class Decision(_Decided):
    """A proposal that was decided."""

    proposer: str
    certificate: Annotated[Hex | None, _doc("what a quorum signed; null if this node skipped that block")]


class Decisions(TypedDict):
    """The last 1,024 decisions, the oldest first."""

    decisions: list[Decision]


class FollowedDecision(Decision):
    """A decision with its place in the order of all decisions: `height`, then `index`."""

    index: Annotated[int, _doc("among the decisions of its block, from 0")]


class FollowedDecisions(TypedDict):
    """All decisions of the next blocks that have any."""

    decisions: list[FollowedDecision]
    next: Annotated[int, _doc("the `since` of the next call")]


class ProofStep(TypedDict):
    """One block of a proof."""

    block: Hex
    certificate: Hex
    state: NotRequired[Annotated[Hex, _doc("the state before the block, in place of the blocks left out")]]


class CertifiedDecision(_Decided):
    """A decision with the certificate of its block."""

    federation_id: Hash
    federation_name: str
    certificate: Annotated[Hex, _doc("what a quorum signed")]


class ProvenDecision(CertifiedDecision):
    """A decision that `zenmesh verify` can check against the genesis."""

    proof: list[ProofStep]


class Voted(TypedDict):
    """This queen's vote."""

    proposal: Id
    choice: Choice
    reason: str | None
    kept: NotRequired[Annotated[bool, _doc("with `keep`: it waits for a quorum")]]


class WaitingProposal(TypedDict):
    """An open proposal, and whose votes it lacks."""

    proposal: Id
    proposer: str
    subject: NotRequired[Subject]
    action: str
    details: dict[str, Any]
    waits_for: list[str]
    left_s: float
    own_vote: Annotated[Literal["due", "kept", "counted", "none"], _doc("kept: cast, and not on the chain yet")]


# members


class Health(TypedDict):
    """Whether a member's queen is alive. The first three states are this node's view, the others the chain's."""

    state: Literal["active", "suspected", "failed", "suspended", "taking over", "quarantined", "expired"]
    since_ms: Annotated[int | None, _doc("null while it is active")]
    accused_by: list[str]


class Quorum(TypedDict):
    """The decisions that the reachable members can make."""

    rule: Literal["majority", "two-thirds"]
    state: Literal["QUORATE", "DEGRADED", "MINORITY"]
    reason: str
    can: Annotated[
        list[Literal["decide", "promise", "own"]],
        _doc("decide: get proposals decided; promise: agree to what needs no decision; own: write and share memory"),
    ]
    remedy: str | None
    weight: Annotated[int, _doc("reachable, this node included")]
    needed: Annotated[int, _doc("the weight that decides")]
    total: int
    crash_faults_tolerated: int
    byzantine_faults_tolerated: int


class BackupCopy(TypedDict):
    """How much of its queen's work a backup has."""

    state: Annotated[CopyState, _doc("copying: it may lack ended tasks")]
    changes: Annotated[int | None, _doc("that it lacks; null if it has not answered since the queen's start")]
    behind_s: Annotated[float | None, _doc("the age of the oldest of them, at most")]
    missing_directories: Annotated[int, _doc("of tasks; they could not be copied")]


class Backup(TypedDict):
    """A node that may replace a failed queen."""

    peer_id: str
    key: Hash
    rank: int
    expires_ms: int
    copy: NotRequired[Annotated[BackupCopy, _doc("with `zenmesh backup add` and `list` at the queen")]]


class Swarm(TypedDict):
    """A swarm's name and id."""

    swarm: str
    swarm_id: Id


class _Member(Swarm):
    project: str
    health: Annotated[Health | None, _doc("null if it has no vote, or the creator governs")]
    weight: int
    term: int
    peer_id: PeerId


class Member(_Member):
    """A swarm that belongs to the federation, or did."""

    state: MemberState
    backups: Annotated[list[Backup], _doc("the first in line first")]
    certified_weight: Annotated[int, _doc("before the cap on weights")]
    inviter: Annotated[str | None, _doc("null if it needed no ticket")]
    expires_ms: Annotated[int, _doc("of its certificate")]
    in_reach: Annotated[bool, _doc("it answered this node lately")]
    queen_key: Annotated[Hash, _doc("signs for the swarm in this term")]
    version: NotRequired[Annotated[str | None, _doc("of its node's zenmesh, as it last said; null if never linked")]]


class Members(TypedDict):
    """The federation and its members."""

    federation_id: Hash
    federation_name: str
    governed_by: Literal["creator", "queens"]
    epoch: int
    height: int
    quorum: Quorum
    members: list[Member]
    warnings: list[str]
    warning_codes: NotRequired[Annotated[list[str], _doc("the code of each warning")]]


class Invitation(TypedDict):
    """A ticket that admits one swarm."""

    ticket: Annotated[str, Meta(pattern="^zm1[1-9A-HJ-NP-Za-km-z]+$")]
    federation: str
    expires_ms: int
    votes: Annotated[bool, _doc("the new member votes at once")]
    note: Annotated[str | None, _doc("what it must wait for otherwise")]
    reach: NotRequired[Annotated[Literal["machine", "private", "ipv6", "public", "relay"], _doc("how far it works")]]
    reach_note: NotRequired[Annotated[str | None, _doc("what to do if that is not far enough")]]
    wait_note: NotRequired[Annotated[str | None, _doc("for whom a newcomer would have to wait now")]]
    id: NotRequired[Annotated[Id, _doc("for `ticket/revoke`; it is no secret")]]


class UnusedTicket(TypedDict):
    """A ticket that can still admit a swarm."""

    id: Id
    made_ms: int
    expires_ms: int
    no_vote: Annotated[bool, _doc("the new member is meant to have no vote")]


class UnusedTickets(TypedDict):
    """The unused tickets of this node, the oldest first."""

    tickets: list[UnusedTicket]


class TicketRevoked(Written):
    """The confirmation that this swarm's log revokes a ticket."""

    id: Id
    offline: Annotated[list[str], _doc("voters that accept the ticket until they hear of this")]
    older: Annotated[list[str], _doc("voters that accept it until their zenmesh is upgraded")]


class RelayStatus(TypedDict):
    """A relay that this node uses."""

    name: Annotated[str, _doc("HOST:PORT")]
    address: str
    peer_id: PeerId
    connected: bool
    error: Annotated[str | None, _doc("why the last attempt failed")]
    error_code: NotRequired[str | None]
    checks_members: NotRequired[Annotated[bool, _doc("it knows the present members of this federation")]]
    dropped_by: NotRequired[Annotated[list[str], _doc("the members that have dropped it")]]


class RelayDropped(Written):
    """This swarm has dropped a relay."""

    name: Annotated[str, _doc("HOST:PORT")]
    peer_id: PeerId
    dropped_by: Annotated[list[str], _doc("the members that have dropped it")]
    missing: Annotated[int, _doc("how many more members with a vote must drop it, until all nodes do")]


class RelaysReloaded(TypedDict):
    """The relays of config.toml were read again."""

    configured: int


class DialBack(TypedDict):
    """The result of one relay or member dialling this node back."""

    peer_id: PeerId
    seen_at: Annotated[str, _doc("the IP address that this node's connection comes from")]
    ports: Annotated[list[int], _doc("that it tried there")]
    reached: Annotated[list[int], _doc("the ports at which this node answered")]


class Reachability(TypedDict):
    """Whether others can connect to this node."""

    answers: list[DialBack]


class Fleet(TypedDict):
    """A member's part in its fleet."""

    expect: Annotated[int, _doc("how many machines are to vote; 0 if its line does not say")]
    admits: Annotated[bool, _doc("it is a voter, and so admits machines that have the secret")]


class Joining(TypedDict):
    """This node's request to join."""

    state: JoinState
    reason: str
    code: NotRequired[Annotated[str, _doc("for `zenmesh federation admit --code` on the member's node")]]


class Admitted(TypedDict):
    """This operator's approval of a swarm."""

    admitted: str
    state: Annotated[Literal["admitted", "approved"], _doc("approved: the other queens must approve too")]
    height: int


class PairingAdmitted(TypedDict):
    """This operator's ticket for a newcomer."""

    admitted: str
    state: Annotated[Literal["invited"], _doc("the newcomer joins once it has confirmed the code too")]
    height: int
    note: Annotated[str | None, _doc("why the newcomer gets no vote at once")]
    wait_note: NotRequired[Annotated[str | None, _doc("for whom the newcomer would have to wait now")]]


class Left(Swarm):
    """The confirmation that this swarm has left the federation."""

    state: Literal["LEFT"]
    height: int
    others_know: Annotated[bool, _doc("another member has that block, so this node can be stopped")]


class Resigned(Swarm):
    """The confirmation that this swarm has given up its vote."""

    state: str
    height: int
    others_know: Annotated[bool, _doc("a voter has that block, so this node can be stopped")]


class Renewed(TypedDict):
    """This swarm's new certificate."""

    swarm: str
    term: int
    state: str
    expires_ms: int
    height: int
    backups: NotRequired[list[Backup]]


class TakeoverPlan(TypedDict):
    """The plan by which the members would take over from a lost creator."""

    federation_id: Hash
    federation_name: str
    height: int
    parent: Annotated[Hash, _doc("the hash of the block before it")]
    hash: Annotated[Hash, _doc("the same on every node, for the same supporters")]
    creator: str
    supporters: Annotated[list[str], _doc("swarms that govern afterwards")]
    learners: Annotated[list[str], _doc("swarms without a vote until their nodes prove alive")]
    out_of_reach: Annotated[list[str], _doc("unreachable members, which may hold a later block")]
    needed: Annotated[int, _doc("how many members must sign")]
    members: Annotated[list[Swarm], _doc("swarms whose root keys may sign")]


class TakeoverDraft(TakeoverPlan):
    """The block by which the members take over, for their root keys to sign."""

    block: Hex


class TakenOver(TypedDict):
    """The result of a completed takeover: the queens govern now."""

    height: int
    signed_by: list[str]
    voters: list[str]


# status


class Peer(TypedDict):
    """A link, or an attempt to make one."""

    peer_id: PeerId
    swarm: Annotated[str | None, _doc("null for a peer that is no member")]
    state: Annotated[
        Literal["connected", "established", "dialing", "waiting", "no-address"],
        _doc("connected: no handshake yet; waiting: for the next try"),
    ]
    address: str | None
    inbound: bool
    carried_by: Annotated[str | None, _doc("the member, or `relay HOST:PORT`, that carries the link")]
    rtt_ms: float | None
    clock_offset_ms: Annotated[int | None, _doc("its clock minus ours")]
    since_s: int | None
    score: Annotated[float, _doc("0 is blameless; banned at -50")]
    error: Annotated[str | None, _doc("why the last dial failed")]


class Peers(TypedDict):
    """This node's links."""

    peers: list[Peer]


class Capabilities(TypedDict):
    """The capabilities that a swarm announces."""

    worker_types: list[str]
    max_workers: int
    current_load: Annotated[float, _doc("from 0 to 1")]
    memory_available: Annotated[int, _doc("bytes")]


class Announced(TypedDict):
    """The confirmation that the node announces the given capabilities to the members."""

    ends_ms: Annotated[int, _doc("it goes back to its own ones then")]


class MemberStatus(_Member):
    """A member, as this node sees it."""

    state: Annotated[
        PresentState,
        _doc("LEARNER: admitted, without a vote yet"),
    ]
    connected: bool
    seq: Annotated[int, _doc("the last record of its log that this node holds")]
    height: Annotated[int | None, _doc("of the chain, as it last said")]
    capabilities: Capabilities | None


class LogHead(TypedDict):
    """The end of a swarm's log, in its newest term."""

    term: int
    seq: int
    head: Hash
    state: LogState


class Handover(TypedDict):
    """The reason why the creator still governs."""

    reason: str
    remedy: str


class Consensus(TypedDict):
    """This node's part in ordering blocks."""

    governed_by: Literal["creator", "queens"]
    handover: Handover | None
    view: int
    leader: Annotated[str, _doc("the swarm that proposes the next block")]
    voting: bool
    pending: Annotated[int, _doc("transactions that wait here to be ordered")]
    submitted: Annotated[int, _doc("this node's transactions that are not ordered yet")]
    open_proposals: int
    protocol_version: int


class Applicant(TypedDict):
    """A swarm that waits for this node's operator."""

    swarm: str


class Pairing(TypedDict):
    """A newcomer that asks this node for a ticket. Its name is unproven: only the code says who it is."""

    swarm: str
    code: Annotated[str, _doc("six digits, which the newcomer must see too")]
    left_s: int


class Clone(TypedDict):
    """A swarm with two nodes that have the same keys, as after a machine was cloned."""

    swarm: str
    reason: str


class WithoutVote(TypedDict):
    """A member that has no vote until the others run `zenmesh federation admit`."""

    swarm: str
    reason: str
    intended: NotRequired[Annotated[bool, _doc("it was invited so, or its vote was removed")]]


class Sync(TypedDict):
    """Progress of the first sync, in records."""

    received: int
    expected: int


class Work(TypedDict):
    """Counts of this node's tasks and agents."""

    tasks_queued: int
    tasks_running: int
    tasks_done: int
    tasks_failed: int
    tasks_cancelled: int
    agents: int
    agents_busy: int
    draining: bool
    tokens_lent: NotRequired[int]
    tokens_borrowed: NotRequired[int]


class _Aged(TypedDict):
    age_s: Annotated[float, _doc("seconds since the member said so")]


class MemberActivity(_Aged):
    """The current activity of a member's node."""

    lifecycle: str
    height: int
    uptime_s: int
    load: Annotated[float, _doc("the share of its agents that are busy, 0 to 1")]
    agents: int
    agents_busy: int
    draining: bool
    tasks_queued: int
    tasks_running: int
    lent: Annotated[dict[str, int], _doc("how many of its agents each borrower has")]
    links: int
    carried: Annotated[dict[str, str], _doc("the swarms that it reaches through a carrier, and that carrier")]
    unlinked: list[str]


class AvailablePool(TypedDict):
    """Agents of one type."""

    type: str
    total: int
    free: int


class MemberAvailability(_Aged):
    """The pools of a member that this swarm may borrow from."""

    pools: list[AvailablePool]


class MemberMetrics(_Aged):
    """Totals of the tasks that a member submitted, and of its tokens."""

    tasks_done: int
    tasks_failed: int
    tokens_borrowed: int
    tokens_lent: int


class MemberReport(Swarm):
    """A member's report about itself."""

    answer: Annotated[
        ReportAnswer,
        _doc("refused: this swarm may not read; unsupported: its node is too old"),
    ]
    status: MemberActivity | None
    availability: MemberAvailability | None
    metrics: MemberMetrics | None


class FederationTotals(TypedDict):
    """Sums over the members that answered."""

    agents: int
    agents_busy: int
    tasks_queued: int
    tasks_running: int
    tasks_done: int
    tasks_failed: int
    tokens: int


class FederationStatus(TypedDict):
    """The reports of all members."""

    members: list[MemberReport]
    totals: FederationTotals


class Status(Swarm):
    """The whole visible state of a node."""

    waiting_for_you: NotRequired[Annotated[list[Waiting], _doc("`zenmesh status` adds it")]]
    project: str
    peer_id: PeerId
    addresses: Annotated[list[str], _doc("multiaddrs that end with /p2p/PEER_ID")]
    lifecycle: Literal["INIT", "DISCOVERING", "CONNECTING", "SYNCING", "OPERATIONAL", "RECOVERING"]
    lifecycle_reason: str
    waiting_for: NotRequired[Annotated[list[str], _doc("members or addresses, while the node is not OPERATIONAL")]]
    federation_id: Hash | None
    federation_name: str | None
    role: Annotated[Literal["queen", "backup", "observer", "applicant"], _doc("applicant: in no federation yet")]
    term: int
    read_only: Annotated[str | None, _doc("why this node does not write")]
    federation: NotRequired[Annotated[FederationStatus, _doc("with `zenmesh status --all`")]]
    members: list[MemberStatus]
    pools: NotRequired[list[PoolStatus]]
    peers: list[Peer]
    relays: NotRequired[list[RelayStatus]]
    state_root: Hash | None
    version_vector: Annotated[dict[str, LogHead], _doc("by swarm")]
    epoch: int
    height: int
    quorum: Quorum | None
    consensus: NotRequired[Consensus | None]
    fleet: NotRequired[Annotated[Fleet, _doc("on a member that has a secret")]]
    pending_join: Joining | None
    pending_joins: list[Applicant]
    pairings: NotRequired[list[Pairing]]
    without_vote: list[WithoutVote]
    proposals: NotRequired[Annotated[list[WaitingProposal], _doc("at most 8; those that wait for this node first")]]
    sync: Sync
    uptime_s: int
    counters: dict[str, int]
    warnings: list[str]
    warning_codes: NotRequired[Annotated[list[str], _doc("the code of each warning")]]
    rss_bytes: int
    cpu_s: Annotated[float, _doc("CPU time since the node started")]
    pid: int
    mdns_problems: list[str]
    clones: NotRequired[Annotated[list[Clone], _doc("seen in the last three minutes")]]
    slow_sync_s: NotRequired[Annotated[float | None, _doc("the longest recent write, while the disk is slow")]]
    features: NotRequired[Annotated[list[str], _doc("the optional parts of the protocol that it knows")]]
    work: NotRequired[Work]
    reviews: NotRequired[Annotated[int, _doc("changes that wait for this node's owner")]]
    blocked: NotRequired[Annotated[list[str], _doc("members that are blocked, or have joined through one since")]]
    backups: NotRequired[Annotated[dict[str, BackupCopy], _doc("of this queen, by peer id")]]
    version: NotRequired[Annotated[str, _doc("of the zenmesh that the node runs, since 0.6")]]


# The result of each operation. With several, the request decides which.
RESULTS: dict[str, tuple[type, ...]] = {
    "task/submit": (TaskInfo,),
    "task/show": (TaskInfo,),
    "task/wait": (TaskInfo,),
    "task/say": (TaskInfo,),
    "task/check": (TaskInfo,),
    "task/answer": (TaskInfo,),
    "task/cancel": (TaskInfo,),
    "task/cancel-batch": (CancelledBatch,),
    "task/list": (TaskList,),
    "task/logs": (TaskLog,),
    "task/events": (TaskEvents,),
    "task/output": (TaskOutput,),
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
    "project/request": (RequestedChange,),
    "conversation/dismiss": (ConversationInfo,),
    "conversation/rm": (Removed,),
    "agents": (Agents,),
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
