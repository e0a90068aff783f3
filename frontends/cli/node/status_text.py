"""Formats `zenmesh status`: members, agents, work, and anything that needs attention."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from frontends.cli.asking import Result
from frontends.cli.governance.decision_text import details_of_row
from frontends.cli.node.health_text import (
    LOST_VOTERS_HINT,
    POWERS,
    fleet_text,
    quorum_remedy,
    shared_tasks_text,
    tolerance_text,
)
from frontends.coding.cli.waiting import waiting_lines
from frontends.text.offers import free_text
from frontends.text.task_states import cleanup_text, is_resting
from frontends.text.times import duration_text
from wire.text import counted, shortened
from zenmesh.codes import Code
from zenmesh.common.coded_rows import warnings_in
from zenmesh.common.policy import access_text, payer_text
from zenmesh.common.version import VERSION
from zenmesh.errors import UsageError

if TYPE_CHECKING:  # the node also imports this module, and does not need the client
    from zenmesh import Client

MAX_TASKS = 200  # the newest tasks of each state that are searched
MAX_NAMED = 12  # the maximum number of online members, and of offers, to list
MAX_WAITING = 3  # queued tasks whose reason is shown
BRIEF = 100  # characters of a question

FOR_A_LAPTOP = "For a laptop, add `--no-vote`"

_DOING = {
    "INIT": "not in a federation",
    "DISCOVERING": "looking for members",
    "CONNECTING": "connecting",
    "SYNCING": "catching up",
    "OPERATIONAL": "ready",
    "RECOVERING": "reconnecting",
}


@dataclass(frozen=True, slots=True)
class Activity:
    """Details about a node's agents and unfinished tasks. The `status` operation itself only returns their counts."""

    agents: Sequence[Result] = ()
    offers: Sequence[Result] = ()
    running: Sequence[Result] = ()
    queued: Sequence[Result] = ()
    without_access: Sequence[Result] = ()
    failed: Sequence[Result] = ()


def activity_of(node: Client) -> Activity:
    """Fetch the node's agents and unfinished tasks.

    The result is empty if the node has not joined a federation.
    """

    def tasks(state: str) -> list[Result]:
        return list(node.call("task/list", {"state": state, "limit": MAX_TASKS, "results": False})["tasks"])

    try:
        pools = node.call("agents")
    except UsageError:
        return Activity()
    without_access = pools.get("without_access", ())
    return Activity(
        pools["agents"], pools["offers"], tasks("RUNNING"), tasks("QUEUED"), without_access, tasks("FAILED")
    )


def waiting_for_user(status: Result, activity: Activity) -> list[str]:
    """Return one line for each item that needs the user's input, starting with agents' questions."""
    return [
        # A question with a schema comes from `task.ask`, and is listed in `waiting_for_you`.
        *(_question(task) for task in activity.running if task.get("question") and "schema" not in task["question"]),
        *_reviews(status),
        *waiting_lines(status.get("waiting_for_you", ())),
    ]


def summary(status: Result, activity: Activity) -> dict[str, object]:
    """Return the main part of `zenmesh status`, as labels and values for `console.facts()` to print."""
    role = "" if status["role"] in ("queen", "applicant") else f", {status['role']}"
    federation = f", in the federation {status['federation_name']}" if status["federation_name"] else ""
    if status["lifecycle"] == "INIT":  # a former member's node still remembers the federation and its last offers
        role, federation, activity = "", "", replace(activity, offers=())
    member = bool(status["members"])
    doing = f"{_DOING[status['lifecycle']]} ({status['lifecycle']})"  # scripts wait for the word OPERATIONAL
    return {
        "swarm": f"{status['swarm']} (project {status['project']}){role}{federation}",
        "node": f"{doing}, running for {duration_text(status['uptime_s'])}",
        "members": _members(status) if member else None,
        "voters": tolerance_text(status["quorum"]) if member else None,
        "fleet": fleet_text(status.get("fleet")),
        "shared": shared_tasks_text(status.get("shared_tasks")),
        "relays": ", ".join(relay["name"] for relay in status["relays"] if relay["connected"]) or None,
        "agents": [*_agents(activity), *_terms(status, activity)] if member else None,
        "sandbox": ", ".join(f"{pool['type']}: {pool['isolation']}" for pool in status.get("pools", ())) or None,
        "work": _work(status) if member and "work" in status else None,
    }


def attention(status: Result, activity: Activity) -> list[str]:
    """Return one line for each problem or pending decision, starting with those that block work."""
    # A restart finishes quickly, but an agent that is waiting for Ray may wait indefinitely.
    unready = [row for row in activity.agents if row.get("problem_code") != Code.AGENT_RESTARTING]
    problems = Counter((row["type"], row["problem"]) for row in unready if row.get("problem"))
    # Questions are listed separately.
    queued = [task for task in activity.queued if not (task.get("question") or is_resting(task))][-MAX_WAITING:]
    # Listed first, as it may cause the other problems.
    disk = [warning for warning in warnings_in(status) if warning.code == Code.SLOW_DISK]
    return [
        *disk,
        *_limits(status),
        *(f"{counted(count, f'{type_} agent')} cannot run: {why}" for (type_, why), count in problems.items()),
        *(f"task {task['id'][:8]} is waiting: {task['reason']}" for task in queued if task["reason"]),
        *_failed_cleanups(activity),
        *_decisions(status),
        *other_version(status),
        *(warning for warning in warnings_in(status) if warning.code not in (Code.SLOW_DISK, Code.DRAINING)),
        *(f"mDNS: {problem}" for problem in status["mdns_problems"]),
    ]


def other_version(status: Result) -> Iterator[str]:
    """Warn if the node and the CLI are running different versions of zenmesh.

    This happens when zenmesh has been upgraded but the node has not been restarted yet.
    """
    if (version := status["version"]) != VERSION:
        yield (
            f"the node is running zenmesh {version}, but this command is {VERSION}: restart the node after upgrading"
        )


def without_vote_text(member: dict[str, str], *, own: bool) -> str:
    """Explain why a member has no vote, and how it can get one."""
    name = member["swarm"]
    where = "on the voters' nodes to grant it a vote" if own else "to approve granting it a vote"
    give = (
        f"A laptop does not need a vote. If this machine is always on, run `zenmesh federation admit {name}` {where}"
    )
    return f"{name} is a non-voting member: {member['reason']}. {give}"


def has_no_vote(status: Result) -> bool:
    """Return True if the node's own swarm is a non-voting member."""
    return any(one["swarm"] == status["swarm"] for one in status["without_vote"])


def code_text(code: str) -> str:
    """Group the digits of a pairing code, so that it is easy to read aloud."""
    return f"{code[:3]} {code[3:]}"


def admit_command(swarm: str, code: str) -> str:
    return f"zenmesh federation admit {swarm} --code {code}"


def pairing_text(request: Result) -> str:
    """Describe a pending pairing request, and how to approve it."""
    name, code = request["swarm"], request["code"]
    return (
        f"{name} is requesting to join with the code {code_text(code)}. Contact {name} to compare codes. Only if you"
        f" both see this code, run `{admit_command(name, code)}`. {FOR_A_LAPTOP}"
    )


def _members(status: Result) -> list[str]:
    """Return a line that lists the online members, followed by one line for each offline or inactive member.

    If many non-voting members are offline, they share one line.
    """
    rows = sorted(status["members"], key=lambda row: (row["swarm_id"] != status["swarm_id"], row["swarm"]))
    online, others, workers = [], [], {}
    for row in rows:
        own = row["swarm_id"] == status["swarm_id"]
        name, health = row["swarm"] + (" (you)" if own else ""), row["health"]
        if row["state"] not in ("ACTIVE", "LEARNER"):
            others.append(f"{name} is {row['state'].lower().replace('_', ' ')}{_since(health)}")
        elif own or (row["connected"] and (health is None or health["state"] == "active")):
            online.append(name)
        elif row["weight"]:
            others.append(f"{name} is offline{_since(health)}")
        else:
            workers[name] = f"{name} is offline{_since(health)}"
    others += workers.values() if len(workers) <= MAX_NAMED else [f"offline: {_some(list(workers))}"]
    alone = (
        "; run `zenmesh invite` to create a ticket for a teammate, with `--no-vote` for a laptop"
        if len(rows) == 1
        else ""
    )
    pair = "; decisions require both voters" if (status["quorum"] or {}).get("total") == 2 else ""
    if non_voters := sorted(one["swarm"] for one in status["without_vote"] if one.get("intended")):
        others.append(f"non-voting: {_some(non_voters)}")
    return [*([f"online: {_some(online)}{alone}{pair}"] if online else []), *others]


def _some(names: list[str]) -> str:
    more = f" and {len(names) - MAX_NAMED} more" if len(names) > MAX_NAMED else ""
    return ", ".join(names[:MAX_NAMED]) + more


def _since(health: Result | None) -> str:
    if health is None or health["since_ms"] is None:
        return ""
    return f" (for {duration_text(max(0.0, time.time() - health['since_ms'] / 1000))})"


def _agents(activity: Activity) -> list[str]:
    total = Counter(row["type"] for row in activity.agents)
    busy = Counter(row["type"] for row in activity.agents if row["state"] == "busy")
    lines = [f"yours: {type_}, {busy[type_]} of {count} busy" for type_, count in total.items()]
    lines += [f"from {row['swarm']}: {row['type']}, {_free(row)}" for row in activity.offers[:MAX_NAMED]]
    if len(activity.offers) > MAX_NAMED:
        lines.append(f"and {counted(len(activity.offers) - MAX_NAMED, 'more offer')}: see `zenmesh agents`")
    return lines or [
        "you have no agents, and no online member is lending you any; run `zenmesh lend` to add your own"
    ]


def _terms(status: Result, activity: Activity) -> Iterator[str]:
    """Yield the notes about borrowing agents that `zenmesh status` prints.

    There are two kinds of note:

    - whose API key is billed, if both this swarm and a teammate offer the same coding agent
    - whom to ask for access, if teammates have agents but offer none of them to this swarm
    """
    for type_ in dict.fromkeys(row["type"] for row in activity.agents if row.get("coding_agent")):
        if lenders := [offer["swarm"] for offer in activity.offers if offer["type"] == type_]:
            yield payer_text(type_, lenders)
    if activity.without_access and not activity.offers:
        yield access_text([(pool["swarm"], pool["type"]) for pool in activity.without_access], status["swarm"])


def _free(offer: Result) -> str:
    if offer.get("paused"):
        return f"paused ({offer['paused']})"
    return free_text(offer, " free") if offer["total"] else "not accepting new tasks"


def _work(status: Result) -> str:
    counts = [(status["work"][f"tasks_{state}"], state) for state in ("running", "queued", "done", "failed")]
    parts = [f"{count:,} {state}" for count, state in counts if count]
    if status.get("shared_tasks", {}).get("leader"):
        own = f"unshared tasks: {', '.join(parts)}" if parts else "no unshared tasks"
        return f"{own}; for shared tasks, run `zenmesh task list --shared`"
    return f"your tasks: {', '.join(parts)}" if parts else "you have no tasks"


def _question(task: Result) -> str:
    short, question = task["id"][:8], task["question"]
    if question["kind"] == "plan":
        return f"task {short} has a plan awaiting your approval: `zenmesh task show {short}`"
    brief = shortened(" ".join(question["text"].split()), BRIEF)
    named = f" --question {question['id']}" if "schema" in question else ""
    return f'task {short} asks "{brief}": `zenmesh task answer {short}{named}`'


def _failed_cleanups(activity: Activity) -> Iterator[str]:
    failed = [task for task in activity.failed if task.get("cleanup_state") == "failed" and not task["retried_as"]]
    for task in failed[-MAX_WAITING:]:
        short = task["id"][:8]
        yield f"{cleanup_text(task)}: run `zenmesh task retry {short}`, or `zenmesh task rm {short}` to give up"
    if len(failed) > MAX_WAITING:
        yield f"{counted(len(failed) - MAX_WAITING, 'more cleanup')} failed: see `zenmesh task list --state failed`"


def _reviews(status: Result) -> Iterator[str]:
    if count := status.get("reviews"):
        yield f"{counted(count, 'change')} awaiting your review: `zenmesh review`"


def _limits(status: Result) -> Iterator[str]:
    quorum, consensus = status["quorum"], status.get("consensus")
    waits_for_voters = has_no_vote(status) and "decide" not in quorum["can"]
    if status["lifecycle"] != "OPERATIONAL" and not waits_for_voters:
        yield status["lifecycle_reason"]
    if status["lifecycle"] == "INIT":  # the remaining checks apply only to members
        return
    if status["read_only"] and status["role"] != "applicant":
        yield f"this node cannot write or vote: {status['read_only']}"
    if consensus and consensus["governed_by"] == "creator":
        handover = consensus["handover"]
        yield f"the federation is governed by its creator alone; {handover['reason']}: {handover['remedy']}"
    elif waits_for_voters:
        still = "" if status["read_only"] else "You can still write to memory and use the agents of online members. "
        yield (
            f"{quorum['reason']}. {still}Members cannot currently join or leave. To fix this, {quorum_remedy(status)}"
        )
    elif quorum and "decide" not in quorum["can"]:
        remedy = f"{quorum_remedy(status)}. {LOST_VOTERS_HINT}"
        yield f"the federation cannot {POWERS['decide']}: {quorum['reason']}. To fix this, {remedy}"
    if status.get("work", {}).get("draining"):
        yield "this node is draining and is not accepting new tasks: run `zenmesh drain --undo` to resume"


def _decisions(status: Result) -> Iterator[str]:
    yield from map(pairing_text, status["pairings"])
    for request in status["pending_joins"]:
        name = request["swarm"]
        # A member's request for a vote is shown as a proposal.
        if all(row["swarm"] != name for row in status["members"]):
            yield f"{name} is requesting to join: run `zenmesh federation admit {name}` to approve. {FOR_A_LAPTOP}"
    for member in status["without_vote"]:
        if not member.get("intended"):
            yield without_vote_text(member, own=member["swarm"] == status["swarm"])
    shown = status.get("proposals", ())
    yield from (_proposal(row, status) for row in shown)
    if (count := (status.get("consensus") or {}).get("open_proposals", 0)) > len(shown):
        yield f"{counted(count, 'proposal')} open: see `zenmesh proposals`"


def _proposal(row: Result, status: Result) -> str:
    names = {member["swarm_id"]: member["swarm"] for member in status["members"]}
    details = " ".join(details_of_row(row, names, short=True).split())
    action = f"{row['action']} ({details})"
    if row["action"] == "set_weight" and not row["details"]["weight"]:
        action = f"to remove the vote of {names.get(row['details']['swarm'], 'a former member')}"
    elif row["action"] == "zenmesh.lead-shared-tasks":
        action = "to lead the shared tasks (the voters decide automatically)"
    if rules := row.get("adopts_rules"):
        action += f" (approving it adopts rules version {rules})"
    keep = "" if "decide" in status["quorum"]["can"] else " --keep"
    what = f"{row['proposer']} proposes {action}, {duration_text(row['left_s'])} left"
    match row["own_vote"]:
        case "due":
            return f"{what}. Your vote is needed: `zenmesh vote {row['proposal'][:8]} approve{keep}`, or `reject`"
        case "kept":
            return f"{what}. Your vote is saved until a quorum is online"
        case _:
            return f"{what}. Waiting for {', '.join(row['waits_for']) or 'its final block'}"
