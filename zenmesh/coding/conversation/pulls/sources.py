"""Creates the branch for a task, plan or review, and collects the information for its pull request."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, cast

from zenmesh.client.submission import apply_id_of, is_rewind
from zenmesh.client.task import UNFINISHED, Task
from zenmesh.codes import Code, Coded
from zenmesh.coding.change_requests.own_repository import OwnRepository
from zenmesh.coding.change_requests.proposal import MARK
from zenmesh.coding.conversation.drafts import Drafts
from zenmesh.coding.conversation.pulls.authorship import Authorship
from zenmesh.coding.conversation.pulls.description import Facts, code, review_description
from zenmesh.coding.conversation.pulls.destination import Destination, PullRequestEnded, PullRequestOptions
from zenmesh.coding.conversation.pulls.work import Work
from zenmesh.coding.handover.masking import Secrets
from zenmesh.common.coded_rows import warnings_in
from zenmesh.common.text import counted
from zenmesh.errors import UsageError
from zenmesh.files import Branch, DirectoryError, check_branch
from zenmesh.files.borrower import origins
from zenmesh.files.borrower.conversation import place_of
from zenmesh.files.git import git
from zenmesh.files.git.base_tree import BaseTree
from zenmesh.files.git.sent_tree import SentTree
from zenmesh.files.trees.errors import as_directory_error
from zenmesh.plans.plan import Plan, branch_owner
from zenmesh.plans.plan_file import PlanFile

if TYPE_CHECKING:
    from zenmesh.results import ConversationTurns, Review, TaskInfo, Turn

_SPARE_NAMES = 20


def task_destination(turn: Task | None, directory: Path | None, options: PullRequestOptions) -> Destination:
    """Return the pull request destination for the conversation of `turn`.

    If there is no turn yet, the destination is for a new conversation in `directory`.
    """
    if turn is None:
        assert directory is not None
        top = git.top_of(directory)
        return Destination(top, "", git.branch_of(top), "zenmesh/ID", options)
    if not (turn.info.get("repo") and (sent := turn.info.get("sent_files"))):
        raise UsageError("a pull request requires a task that was submitted with --repo")
    root, owner = bytes.fromhex(sent), turn.info.get("conversation") or turn.id
    with as_directory_error():
        place = place_of(SentTree(root, turn._session.chunks()).checkout, directory, origins.recall(root))
    start = origins.branch_of(apply_id_of(turn.info), root) or ""
    return Destination(git.top_of(place), owner, start, f"zenmesh/{owner[:8]}", options)


def local_name(to: Destination) -> str:
    """Return the name of the local branch to write a conversation's work to. Raises DirectoryError.

    This normally has the same name as the pull request's head branch. If the user has checked that branch out or
    moved it since the last push, a suffix such as `-2` is added to the name.
    """
    if to.pushed.tips or (to.is_start and to.open):
        for name in (to.branch, *(f"{to.branch}-{number}" for number in range(2, _SPARE_NAMES))):
            with suppress(DirectoryError):
                check_branch(to.top, name, to.owner)
                return name
    check_branch(to.top, to.branch, to.owner)
    return to.branch


def task_work(
    task: Task,
    to: Destination,
    directory: Path | None = None,
    source: str | None = None,
    include: Sequence[str] = (),
) -> tuple[Branch, Work]:
    """Create a task's branch, and return it together with the `Work` to publish."""
    if (name := local_name(to)) != to.branch:
        text = f"you have checked out or moved {to.branch}, so the work was saved to the branch {name} instead"
        task._session.warn(Coded(Code.BRANCH_TAKEN, text))
    drafts = Drafts(task, directory)
    branch = task._branch(name, directory, source, include, describe=drafts.commit)
    facts, turns = task_facts(task, branch.unchecked, to)
    return branch, _work(to, task, branch, turns, facts, drafts)


def task_facts(task: Task, unchecked: Sequence[str], to: Destination) -> tuple[Facts, list[Turn]]:
    """Return a conversation's `Facts` (its agents, check result and cost), and its turns up to `task`."""
    conversation = cast("ConversationTurns", task._session.retry("conversation/show", {"conversation": task.id}))
    turns = _lineage(conversation["turns"], task.id)
    earlier_turns = to.earlier_turns - {task.id}
    notes = []
    if (state := task.info["state"]) != "DONE":
        notes.append(f"**The turn {UNFINISHED.get(state, 'has not ended')}, so the work may be unfinished.**")
    if earlier := {one for turn in turns for one in turn.get("after", ())} - {turn["id"] for turn in turns}:
        notes.append(f"This work builds on {counted(len(earlier), 'earlier task')}, whose cost is not included.")
    facts = Facts(
        agents=[_agent(turn) for turn in turns if turn["swarm"] and turn["id"] not in earlier_turns],
        check=task.info.get("check"),
        checker=_checker(task.info),
        remarks=unchecked,
        usage=conversation["usage"],
        cost=conversation["cost"],
        notes=notes,
        turns=[turn["id"] for turn in conversation["turns"]],
    )
    if earlier_turns:
        own = [turn for turn in conversation["turns"] if turn["id"] not in earlier_turns]
        facts = replace(facts, usage=None, cost=None).with_cost_of(own)
    return facts, turns


def plan_destination(file: PlanFile, directory: Path, start: str | None, options: PullRequestOptions) -> Destination:
    """Return the pull request destination for one of a plan's repositories.

    `start` is the branch on which the plan began. If it is None, the plan has not begun, and the current branch is
    used.
    """
    top = git.top_of(directory)
    start = git.branch_of(top) if start is None else start
    return Destination(top, branch_owner(file.name), start, file.branch, replace(options, branch=file.branch))


def plan_branches(plan: Plan) -> dict[str, Branch]:
    """Create a plan's branches, with commit messages that are safe to push."""
    return plan._branches(None, True, lambda task: Drafts(task).commit)


def plan_works(
    plan: Plan, file: PlanFile, branches: Mapping[str, Branch], options: PullRequestOptions
) -> Iterator[tuple[str, Destination, Work] | PullRequestEnded]:
    """Yield `(directory, destination, work)` for each branch that a plan created, unless it has no commits."""
    groups: dict[str, dict[str, Task]] = {}
    for step in plan.info["steps"]:
        if step["origin"]:
            groups.setdefault(step["origin"], {})[step["name"]] = plan.task(step["name"])
    for tasks in groups.values():
        last = list(tasks.values())[-1]
        root = bytes.fromhex(last.info.get("sent_files") or "00")
        if not ((origin := origins.recall(root)) and (branch := branches.get(origin.directory)) and branch.commits):
            continue
        infos = [task.info for task in tasks.values()]
        notes = [f"These are the changes that the plan {code(plan.name)} made to this repository."]
        if not last.info.get("check") and any(info.get("check") for info in infos):
            notes.append("The checks of earlier steps did not run on the final files.")
        facts = Facts(
            agents=[_agent(info) for info in infos if info["swarm"]],
            check=last.info.get("check"),
            checker=_checker(last.info),
            remarks=branch.unchecked,
            usage=None,
            cost=None,
            notes=notes,
        ).with_cost_of(infos)
        try:
            to = plan_destination(file, Path(origin.directory), origins.branch_of(last.id, root) or "", options)
        except PullRequestEnded as ended:  # a service is often merged before its clients
            yield ended
        else:
            yield origin.directory, to, _work(to, last, branch, infos, facts, Drafts(last))


def review_destination(review: Review, base: str, options: PullRequestOptions) -> Destination:
    """Return the pull request destination for a review.

    `base` is the base branch that the review's pool is configured with, or empty if it has none.
    """
    top = Path(review["repo"])
    repository = OwnRepository(top)
    if base and not repository.commit_of(f"refs/heads/{base}"):  # such as origin/main
        base = base.partition("/")[2]
    default = review["branch"] or f"zenmesh/{review['swarm']}-{review['id'][:8]}"
    return Destination(top, f"review {review['id']}", base or repository.default_branch(), default, options)


def review_work(review: Review, to: Destination) -> Work:
    """Return the `Work` to publish for an accepted review.

    It includes any commits that the project's owner has added to the review's branch since accepting it.
    """
    repository, accepted = OwnRepository(to.top), review["commit"] or ""
    tip = repository.commit_of(f"refs/heads/{review['branch']}") or repository.commit_of(accepted)
    if not tip:
        raise UsageError(f"{to.top} no longer has the branch {review['branch']}")
    remarks = [str(warning) for warning in warnings_in(review) if warning.code == Code.UNCHECKED]
    if not repository.commit_of(accepted) or repository.tree_of(tip) != repository.tree_of(accepted):
        remarks.append("the owner has changed the branch since the check ran")
    (secrets := Secrets()).add_untracked_files(to.top)
    for text in (*(one["text"] for one in review["requests"]), *review.get("earlier_answers", ()), review["answer"]):
        secrets.add_seen(text)
    facts = Facts(
        notes=[f"{code(review['swarm'])} requested this change, and the project's owner has reviewed it."],
        agents=[review["type"]],
        check=review["check"],
        checker="",
        remarks=remarks,
        usage=review["usage"],
        cost=review["cost"],
    )
    made = _commits_of(repository, review, tip)
    return Work(tip, made, (), facts, is_final=True, secrets=secrets, summary=review_description(review, secrets))


def _commits_of(repository: OwnRepository, review: Review, tip: str) -> list[str]:
    """Return the commits that belong to a review, plus any commits that were added on top of them.

    The review's commits are identified by their message trailers, which survive a rebase.
    """
    most = review.get("commit_count", 0) + 1
    options = "-z", "--no-show-signature", "--topo-order", "--max-count=1000", "--format=%H %B"
    found: list[str] = []
    is_inside = False
    for row in git.names(repository.run("log", *options, tip, "--")):
        commit, _, message = row.decode(errors="replace").partition(" ")
        if is_inside and (not most or "\nRequested-by: " not in message or f"\n{MARK}: " in message):
            break
        is_inside |= f"\n{MARK}: {review['id']}" in message
        most -= is_inside
        found.append(commit)
    return found if is_inside else []


def _work(
    to: Destination, task: Task, branch: Branch, turns: Sequence[TaskInfo], facts: Facts, drafts: Drafts
) -> Work:
    repository = OwnRepository(to.top)
    store = task._session.chunks()
    authorship = Authorship(to.top, turns, store)
    with as_directory_error():
        tree = BaseTree(bytes.fromhex(task.info.get("sent_files") or ""), store)
    record = tree.record
    if branch.commits:
        tip = branch.commits[-1][0]
    elif not (tip := _committed_work(to, record.head if record else "", authorship)):
        return Work("", (), (), facts)
    sent = [record.head, *(record.history.refs.values() if record.history else ())] if record else []
    listed = repository.run("rev-list", "--ignore-missing", tip, "--not", *filter(None, sent), "--")
    made = set(listed.decode().split()).intersection(one for one, _ in branch.commits)  # without merged ones
    # Files that an earlier release sent do not record which of them were uncommitted.
    uncommitted = [] if record else [os.fsdecode(tree.tree.prefix) + path for path in branch.uncommitted]
    return Work(
        tip,
        made,
        uncommitted,
        facts,
        is_built=True,
        removed=branch.removed,
        secrets=drafts.secrets,
        drafts=drafts,
        authorship=authorship,
    )


def _committed_work(to: Destination, head: str, authorship: Authorship) -> str:
    """Return `head` if its history has agent commits that are not in the base branch. Otherwise, return "".

    `head` is the commit from which the last turn was sent. It can contain work from earlier turns that the user has
    already committed.
    """
    if not head:
        return ""
    to.fetch()
    commits = OwnRepository(to.top).run("rev-list", "--no-merges", head, f"^{to.base_commit}", "--").decode().split()
    return head if authorship.of_agent(commits) else ""


def _lineage(turns: Sequence[Turn], last: str) -> list[Turn]:
    """Return the conversation's turns up to `last`, oldest first. Turns that were rewound are omitted."""
    by_id, found = {turn["id"]: turn for turn in turns}, list["Turn"]()
    while turn := by_id.pop(last, None):
        found += [] if is_rewind(turn) else [turn]
        last = turn.get("continues") or ""
    return found[::-1]


def _agent(turn: TaskInfo) -> str:
    return f"{turn['type']} at {turn['swarm']}"


def _checker(turn: TaskInfo) -> str:
    """Return the name of the lender that ran this turn's check command.

    Return "" if the check ran in the user's own sandbox, as it can when several agents' results are compared.
    """
    comparison = turn.get("comparison")
    return "" if comparison and not comparison["no_sandbox"] else turn["swarm"] or ""
