"""Machine-readable codes for errors and warnings. Messages are for people, and programs should match on the code.

Within a process, a message and its code are combined in a `Coded` string. Records, wire messages and JSON store the
code in a separate field, because encoders do not accept `Coded`. docs/reference/codes.md describes each code.
"""

from __future__ import annotations

from enum import StrEnum, auto


class Code(StrEnum):
    """The code of an error or warning. Its value is the lowercase name, such as "not_running".

    The meaning of a code never changes. Newer nodes may send codes that are not listed here.
    """

    # request errors
    FAILED = auto()
    USAGE = auto()
    NOT_RUNNING = auto()
    NOT_MEMBER = auto()
    NO_QUORUM = auto()
    REJECTED = auto()
    STORAGE = auto()
    BUSY = auto()
    CANCELLED = auto()
    WAIT_TIMEOUT = auto()
    UNKNOWN_OPERATION = auto()
    UNKNOWN_FIELD = auto()
    MESSAGE_TOO_LARGE = auto()
    MESSAGES_MISSED = auto()
    UNKNOWN_TASK = auto()
    UNKNOWN_PROJECT = auto()
    UNKNOWN_AGENT_TYPE = auto()
    UNTRUSTED_LENDER = auto()
    BAD_SETTING = auto()
    UNKNOWN_SETTING = auto()
    NODE_TOO_OLD = auto()
    NOT_QUEEN = auto()
    NOT_SHAREABLE = auto()
    SHARED_UNAVAILABLE = auto()
    SHARED_UNDECIDED = auto()
    SESSION_BUSY = auto()
    STEPS_AT_OWNER = auto()
    CONFLICT = auto()
    BRANCH_TAKEN = auto()
    TASK_ENDED = auto()

    # why a task ended
    RUN_FAILED = auto()
    INVALID_INPUT = auto()
    FAILED_PERMANENTLY = auto()
    INVALID_RESULT = auto()
    CHECK_FAILED = auto()
    POOL_UNFIT = auto()
    OUT_OF_TOKENS = auto()
    OUT_OF_DOLLARS = auto()
    CONVERSATION_LIMIT = auto()
    LIMIT_RESERVED = auto()
    DEADLINE_PASSED = auto()
    ATTEMPTS_LOST = auto()
    UNKNOWN_OUTCOME = auto()
    LEASE_ENDED = auto()
    NO_LENDER = auto()
    SCHEMA_MISMATCH = auto()
    BREAKS_TASKS = auto()
    REVISION_TOO_HIGH = auto()
    CONVERSATION_LOST = auto()
    CONVERSATION_AWAY = auto()
    DEPENDENCY_FAILED = auto()
    CANNOT_COMBINE = auto()
    NO_WINNER = auto()
    DEADLOCK = auto()
    BORROWER_OFFLINE = auto()
    PARENT_ENDED = auto()
    CALL_CANCELLED = auto()
    SUPERSEDED = auto()
    BATCH_CANCELLED = auto()
    PLAN_CANCELLED = auto()
    QUEEN_REPLACED = auto()
    LOST_IN_TAKEOVER = auto()
    RESTORED = auto()
    CLEANED_UP = auto()
    CLEANUP_ABANDONED = auto()
    NO_SANDBOX = auto()

    # task warnings
    LENDER_WARNING = auto()
    LENDER_TOO_OLD = auto()
    AGENT_BOOKED = auto()
    CONVERSATION_MOVED = auto()
    MOVE_REFUSED = auto()
    NO_HISTORY = auto()
    LATER_WORK = auto()
    WORDS_LOST = auto()
    PROMPTS_LOST = auto()
    NO_PROJECT_SETTINGS = auto()
    MERGE_NOTE = auto()
    KEY_REUSED = auto()
    BLOCKED_LENDER = auto()
    UNCHECKED = auto()
    CLEANUP_STARTED = auto()
    CANCEL_UNCONFIRMED = auto()
    CANCEL_TOO_LATE = auto()
    ANSWER_UNUSED = auto()
    TURN_LOST = auto()
    MESSAGES_UNRECEIVED = auto()
    FIELDS_IGNORED = auto()  # only in tasks that 0.11 has stored
    MESSAGES_LOST = auto()
    BACKUP_BEHIND = auto()
    LIMIT_UNENFORCED = auto()

    # replay warnings, which a worker adds to its task
    ACTION_SKIPPED = auto()
    CALL_REPLACED = auto()
    PATH_CHANGED = "path_changed"
    STALE_ANSWER = auto()
    ORDER_CHANGED = auto()
    FAILURE_RETRIED = auto()
    CHANGE_LOST = auto()
    OUTCOME_CHANGED = auto()
    MESSAGE_IGNORED = auto()
    MESSAGE_SKIPPED = auto()
    INPUT_IGNORED = auto()
    TOOL_CHANGE_LOST = auto()
    TOOL_RESULT_REUSED = auto()
    TOOL_ERROR_HIDDEN = auto()
    RUNS_AMBIGUOUS = auto()
    NOT_DURABLE = auto()
    SESSION_LOST = auto()

    # client warnings
    LEFT_OUT = auto()
    IGNORED_FILES = auto()
    UNFINISHED = auto()
    UNREADABLE = auto()
    REVIEW_NOTE = auto()
    NEWER_RULES = auto()
    SETTINGS_NOTE = auto()
    OTHER_FILES = auto()
    WORK_AT_RISK = auto()
    POSSIBLE_SECRET = auto()
    INEXACT_OUTPUT = auto()
    RECONNECTING = auto()
    OTHER = auto()

    # node warnings
    CHAIN_FORKED = auto()
    HOME_CLONED = auto()
    CLOCK_DIFFERS = auto()
    CERTIFICATE_EXPIRES = auto()
    NO_MARGIN = auto()
    VOTES_FORGOTTEN = auto()
    OLD_RULES = auto()
    PEER_TOO_OLD = auto()
    MEMBER_ABSENT = auto()
    VOTERS_MISSING = auto()
    WORKER_EXPIRED = auto()
    JOINS_WAIT = auto()
    OTHER_FEDERATION = auto()
    REVOKED_TICKET_USED = auto()
    NO_SECRET = auto()
    SECRET_DIFFERS = auto()
    EXPECT_DIFFERS = auto()
    PORT_NOT_MAPPED = auto()
    RELAY_DOWN = auto()
    MEMORY_CLOSED = auto()
    BACKUP_NOT_READY = auto()
    ARCHIVE_TROUBLE = auto()
    COPIES_REMAIN = auto()
    POOL_TROUBLE = auto()
    POOL_NAMES_NOBODY = auto()
    POOL_REFUSED = auto()
    SOURCE_CHANGED = auto()
    GUEST_DISTRUSTED = auto()
    HOSTING_UNDECLARED = auto()
    DRAINING = auto()
    HOOK_FAILED = auto()
    NOTIFY_FAILED = auto()
    SLOW_DISK = auto()
    RESTART_NEEDED = auto()

    # why something is waiting or has stopped
    WAITS_FOR_TASK = auto()
    WAITS_FOR_REVIEW = auto()
    WAITS_FOR_ANSWER = auto()
    WAITS_FOR_OWNER = auto()
    WAITS_FOR_CALLER = auto()
    WAITS_FOR_SESSION = auto()
    WAITS_FOR_MESSAGE = auto()
    SLEEPING = auto()
    DELAYED = auto()
    SUSPENDED = auto()
    QUOTA_USED_UP = auto()
    NOT_ACCEPTED = auto()
    FETCHING_FILES = auto()
    BAD_KEY = auto()
    MOVED = auto()
    AGENT_STARTING = auto()
    AGENT_RESTARTING = auto()
    RELAY_TOKEN_REFUSED = auto()
    RELAY_FULL = auto()
    RELAY_MEMBER_GONE = auto()
    RELAY_MEMBERS_ONLY = auto()
    RELAY_IN_USE = auto()
    RELAY_NOT_LINKED = auto()
    OTHER_PEER = auto()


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
