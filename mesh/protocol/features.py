"""Features: what a node can do beyond the first version of the protocol.

A node ignores fields that it does not know, so an old lender would drop a token limit in silence. Each node names its
features in HELLO. Work that needs a feature goes only to nodes that named it.
"""

from __future__ import annotations

from enum import StrEnum

from wire.types import MessageType


class Feature(StrEnum):
    """A protocol feature that a node may have. The values are sent in HELLO and are never reused."""

    PERMITS = "permits"  # checks permits, works on while a borrower sleeps, knows TASK_MOVED
    BYTES = "bytes"  # exact input and output, as files when they are large
    REPOSITORIES = "repositories"
    LIVE_OUTPUT = "live-output"
    TOKENS = "tokens"  # counts and limits tokens, and distinguishes upstream errors from a task's failure
    CONVERSATIONS = "conversations"
    CALLS = "calls"  # of the task socket
    DEPENDENCIES = "dependencies"  # checks what a moving agent needs
    COLLECTOR = "collector"  # forwards the accusations that confirm a failure
    REPORTS = "reports"  # answers REPORT_REQUEST
    RESTING_LINKS = "resting-links"  # needs no regular pings, and sends and heeds PROBE_ALARM
    EVENTS = "events"  # takes typed events in TASK_OUTPUT, not only lines
    DOLLARS = "dollars"  # prices requests, and limits what a task costs
    HISTORY = "history"  # gives an agent the git history that travels with a repository
    CHECKPOINTS = "checkpoints"  # a coding agent goes on from a checkpoint that its borrower holds
    PROJECT_COMMANDS = "project-commands"  # runs a project's set-up and check
    STEERING = "steering"  # takes words, answers, attachments, and the choice of model, effort and plan
    AFTER = "after"  # gives an agent the outcomes of earlier tasks, and starts from their changes
    RELAYS = "relays"  # uses relays, and takes RELAYS
    REVIEWS = "reviews"  # knows agents that work on their lender's project, and the reviews of their changes
    BUILDS_ON = "builds-on"  # starts such an agent from the accepted changes of earlier tasks
    BOOKINGS = "bookings"  # offers windows of time, and takes bookings
    DELETION = "deletion"  # deletes its copies of a borrower's tasks when he asks
    ALLOWANCES = "allowances"  # spends a task's limit in the parts that its borrower allows
    PERSONAL = "personal"  # gives a coding agent its borrower's instructions, skills, sub-agents and commands
    SERVICES = "services"  # runs a project's services beside its set-up, its agent and its check
    MEMORY_TOOLS = "memory-tools"  # gives a coding agent tools for the shared memory
    ROOT_IMAGES = "root-images"  # makes a project's container image the root of its sandbox
    TAKEOVERS = "takeovers"  # keeps a copy of its queen's work, and lets a new queen go on with what it lends
    EXTRAS = "extras"  # as a queen, takes the ended tasks that only her predecessor has


FEATURES = tuple(feature.value for feature in Feature)  # of this node

NEEDS = {  # messages that a node sends unasked, and the feature that their receiver must have
    MessageType.TASK_OUTPUT: Feature.LIVE_OUTPUT,
    MessageType.TASK_CALL: Feature.CALLS,
    MessageType.TASK_STEER: Feature.STEERING,
    MessageType.REVIEW_DECISION: Feature.REVIEWS,
    MessageType.DELETE_COPIES: Feature.DELETION,
    MessageType.BOOKING_REQUEST: Feature.BOOKINGS,
    MessageType.BOOKINGS: Feature.BOOKINGS,
    MessageType.BOOKING_RELEASE: Feature.BOOKINGS,
    MessageType.TASK_MOVED: Feature.PERMITS,
    MessageType.MOVE_OFFERS: Feature.PERMITS,
}
