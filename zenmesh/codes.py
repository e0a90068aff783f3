"""Machine-readable codes for errors and warnings. Messages are for people, and programs should match on the code.

Within a process, a message and its code are combined in a `Coded` string. Records, wire messages and JSON store the
code in a separate field, because encoders do not accept `Coded`. docs/reference/codes.md is generated from `Code`.
"""

from __future__ import annotations

from enum import StrEnum, auto


class Code(StrEnum):
    """The code of an error or warning. Its value is the lowercase name, such as "not_running".

    The meaning of a code never changes. Newer nodes may send codes that are not listed here.
    """

    # Request errors
    FAILED = auto()
    """The operation or task failed."""
    USAGE = auto()
    """The request or command line is invalid."""
    NOT_RUNNING = auto()
    """The node is unreachable."""
    NOT_MEMBER = auto()
    """This node does not belong to a federation."""
    NO_QUORUM = auto()
    """Too few members are reachable."""
    REJECTED = auto()
    """The node or the federation refused the request."""
    STORAGE = auto()
    """The disk is full or has failed."""
    BUSY = auto()
    """A temporary condition is blocking the request."""
    CANCELLED = auto()
    """The task or attempt was cancelled."""
    WAIT_TIMEOUT = auto()
    """Your timeout expired. The task, move or proposal is still in progress."""
    UNKNOWN_OPERATION = auto()
    """The node does not support this operation."""
    UNKNOWN_FIELD = auto()
    """The operation does not have this field."""
    MESSAGE_TOO_LARGE = auto()
    """A published message exceeds the [size limit](../guides/pubsub.md#limits)."""
    MESSAGES_MISSED = auto()
    """A subscriber has [missed messages](../guides/pubsub.md#retention-and-gaps) that are no longer retained."""
    UNKNOWN_TASK = auto()
    """No task has this ID."""
    UNKNOWN_PROJECT = auto()
    """No project with this name is available to your swarm."""
    UNKNOWN_AGENT_TYPE = auto()
    """Your node knows of no member that lends this agent type to your swarm. If a lender is known but offline, the
    task waits instead."""
    UNTRUSTED_LENDER = auto()
    """Only swarms that you have neither [trusted](../operating/security.md#who-trusts-whom) nor named lend this
    agent type. A task that was submitted while its node was starting fails with this code."""
    BAD_SETTING = auto()
    """A setting or a file in the home is invalid."""
    UNKNOWN_SETTING = auto()
    """`config.toml` contains a field that this version does not recognize."""
    NODE_TOO_OLD = auto()
    """Your node is older than the command or client."""
    NOT_QUEEN = auto()
    """Another node is this swarm's [queen](glossary.md#decisions). Send the request to that node."""
    NOT_SHAREABLE = auto()
    """This federation cannot have [shared tasks](shared-tasks.md), or a shared task cannot have this option."""
    SHARED_UNAVAILABLE = auto()
    """The fleet's [shared tasks](shared-tasks.md#failures) are temporarily unavailable, for example because no
    majority of the voters is online."""
    SHARED_UNDECIDED = auto()
    """In a fleet, a task with a key or a session must [say whether it is
    shared](shared-tasks.md#keys-and-sessions). Also a warning in `status`."""
    SESSION_BUSY = auto()
    """The [session](sessions.md) has unfinished tasks, or has reached its limit of them."""
    KEY_REUSED = auto()
    """The key was already used for a [different request](reruns.md#repeating-a-key), answer or message."""
    STEPS_AT_OWNER = auto()
    """The task is a request to a hosted agent, so only the owner can read its steps."""
    CONFLICT = auto()
    """A change conflicts with your files. Nothing was written."""
    BRANCH_TAKEN = auto()
    """The branch already contains other work, or git rejects the branch name. Also used as a warning."""
    LIMIT_UNENFORCED = auto()
    """The task has a [spending limit](budgets.md), but its agent has network access and no model gateway. Remove
    the limit, or lend with `--model-api` or `--no-model`. 0.11 stored it as a warning."""
    TASK_ENDED = auto()
    """The message was not stored, or there is nothing to cancel, because the task has ended."""

    # Why a task has ended
    RUN_FAILED = auto()
    """The agent or its lender reported an error."""
    INVALID_INPUT = auto()
    """The agent rejected the task's input. The task is not retried."""
    FAILED_PERMANENTLY = auto()
    """The agent raised `Failed(retry=False)`. The task is not retried."""
    INVALID_RESULT = auto()
    """In the Python client, the task's result does not match `result_type`."""
    CHECK_FAILED = auto()
    """The project's check failed."""
    POOL_UNFIT = auto()
    """The lender's pool does not provide something that the project requires."""
    OUT_OF_TOKENS = auto()
    """The task reached its `--max-tokens` limit."""
    OUT_OF_DOLLARS = auto()
    """The task reached its `--max-usd` limit."""
    CONVERSATION_LIMIT = auto()
    """The conversation reached its `--conversation-usd` limit. Also used as a warning."""
    LIMIT_RESERVED = auto()
    """The remaining spending limit is reserved for an attempt that has not reported its spending. Also used as a
    warning."""
    DEADLINE_PASSED = auto()
    """The task's deadline passed."""
    ATTEMPTS_LOST = auto()
    """Too many consecutive attempts ended without a result, for example because the agent crashed or its lender
    became unreachable."""
    UNKNOWN_OUTCOME = auto()
    """An earlier attempt may still be running a [once-only action](json-lines.md#effects-that-happen-only-once).
    Or the task was cancelled during one, which may have taken effect."""
    LEASE_ENDED = auto()
    """The task was submitted with `--lease`, and that lease has ended."""
    NO_LENDER = auto()
    """No lender is permitted and able to run the task."""
    REVISION_TOO_HIGH = auto()
    """An attempt did not start, because its agent was rolled back below the task's
    [revision](worker-releases.md#revisions)."""
    SCHEMA_MISMATCH = auto()
    """No lender has the [schema](typed-agents.md#requiring-a-schema) that the task requires, or a release does not
    fit an unfinished task."""
    BREAKS_TASKS = auto()
    """A release would fail an [unfinished task](worker-releases.md#waiting-tasks), or repeat one of its actions."""
    CONVERSATION_LOST = auto()
    """The conversation no longer exists on any node."""
    CONVERSATION_AWAY = auto()
    """The lender that stores the conversation is unreachable, or is not listed in `--to`."""
    DEPENDENCY_FAILED = auto()
    """A task that this one depends on failed, was cancelled or no longer exists."""
    CANNOT_COMBINE = auto()
    """The results of the preceding tasks cannot be merged or passed to this task."""
    NO_WINNER = auto()
    """In a [best-of task](../coding/best-of.md), either no attempt passed the check, or the check could not run on
    any attempt."""
    DEADLOCK = auto()
    """Every agent that could run this subtask or hosted request is itself waiting for a subtask. As an error of a
    call: its [session](sessions.md#subtasks) would never become free."""
    BORROWER_OFFLINE = auto()
    """A running task called another project, but the lender cannot reach the borrower's node."""
    PARENT_ENDED = auto()
    """The subtask's parent task ended."""
    CALL_CANCELLED = auto()
    """The worker that started the subtask with `task.call` cancelled that call."""
    SUPERSEDED = auto()
    """A later task of its [session](sessions.md) was submitted with `--if-busy cancel`."""
    BATCH_CANCELLED = auto()
    """The task's batch was cancelled."""
    PLAN_CANCELLED = auto()
    """The task's plan was cancelled."""
    QUEEN_REPLACED = auto()
    """Another node took over as queen, and is continuing the task. After a forced takeover, that node may lack the
    task."""
    LOST_IN_TAKEOVER = auto()
    """Stored by 0.11: a backup took over without this task."""
    CLEANED_UP = auto()
    """The task has run the [`on_cancel` handlers](sleeps-and-cancellation.md#cancellation) of a cancelled task."""
    CLEANUP_ABANDONED = auto()
    """The task was running those handlers, and was stopped with `--abandon-cleanup`."""
    RESTORED = auto()
    """The node's data was restored from an archive in which the task was unfinished. The task may have run since
    then. As a warning: the task reruns a [recovered shared task](../operating/recovery.md#shared-tasks), so its
    unfinished once-only actions are unknown. In `status`: such tasks await a retry."""
    NO_SANDBOX = auto()
    """A [closed sandbox](../operating/sandbox.md#inside-a-closed-sandbox) is not available on this machine. Also
    used as a node warning."""

    # Task warnings
    LENDER_WARNING = auto()
    """The lender reported a warning about this run."""
    LENDER_TOO_OLD = auto()
    """Only on tasks stored before 0.12: a lender did not support a feature that the task used. Also an attempt's
    `cause_code`."""
    AGENT_BOOKED = auto()
    """Another swarm has booked the agent."""
    CONVERSATION_MOVED = auto()
    """The conversation is resuming from its checkpoint on another lender."""
    MOVE_REFUSED = auto()
    """A lender moved the task to a swarm that is not allowed to run it. Either you have blocked that swarm, or
    `--to` or `--budget` excludes it."""
    NO_HISTORY = auto()
    """The agent will not remember the previous turn."""
    LATER_WORK = auto()
    """This turn continues from an earlier point in the conversation, so it does not include the work of a later
    turn."""
    WORDS_LOST = auto()
    """The turn ended before your message reached the agent."""
    PROMPTS_LOST = auto()
    """Earlier messages or prompts could not be delivered to the agent."""
    NO_PROJECT_SETTINGS = auto()
    """A command is missing from the sandbox, and the project has no `.zenmesh.toml` that could install the
    command."""
    MERGE_NOTE = auto()
    """Some changes were left out when the results of preceding tasks were merged, or an agent had to resolve a
    merge conflict."""
    BLOCKED_LENDER = auto()
    """`--to` specifies a swarm that you have blocked."""
    CANCEL_UNCONFIRMED = auto()
    """The cancellation waits for the owner of a hosted agent or for a once-only action, so the task may still
    complete."""
    CANCEL_TOO_LATE = auto()
    """The task has completed despite its cancellation, or its owner runs 0.11 and cannot undo a failed one. If the
    task is `CANCELLED`, retry it to receive its result."""
    ANSWER_UNUSED = auto()
    """That owner had already closed the question that the caller answered."""
    TURN_LOST = auto()
    """That owner was asked to cancel an earlier task of the session, which the caller lost in a restore or a
    forced takeover."""
    CLEANUP_STARTED = auto()
    """The task was cancelled, and another task runs its `on_cancel` handlers."""
    MESSAGES_UNRECEIVED = auto()
    """The task has ended without receiving some of its messages, or a hosted agent's owner has not confirmed them."""
    FIELDS_IGNORED = auto()
    """Only on a task that 0.11 has run: its agent ignored a field of the input. Such an input is now
    [refused](typed-agents.md#unknown-fields)."""
    MESSAGES_LOST = auto()
    """Stored by 0.11: a backup took over without some of the task's messages."""
    BACKUP_BEHIND = auto()
    """Only in a response of a 0.11 node: a backup does not have the change yet, so a takeover could lose it."""
    UNCHECKED = auto()
    """The project's check failed, did not run, or ran on files that differ from the result."""

    # Replay warnings
    ACTION_SKIPPED = auto()
    """An attempt skipped a once-only step that an earlier attempt had started."""
    CALL_REPLACED = auto()
    """A new call or model request took the place of a recorded one."""
    PATH_CHANGED = auto()
    """Unchanged code would start another step than an earlier attempt did at the same point."""
    STALE_ANSWER = auto()
    """An answer or a message was used after other steps than those that originally preceded it."""
    ORDER_CHANGED = auto()
    """The function may have received concurrent outcomes in another order."""
    FAILURE_RETRIED = auto()
    """A retry would run a failed step again, although the function had acted on that failure. Or it has replayed
    that failure, and failed again."""
    CHANGE_LOST = auto()
    """A step changed its arguments, a captured variable, a global or the session's state. A replay that skips it
    stops."""
    OUTCOME_CHANGED = auto()
    """A step's result or exception could not be replayed exactly."""
    MESSAGE_IGNORED = auto()
    """A `receive` that nothing was waiting for took a message."""
    MESSAGE_SKIPPED = auto()
    """A message did not match its `message_type`."""
    INPUT_IGNORED = auto()
    """At a 0.11 lender, the function ran with a parameter's default value, and never read the task's input."""
    TOOL_CHANGE_LOST = auto()
    """A tool changed data that a replay does not restore."""
    TOOL_RESULT_REUSED = auto()
    """A once-only tool returned its earlier result for a new message or another run."""
    TOOL_ERROR_HIDDEN = auto()
    """A framework reported one of zenmesh's errors to the model instead of raising it."""
    RUNS_AMBIGUOUS = auto()
    """A replay could tell a framework's runs apart only by their order."""
    NOT_DURABLE = auto()
    """A replay would repeat a tool call or a graph's node that could not be stored."""
    SESSION_LOST = auto()
    """A replay would call an MCP server or a computer whose new session lacks the earlier calls."""

    # Client warnings
    LEFT_OUT = auto()
    """A file, change or commit was not sent or not applied."""
    IGNORED_FILES = auto()
    """New git-ignored files remain on the lender."""
    UNFINISHED = auto()
    """The task failed or is still running, so its changes may be incomplete."""
    UNREADABLE = auto()
    """A diff cannot display a change as plain text, or was truncated."""
    REVIEW_NOTE = auto()
    """The project owner's node reported a warning about a proposed change."""
    NEWER_RULES = auto()
    """An earlier task contains files that your ignore rules now exclude."""
    SETTINGS_NOTE = auto()
    """Your settings, personal files or project file may not do what you expect."""
    OTHER_FILES = auto()
    """Your branch or files have changed since the task started."""
    WORK_AT_RISK = auto()
    """Applying a change overwrites your own work, or the apply was interrupted or cannot be undone."""
    POSSIBLE_SECRET = auto()
    """Something that you are sending or committing may contain a secret."""
    INEXACT_OUTPUT = auto()
    """The displayed output differs from the exact bytes that the agent returned. Use the task's raw output if you
    need it unchanged."""
    RECONNECTING = auto()
    """The node is not responding, and the client is retrying."""
    OTHER = auto()
    """Any other warning."""

    # Node warnings
    CHAIN_FORKED = auto()
    """Two different blocks were certified at the same height."""
    HOME_CLONED = auto()
    """Another node is using this node's key."""
    CLOCK_DIFFERS = auto()
    """A member's clock differs from this node's."""
    CERTIFICATE_EXPIRES = auto()
    """A certificate has expired, or expires within 30 days."""
    NO_MARGIN = auto()
    """Losing one more voter would block all decisions."""
    VOTES_FORGOTTEN = auto()
    """The node may have lost the record of its votes, so it is abstaining."""
    OLD_RULES = auto()
    """The federation uses an older version of the [consensus
    rules](../operating/governance.md#adopt-the-current-rules), which lacks a feature."""
    PEER_TOO_OLD = auto()
    """A member or a relay was refused, because it is older than the [previous
    release](../operating/upgrading.md#skipping-a-release). Also used as a relay's `error_code`."""
    MEMBER_ABSENT = auto()
    """A member has been offline for a long time, or was replaced."""
    VOTERS_MISSING = auto()
    """The federation has fewer voters than `--expect` specifies, or autopilot has no machine that can replace a
    lost voter, or too few voters are reachable to run the shared tasks or to replace their leader."""
    WORKER_EXPIRED = auto()
    """This swarm was unreachable, so [autopilot](autopilot.md) removed it from the fleet. It has not been
    readmitted yet."""
    JOINS_WAIT = auto()
    """New swarms cannot join until enough voters are online to form a quorum."""
    OTHER_FEDERATION = auto()
    """Another federation uses the same secret or name."""
    REVOKED_TICKET_USED = auto()
    """A swarm joined with a revoked ticket."""
    NO_SECRET = auto()
    """The fleet's secret file is unusable."""
    SECRET_DIFFERS = auto()
    """A voter's fleet secret differs from this node's, for example after an incomplete rotation."""
    EXPECT_DIFFERS = auto()
    """Another member was started with a different `--expect` value."""
    PORT_NOT_MAPPED = auto()
    """The router is not forwarding the node's port."""
    RELAY_DOWN = auto()
    """A relay is unavailable."""
    MEMORY_CLOSED = auto()
    """This swarm cannot write to the shared memory, or has run out of space in it."""
    BACKUP_NOT_READY = auto()
    """A backup node is out of date, is not responding, or would be unable to take over."""
    ARCHIVE_TROUBLE = auto()
    """The task archive is damaged, full or not writable."""
    COPIES_REMAIN = auto()
    """A lender or backup has not yet deleted its copies of tasks that you deleted."""
    POOL_TROUBLE = auto()
    """A pool's agents have a problem with their model, tools or project."""
    POOL_NAMES_NOBODY = auto()
    """A pool's `lend_to` or `move_to` setting lists a swarm that is not a member."""
    POOL_REFUSED = auto()
    """A pool failed its checks when the node started, and is not serving."""
    SOURCE_CHANGED = auto()
    """A worker's source files differ from the release that it runs."""
    HOSTING_UNDECLARED = auto()
    """A Python or `lines` agent is lent outside your swarm and fleet, but does not say whether it is
    [hosted](hosted-agents.md). `lend` refuses the change, and a pool that is already configured this way does not
    serve those swarms."""
    GUEST_DISTRUSTED = auto()
    """A member joined through a swarm that you have blocked. That member therefore cannot use your pool, even
    though the pool is lent to all members."""
    DRAINING = auto()
    """The node is not accepting new tasks."""
    HOOK_FAILED = auto()
    """The [program that votes for this swarm](../operating/governance.md#let-a-program-vote) failed."""
    NOTIFY_FAILED = auto()
    """A notification command failed."""
    SLOW_DISK = auto()
    """The disk is slow."""
    RESTART_NEEDED = auto()
    """The zenmesh installation has changed since the node started."""

    # Why something is waiting or has stopped
    WAITS_FOR_TASK = auto()
    """The task is waiting for another task."""
    WAITS_FOR_REVIEW = auto()
    """The task or step is waiting for a project's owner to review a change."""
    DELAYED = auto()
    """The task waits for the end of its [delay](task-execution.md#delayed-tasks)."""
    WAITS_FOR_SESSION = auto()
    """An earlier task of its [session](sessions.md) has not finished."""
    SLEEPING = auto()
    """The task is in a [named sleep](sleeps-and-cancellation.md#named-sleeps)."""
    WAITS_FOR_OWNER = auto()
    """The task is waiting at, or for, the owner of a hosted agent."""
    WAITS_FOR_CALLER = auto()
    """A hosted agent is waiting for its caller to answer a question."""
    WAITS_FOR_ANSWER = auto()
    """The task or one of its subtasks is waiting for the answer to a question."""
    WAITS_FOR_MESSAGE = auto()
    """The task is waiting in `task.receive`."""
    SUSPENDED = auto()
    """The attempt gave up its slot to sleep, or to wait for an answer or a message. This is not a failure."""
    QUOTA_USED_UP = auto()
    """The attempt needed the model after the borrower's daily quota was used up. This is not a failure."""
    NOT_ACCEPTED = auto()
    """The step produced a change that can no longer be accepted, for example because the project's owner rejected
    it."""
    FETCHING_FILES = auto()
    """The lender is downloading the task's files. If a shared submission fails with this code, the voters are:
    repeat it, as the client does."""
    BAD_KEY = auto()
    """The model server is rejecting the lender's API key."""
    MOVED = auto()
    """The attempt has moved to another lender."""
    AGENT_STARTING = auto()
    """The agent is waiting for its Ray cluster to become reachable, or to have free capacity."""
    AGENT_RESTARTING = auto()
    """The agent is restarting with new settings."""
    RELAY_TOKEN_REFUSED = auto()
    """The relay rejected the token."""
    RELAY_FULL = auto()
    """The relay has reached its maximum number of nodes."""
    RELAY_MEMBER_GONE = auto()
    """This swarm is no longer a member."""
    RELAY_MEMBERS_ONLY = auto()
    """The relay accepts only members and nodes that have a ticket."""
    RELAY_IN_USE = auto()
    """Another node is already connected to the relay with the same ticket, or as the same swarm."""
    RELAY_NOT_LINKED = auto()
    """The relay has no connection to the other node."""
    OTHER_PEER = auto()
    """A different peer responded at that address."""


OF_REPLAY = tuple(Code)[list(Code).index(Code.ACTION_SKIPPED) : list(Code).index(Code.LEFT_OUT)]
OF_FILES = (Code.LEFT_OUT, Code.IGNORED_FILES)  # warnings about files that were not transferred


class Coded(str):
    """A message string with a machine-readable `code` attribute.

    `task` is the ID of the task that the warning belongs to, or an empty string. String operations such as slicing
    and formatting return a plain `str` without these attributes.
    """

    code: str
    task: str

    def __new__(cls, code: str, text: str, task: str = "") -> Coded:
        self = super().__new__(cls, text)
        self.code = str(code)
        self.task = task
        return self

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.code, self.sentence, self.task)

    @property
    def sentence(self) -> str:
        """The message text, without a "warning: " prefix."""
        return str(self)


class Serious(Coded):
    """An important warning. It is prefixed with "warning: " to stand out from notices about individual files."""

    _LABEL = "warning: "

    def __new__(cls, code: str, text: str, task: str = "") -> Coded:  # type: ignore[misc]
        return super().__new__(cls, code, cls._LABEL + text, task)

    @property
    def sentence(self) -> str:
        return self[len(self._LABEL) :]


def code_in(text: object) -> str:
    """Return a message's code, or "" if it has none."""
    return text.code if isinstance(text, Coded) else ""


def plain(value: object) -> str:
    """Encode a `Coded` message as plain text.

    This is the `enc_hook` for msgspec, which rejects subclasses of `str`.
    """
    if isinstance(value, Coded):
        return str(value)
    raise TypeError(f"Encoding objects of type {type(value).__name__} is unsupported")


def prefixed(prefix: str, text: str) -> str:
    """Prepend `prefix` to a message, preserving its code."""
    return Coded(text.code, prefix + text) if isinstance(text, Coded) else prefix + text


def without_label(text: str) -> Coded:
    """Strip the "warning: " prefix but keep the code, for output that marks warnings in another way."""
    return Coded(coded(text).code, coded(text).sentence)


def coded(text: str, default: str = Code.OTHER) -> Coded:
    """Return the message as a `Coded` string. If the message has no code yet, it gets the code `default`."""
    return text if isinstance(text, Coded) and text.code else Coded(default, text)
