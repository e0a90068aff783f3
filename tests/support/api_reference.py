"""Generate the API reference and the commands' JSON schemas from the request and result types.

python -m tests.support.api_reference
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Literal, NotRequired, TypedDict

from frontends.cli.lending.blocking import Blocked
from frontends.cli.lending.lend_change import Lent
from frontends.cli.lending.update_steps import Updated
from frontends.cli.main import FORMER_NAMES
from frontends.cli.programs.hive import Attached
from frontends.cli.work.pull_feedback import NothingToFix, PullStatus
from mesh.api.routes import OPERATIONS
from mesh.api.schemas import Schema, components, request_schema, result_schema, schema_of
from tests.support.command_results import LOCAL_RESULTS, Failed
from tests.support.settings_table import tables
from zenmesh import results
from zenmesh.conversation.pulls.pull import PullRequest
from zenmesh.results import RESULTS

ROOT = Path(__file__).parents[2]
PAGE = ROOT / "docs/reference/api.md"
SETTINGS_PAGE = ROOT / "docs/reference/settings.md"
MARK = "<!-- The rest is generated: python -m tests.support.api_reference -->\n"


class Opened(results.Proposed):
    """The result without --wait: a proposal that is still open."""

    status: Literal["OPEN"]


class NewestRules(TypedDict):
    """The federation already uses the newest rules."""

    protocol_version: int


class DecisionsSince(results.Decisions):
    """The decisions at height `since` or later."""

    since: int


class DecisionInFile(results.CertifiedDecision):
    """The result with --output: a decision whose proof is in `file`."""

    file: str


class TakeoverRequest(results.TakeoverPlan):
    """A takeover plan. `file` contains the block to sign."""

    file: str


class Change(TypedDict):
    """A file that the agent changed."""

    path: str
    status: Literal["added", "modified", "deleted", "renamed", "conflict"]
    old_path: str | None


class Changes(TypedDict):
    """What the agent changed. In `diff`, a byte that is not UTF-8 is mapped to U+DC80 through U+DCFF."""

    id: str
    changes: list[Change]
    diff: NotRequired[str]


class Undone(TypedDict):
    """What `--undo` changed, when no task ID was specified."""

    id: None
    changes: list[Change]


class SentFile(TypedDict):
    """A file or symlink that a task would send."""

    path: str
    bytes: int


class Preview(TypedDict):
    """With --dry-run: what a task would send. `git_bytes` counts the commits, and the history if that is sent."""

    files: list[SentFile]
    bytes: int
    git_bytes: int
    personal: list[SentFile]


class Commit(TypedDict):
    """One commit of a branch."""

    id: str
    subject: str


class Branch(TypedDict):
    """A branch with the agent's commits, oldest first. If there are no commits, the branch was not created."""

    name: str
    commits: list[Commit]


class Branched(TypedDict):
    """The branch that `--branch` created from a task."""

    id: str
    branch: Branch
    pull_request: NotRequired[PullRequest | None]


class Delivered(results.TaskInfo):
    """A task. With --out, `deleted` lists the files that the agent deleted. With --apply, `applied` lists changes."""

    deleted: NotRequired[list[str]]
    applied: NotRequired[list[Change]]
    branch: NotRequired[Branch]
    pull_request: NotRequired[PullRequest | None]


class Batch(TypedDict):
    """A batch, with one task for each input line, in order."""

    key: str
    tasks: list[results.TaskInfo]


class Conversations(TypedDict):
    """Conversations, most recently active first."""

    conversations: list[results.ConversationInfo]


class PlanBranch(Branch):
    """The branch that a plan created in one repository."""

    directory: str
    pull_request: NotRequired[PullRequest | None]


class AcceptedReview(results.Review):
    """An accepted review. --pr adds `pull_request`."""

    pull_request: NotRequired[PullRequest]


class RanPlan(results.PlanInfo):
    """A plan. --wait adds `branches`. --dry-run adds `most_usd`, its highest possible cost; null means no limit."""

    branches: NotRequired[list[PlanBranch]]
    most_usd: NotRequired[float | None]


class Drafted(TypedDict):
    """The plan file that an agent wrote."""

    file: str
    text: str


COMMANDS: dict[str, tuple[type, ...]] = {
    "task submit": (Delivered, Preview),
    "chat": (Delivered,),
    **dict.fromkeys(("task wait", "task say", "task answer"), (Delivered,)),
    **dict.fromkeys(("task show", "task check", "project check"), (results.TaskInfo,)),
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
    "task list": (results.TaskList,),
    "task logs": (results.TaskLog,),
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
    "takeover request": (TakeoverRequest,),
    "takeover submit": (results.TakenOver,),
}


def generated() -> dict[Path, str]:
    """Return the expected text of each generated file, by path."""
    files = {PAGE: PAGE.read_text().partition(MARK)[0] + MARK + "\n".join(_reference()) + "\n"}
    files[SETTINGS_PAGE] = SETTINGS_PAGE.read_text().partition(MARK)[0] + MARK + "\n".join(tables()) + "\n"
    local = {name: (kind,) for name, kind in (LOCAL_RESULTS | {"error": Failed}).items()}
    commands = COMMANDS | local
    commands |= {former: commands[name] for former, name in FORMER_NAMES.items()}  # scripts may still use these
    for command, kinds in commands.items():
        schema = {"$schema": "https://json-schema.org/draft/2020-12/schema", **schema_of(*kinds)}
        path = ROOT / "bootstrap" / "schemas" / f"{command.replace(' ', '-')}.json"
        title = "The error that any command prints with --json." if command == "error" else f"zenmesh {command}"
        files[path] = json.dumps(schema | {"title": title}, indent=2) + "\n"
    return files


def api_objects() -> list[Schema]:
    """Return the schema of every object in the API's requests and results."""
    _, named = components(*OPERATIONS.values(), *(kind for kinds in RESULTS.values() for kind in kinds))
    return [schema for schema in named.values() if "properties" in schema]


def _reference() -> Iterator[str]:
    objects: dict[str, Schema] = {}
    # An inlined object has the description of the field that contains it, so look up the object's own.
    own = {one["title"]: one.get("description", "") for one in api_objects()}
    yield "\n## Operations"
    for name in filter(OPERATIONS.__contains__, RESULTS):
        request = request_schema(name)
        yield f"\n### `{name}`\n\n{request['description']}\n\nReturns {_type(result_schema(name), objects)}."
        if request["properties"]:
            yield "\n| field | type | default | description |\n|---|---|---|---|"
        for field, rule in request["properties"].items():
            default = "required" if field in request["required"] else f"`{json.dumps(rule.get('default'))}`"
            yield f"| `{field}` | {_type(rule, objects)} | {default} | {rule.get('description', '')} |"
    yield "\n## Objects"
    done: set[str] = set()
    while left := [name for name in objects if name not in done]:
        schema = objects[left[0]]
        done.add(left[0])
        yield f"\n### {left[0]} object\n\n{own[left[0]]}"
        yield "\n| field | type | description |\n|---|---|---|"
        for field, rule in schema["properties"].items():
            optional = "" if field in schema["required"] else ", optional"
            yield f"| `{field}` | {_type(rule, objects)}{optional} | {rule.get('description', '')} |"


def _type(rule: Schema, objects: dict[str, Schema]) -> str:
    """Describe a schema's type in Markdown, and record each linked object in `objects`."""
    match rule:
        case {"anyOf": choices}:
            return " or ".join(sorted((_type(one, objects) for one in choices), key="null".__eq__))
        case {"enum": values}:
            return ", ".join(f"`{json.dumps(value)}`" for value in values)
        case {"pattern": str(pattern)} if words := re.fullmatch(r"\^\((\w+(?:\|\w+)+)\)\$", pattern):
            return _type({"enum": words[1].split("|")}, objects)
        case {"title": name, "properties": _}:
            objects.setdefault(name, rule)
            return f"[{name}](#{name.lower()}-object)"
        case {"items": dict(item)}:
            return f"list of {_type(item, objects)}"
        case {"additionalProperties": dict(value)}:
            return f"object of {_type(value, objects)}"
        case {"contentEncoding": encoding}:
            return f"bytes in {encoding}"
        case {"type": kind, "minimum": low, "maximum": high}:
            return f"{kind} from {int(low):,} to {int(high):,}"
    return str(rule.get("type", "any JSON"))


if __name__ == "__main__":
    for file, text in generated().items():
        file.write_text(text)
