"""Generate the API reference and the commands' JSON schemas from the request and result types.

python -m tests.support.api_reference
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Literal, NotRequired, TypedDict

import lending.protocol.application  # noqa: F401  registers the operations of lending
from frontends.cli.lending.blocking import Blocked
from frontends.cli.lending.lend_change import Lent
from frontends.cli.lending.update_steps import Updated
from frontends.cli.programs.hive import Attached
from frontends.cli.work.task_pages import TaskPage
from frontends.cli.work.task_replay import Replayed
from frontends.cli.work.trust import Trusted
from frontends.coding.cli.pull_feedback import NothingToFix, PullStatus
from frontends.web.logins import Token
from frontends.web.own_operations import OWN_OPERATIONS
from mesh.api.routes import OPERATIONS
from mesh.api.schemas import Schema, components, schema_of
from tests.support.api_page import reference
from tests.support.command_results import LOCAL_RESULTS, Failed
from tests.support.settings_table import tables
from zenmesh import results
from zenmesh.coding.conversation.pulls.pull import PullRequest
from zenmesh.results import RESULTS

ROOT = Path(__file__).parents[2]
PAGE = ROOT / "docs/reference/api.md"
SETTINGS_PAGE = ROOT / "docs/coding/reference/settings.md"
MARK = "<!-- The rest is generated: python -m tests.support.api_reference -->\n"


class Opened(results.Proposed):
    """The result without --wait: a proposal that is still open."""

    status: Literal["OPEN"]
    """Always `OPEN`: voting has not finished."""


class NewestRules(TypedDict):
    """The federation already uses the newest rules."""

    protocol_version: int
    """The version of the rules that the federation uses."""


class DecisionsSince(results.Decisions):
    """The decisions at height `since` or later."""

    since: int
    """The lowest consensus height that was requested."""


class DecisionInFile(results.CertifiedDecision):
    """The result with --output: a decision whose proof is in `file`."""

    file: str
    """The path of the file that contains the decision and its proof."""


class TakeoverRequest(results.TakeoverPlan):
    """A takeover plan."""

    file: str
    """The path of the file that contains the block to sign."""


class Change(TypedDict):
    """A file that the agent changed."""

    path: str
    """The file's path, relative to the directory that was sent. The agent chooses it, so treat it as untrusted."""
    status: Literal["added", "modified", "deleted", "renamed", "conflict"]
    """How the file changed. `conflict` means that the change conflicts with your own edits."""
    old_path: str | None
    """The previous path of a renamed file; otherwise null."""


class Changes(TypedDict):
    """What the agent changed."""

    id: str
    """The task's ID."""
    changes: list[Change]
    """The files that the agent changed."""
    diff: NotRequired[str]
    """The patch in git format. A byte that is not UTF-8 is mapped to U+DC80 through U+DCFF."""


class Undone(TypedDict):
    """What `--undo` changed, when no task ID was specified."""

    id: None
    """Always null, because no task was specified."""
    changes: list[Change]
    """The files that `--undo` changed."""


class SentFile(TypedDict):
    """A file or symlink that a task would send."""

    path: str
    """The file's path."""
    bytes: int
    """The file's size in bytes."""


class Preview(TypedDict):
    """With --dry-run: what a task would send."""

    files: list[SentFile]
    """The project's files and symlinks that would be sent."""
    bytes: int
    """The total size of `files`, in bytes."""
    git_bytes: int
    """The size of the git data in bytes: the commits, and the history if that is sent."""
    personal: list[SentFile]
    """Your personal files that would be sent with the task."""


class Commit(TypedDict):
    """One commit of a branch."""

    id: str
    """The commit's hash."""
    subject: str
    """The first line of the commit message."""


class Branch(TypedDict):
    """A branch with the agent's commits."""

    name: str
    """The branch's name."""
    commits: list[Commit]
    """The commits, oldest first. If this is empty, the branch was not created."""


class Branched(TypedDict):
    """The branch that `--branch` created from a task."""

    id: str
    """The task's ID."""
    branch: Branch
    """The branch and its commits."""
    pull_request: NotRequired[PullRequest | None]
    """With --pr: the branch's pull request; null if there is none."""


class Delivered(results.TaskInfo):
    """A task, and what the command did with the files that it returned."""

    deleted: NotRequired[list[str]]
    """With --out: the paths of the files that the agent deleted."""
    applied: NotRequired[list[Change]]
    """With --apply: the changes that were applied to your files."""
    branch: NotRequired[Branch]
    """With --branch or --pr: the branch that contains the agent's commits."""
    pull_request: NotRequired[PullRequest | None]
    """With --pr: the branch's pull request; null if there is none."""


class Batch(TypedDict):
    """A batch, with one task for each input line, in order."""

    key: str
    """The batch's key, which identifies it in later commands."""
    tasks: list[results.TaskInfo]
    """One task for each input line, in order."""


class Sessions(TypedDict):
    """A list of sessions."""

    sessions: list[results.SessionInfo]
    """The sessions, ordered by type and name."""


class Conversations(TypedDict):
    """Conversations, most recently active first."""

    conversations: list[results.ConversationInfo]
    """The conversations, most recently active first."""


class PlanBranch(Branch):
    """The branch that a plan created in one repository."""

    directory: str
    """The path of the repository."""
    pull_request: NotRequired[PullRequest | None]
    """With --pr: the branch's pull request; null if there is none."""


class AcceptedReview(results.Review):
    """An accepted review."""

    pull_request: NotRequired[PullRequest]
    """With --pr: the pull request for the accepted change."""


class RanPlan(results.PlanInfo):
    """A plan that was submitted, or previewed with --dry-run."""

    branches: NotRequired[list[PlanBranch]]
    """With --wait: the branches that the plan created."""
    most_usd: NotRequired[float | None]
    """With --dry-run: the highest possible cost in US dollars; null if only the lenders' quotas limit it."""


class OpenQuestions(TypedDict):
    """The questions that workers are waiting for."""

    questions: list[results.OpenQuestion]
    """The oldest open questions, up to --limit."""


class Drafted(TypedDict):
    """The plan file that an agent wrote."""

    file: str
    """The path of the plan file."""
    text: str
    """The contents of the plan file."""


COMMANDS: dict[str, tuple[type, ...]] = {
    "task submit": (Delivered, Preview),
    "chat": (Delivered,),
    "task questions": (OpenQuestions,),
    "task send": (results.TaskInfo,),
    "task messages": (results.MessageList,),
    **dict.fromkeys(("task wait", "task say", "task answer"), (Delivered,)),
    "task show": (results.TaskWithTree,),
    **dict.fromkeys(("task check", "project check"), (results.TaskInfo,)),
    "task input": (results.TaskInput,),
    "task retry": (results.Retried,),
    "task replay": (Replayed,),
    "task cancel": (results.TaskInfo, results.CancelledBatch),
    "task diff": (Changes,),
    "task apply": (Changes, Branched, Undone),
    "pr show": (PullStatus,),
    "pr fix": (Delivered, NothingToFix),
    "plan run": (RanPlan,),
    **dict.fromkeys(("plan show", "plan cancel"), (results.PlanInfo,)),
    "plan list": (results.PlanList,),
    "plan draft": (Drafted,),
    "task map": (Batch,),
    "task rm": (results.Removed,),
    "task list": (TaskPage,),
    "task logs": (results.TaskLog,),
    "task stream": (results.StreamItem,),
    "session list": (Sessions,),
    "session show": (results.SessionDetails,),
    "session rm": (results.RemovedSession,),
    "conversation list": (Conversations,),
    "conversation show": (results.ConversationTurns,),
    "conversation export": (results.ExportedConversation,),
    "conversation dismiss": (results.ConversationInfo,),
    "conversation rm": (results.Removed,),
    "agents": (results.Agents,),
    "hive attach": (Attached,),
    "lend": (Lent,),
    "reload": (results.Reloaded,),
    "leases": (results.Leases,),
    "request": (results.HeldLeases, results.Negotiation),
    "release": (results.Lease, results.Booking),
    **dict.fromkeys(("migrate", "migration show", "migration cancel", "migration reclaim"), (results.Move,)),
    "migration list": (results.Moves,),
    "drain": (results.Drain,),
    "usage": (results.Spending, results.MonthSpending),
    **dict.fromkeys(("lent block", "lent unblock"), (Blocked,)),
    "trust": (Trusted,),
    "lent update": (Updated,),
    **dict.fromkeys(("lent list", "lent show"), (results.LentRuns,)),
    "lent cancel": (results.LentRun,),
    "review list": (results.Reviews,),
    **dict.fromkeys(("review show", "review reject", "review send-back"), (results.Review,)),
    "review accept": (AcceptedReview,),
    **dict.fromkeys(("memory put", "memory add", "memory discard", "memory rm"), (results.Written,)),
    "memory incr": (results.Counted,),
    "publish": (results.Published,),
    "subscribe": (results.Delivery,),
    "memory list": (results.Keys,),
    **dict.fromkeys(("propose", "federation expel", "federation reinstate"), (Opened, results.ProvenDecision)),
    "proposals": (results.Proposals,),
    "vote": (results.Voted,),
    "decisions": (DecisionsSince, results.ProvenDecision, DecisionInFile, results.FollowedDecision),
    "status": (results.Status,),
    "peers": (results.Peers,),
    "members": (results.Members,),
    "invite": (results.Invitation,),
    "ticket list": (results.UnusedTickets,),
    "ticket revoke": (results.TicketRevoked,),
    "federation admit": (results.Admitted, results.PairingAdmitted),
    "federation drop-relay": (results.RelayDropped,),
    "federation upgrade": (Opened, results.ProvenDecision, NewestRules),
    "federation demote": (results.Resigned, Opened, results.ProvenDecision),
    "leave": (results.Left,),
    "renew": (results.Renewed,),
    "backup switch": (results.Switched,),
    "takeover request": (TakeoverRequest,),
    "takeover submit": (results.TakenOver,),
}


def generated() -> dict[Path, str]:
    """Return the expected text of each generated file, by path."""
    # An inlined object has the description of the field that contains it, so look up the object's own.
    descriptions = {one["title"]: one.get("description", "") for one in api_objects()}
    files = {PAGE: PAGE.read_text().partition(MARK)[0] + MARK + "\n".join(reference(descriptions)) + "\n"}
    files[SETTINGS_PAGE] = SETTINGS_PAGE.read_text().partition(MARK)[0] + MARK + "\n".join(tables()) + "\n"
    local = {name: (kind,) for name, kind in (LOCAL_RESULTS | {"error": Failed}).items()}
    for command, kinds in (COMMANDS | local).items():
        schema = {"$schema": "https://json-schema.org/draft/2020-12/schema", **schema_of(*kinds)}
        path = ROOT / "bootstrap" / "schemas" / f"{command.replace(' ', '-')}.json"
        title = "The error that any command prints with --json." if command == "error" else f"zenmesh {command}"
        files[path] = json.dumps(schema | {"title": title}, indent=2) + "\n"
    return files


def api_objects() -> list[Schema]:
    """Return the schema of every object in the API's requests and results."""
    _, named = components(*OPERATIONS.values(), *(kind for kinds in RESULTS.values() for kind in kinds))
    return [schema for schema in named.values() if "properties" in schema]


def other_objects() -> list[Schema]:
    """Return the schema of every object that a command prints, or that the web server's own operations use."""
    kinds = [*(kind for kinds in COMMANDS.values() for kind in kinds), *LOCAL_RESULTS.values(), Failed, Token]
    kinds += [kind for operation in OWN_OPERATIONS.values() for kind in (operation.request, operation.result)]
    # One type at a time, because unrelated types may have the same name.
    return [schema for kind in kinds for schema in components(kind)[1].values() if "properties" in schema]


if __name__ == "__main__":
    for file, text in generated().items():
        file.write_text(text)
