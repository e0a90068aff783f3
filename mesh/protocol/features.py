"""Optional protocol features, added after the first version of the protocol.

A node ignores unknown fields, so an old lender would silently drop a token limit, for example. Each node therefore
lists its features in HELLO, and work that requires a feature is sent only to nodes that listed it.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from enum import StrEnum
from typing import Self

from wire.types import MessageType
from zenmesh.common.version import release_number as release_number

_UNNUMBERED = "zenmesh/0.1"  # the `software` in HELLO of all releases before 0.6


class Feature(StrEnum):
    """An optional protocol feature.

    The value is its name in HELLO, which is never reused. `since` is the first release with the feature, and `use`
    describes what users need it for.

    docs/protocol/agents.md lists the messages and fields that each feature covers.
    `python -m tests.support.protocol_doc` writes this table into docs/operating/upgrading.md.
    """

    _value_: str
    since: str
    use: str

    def __new__(cls, value: str, since: str, use: str) -> Self:
        feature = str.__new__(cls, value)
        feature._value_, feature.since, feature.use = value, since, use
        return feature

    PERMITS = "permits", "0.3", "enforcing `--to` and `--budget` when an agent migrates"
    BYTES = "bytes", "0.3", "`--text`, `--input-file`, `--raw`"
    REPOSITORIES = "repositories", "0.3", "`--repo`"
    LIVE_OUTPUT = "live-output", "0.3", "live output"
    TOKENS = "tokens", "0.3", "`--max-tokens`"
    CONVERSATIONS = "conversations", "0.3", "conversations"
    CALLS = "calls", "0.3", "`--memory-prefix`, `--subtask-depth`"
    DEPENDENCIES = "dependencies", "0.3", "checking an agent's dependencies before it migrates"
    COLLECTOR = "collector", "0.4", "reduced network traffic when confirming that a member has failed"
    REPORTS = "reports", "0.3", "`status --all`"
    RESTING_LINKS = "resting-links", "0.3", "fewer keepalive pings between members"
    EVENTS = "events", "0.4", "structured events for an agent's tool calls and diffs"
    DOLLARS = "dollars", "0.4", "dollar limits (`--max-usd`) and cost reports in dollars"
    HISTORY = "history", "0.4", "sending git history (`--history`) and receiving the agent's commits"
    CHECKPOINTS = "checkpoints", "0.4", "resuming a conversation on another lender"
    PROJECT_COMMANDS = "project-commands", "0.4", "`--setup`, `--check`"
    STEERING = (
        "steering",
        "0.4",
        "sending messages to a running agent, and the options `--plan`, `--model`, `--effort` and `--attach`",
    )
    AFTER = "after", "0.4", "`--after`"
    RELAYS = "relays", "0.4", "relays"
    REVIEWS = "reviews", "0.4", "change reviews by a project's owner"
    BUILDS_ON = "builds-on", "0.5", "plan steps that build on changes that a project's owner has accepted"
    BOOKINGS = "bookings", "0.5", "booking agents in advance"
    DELETION = "deletion", "0.5", "deleting a lender's copies of your tasks"
    ALLOWANCES = "allowances", "0.5", "granting a task's spending limit to its lender in increments"
    PERSONAL = "personal", "0.5", "sending your personal instructions and skills to an agent"
    SERVICES = "services", "0.5", "a project's background services, such as a database"
    MEMORY_TOOLS = "memory-tools", "0.5", "shared memory tools"
    ROOT_IMAGES = "root-images", "0.5", "container images"
    TAKEOVERS = "takeovers", "0.5", "continuing tasks after a backup takes over as queen"
    EXTRAS = "extras", "0.6", "recovering tasks from a replaced queen when it reconnects"
    PROJECT_NEEDS = (
        "project-needs",
        "0.6",
        "the `env` setting in `.zenmesh.toml`, and running `project check` on a lender",
    )
    CHATS = (
        "chats",
        "0.6",
        "skipping the check after chat turns that change no files, the `/check` command, and starting a chat in a"
        " subdirectory",
    )
    REVOCATIONS = "revocations", "0.7", "revoking tickets"
    PROJECTS = "projects", "0.7", "asking questions about another swarm's project, and `--read-only`"
    SAVED_PROGRESS = "saved-progress", "0.7", "resuming a task from its saved progress on another lender"
    STANDBY = "standby", "0.7", "starting an agent in advance while you type your prompt"
    EXCLUSIVE_EFFECTS = (
        "exclusive-effects",
        "0.8",
        "safe use of `task.once` while an earlier attempt is still running",
    )
    REQUESTS = (
        "requests",
        "0.8",
        "revising a change while its requester is offline, cancelling a change in review, and follow-ups that see"
        " accepted changes",
    )
    SCHEMAS = "schemas", "0.9", "reading the schema of a typed agent"
    STEPS = "steps", "0.9", "`task.step` and `task.call`"
    SAVED_STATE = (
        "saved-state",
        "0.9",
        "continuing a conversation with a Python or JSON-lines agent on another lender",
    )
    STREAMS = "streams", "0.9", "`task.write` and `task.stream()`"
    STREAM_RESTARTS = "stream-restarts", "0.10", "removing a failed step's text from a task's stream"
    STREAM_BATCHES = "stream-batches", "0.10", "sending the streams of many tasks in one message"
    SHARED_TASKS = "shared-tasks", "0.9", "storing, submitting and running shared tasks"
    LARGE_STEPS = "large-steps", "0.10", "steps whose results exceed 1 MiB"
    SHARED_UPGRADE = (
        "shared-upgrade",
        "0.10",
        "replay, large steps, `--memory-prefix` and `--topic-prefix` for shared tasks (on a majority of the voters)",
    )
    SHARED_SALVAGE = "shared-salvage", "0.10", "contributing its shared tasks to the recovery of a fleet"
    REPLAY = (
        "replay",
        "0.10",
        "replaying exceptions and their order, strict agents, named sleeps and `task.on_cancel`",
    )
    USERS = "users", "0.10", "`--user`"
    HOSTED = "hosted", "0.10", "calling a hosted agent"
    SESSIONS = "sessions", "0.10", "sessions"
    SCHEMA_CHECKS = "schema-checks", "0.10", "`--schema`, and checking a moved task against its agent's schema"
    TASK_MESSAGES = "task-messages", "0.10", "`task.receive` and `zenmesh task send`"
    BACKUP_LAG = (
        "backup-lag",
        "0.11",
        "protecting once-only actions and reporting losses if a lagging backup takes over",
    )
    FLEET_BUNDLES = "fleet-bundles", "0.11", "higher throughput of shared tasks"


FEATURES = tuple(feature.value for feature in Feature)  # the features that this node supports

NEEDS = {  # unsolicited messages, and the feature that the receiver must support
    MessageType.TASK_OUTPUT: Feature.LIVE_OUTPUT,
    MessageType.STREAM_PARTS: Feature.STREAM_BATCHES,
    MessageType.TASK_CALL: Feature.CALLS,
    MessageType.HOSTED_REQUEST: Feature.HOSTED,
    MessageType.STEP: Feature.STEPS,
    MessageType.STEP_PART: Feature.LARGE_STEPS,
    MessageType.TASK_STEER: Feature.STEERING,
    MessageType.REVIEW_DECISION: Feature.REVIEWS,
    MessageType.REQUEST_REPORT: Feature.REQUESTS,
    MessageType.REQUEST_CANCEL: Feature.REQUESTS,
    MessageType.DELETE_COPIES: Feature.DELETION,
    MessageType.BOOKING_REQUEST: Feature.BOOKINGS,
    MessageType.BOOKINGS: Feature.BOOKINGS,
    MessageType.BOOKING_RELEASE: Feature.BOOKINGS,
    MessageType.STANDBY_REQUEST: Feature.STANDBY,
    MessageType.SCHEMA_REQUEST: Feature.SCHEMAS,
    MessageType.FLEET_BUNDLE: Feature.FLEET_BUNDLES,
    MessageType.TASK_MOVED: Feature.PERMITS,
    MessageType.MOVE_OFFERS: Feature.PERMITS,
}

# A task that sets one of these `AgentOptions` goes only to lenders with the feature. Older lenders silently ignore
# options that are not listed here.
OPTION_NEEDS: dict[str, Feature] = {}


def first_release_with(features: Iterable[Feature]) -> str:
    """Return the first release that has all of `features`, which must not be empty."""
    return max((one.since for one in features), key=release_number)


def needed_for(*features: Feature) -> str:
    """Describe the versions that support these features, for use in a message."""
    return f"zenmesh {first_release_with(features)} or newer"


def release_of(software: str, features: Container[str]) -> str:
    """Return the zenmesh version that a node reported in its HELLO.

    If the node runs a different implementation of the protocol, return the software name that it reported.
    """
    if software != _UNNUMBERED:
        return software.removeprefix("zenmesh/")
    known = [one for one in Feature if one in features]
    return first_release_with(known) if known else "0.1 or 0.2"
