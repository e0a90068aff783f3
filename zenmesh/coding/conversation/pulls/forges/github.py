"""Supports GitHub through `gh api`.

That command never prompts, reads request bodies from stdin, and does not need a local repository.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import replace
from functools import cached_property
from typing import Any
from urllib.parse import quote, urlencode

from zenmesh.coding.conversation.pulls.forges.forge import (
    HARMLESS,
    MAX_PAGES,
    Check,
    Comment,
    Forge,
    HttpError,
    PullRequestInfo,
    State,
    all_pages,
    last_approvals,
    time_of,
    unexplained,
)
from zenmesh.common.text import counted
from zenmesh.errors import OperationFailed

_STATES: dict[str | None, State] = {  # by the conclusion of a check run, or the state of a status
    None: "running",
    "pending": "running",
    "success": "passed",
    "failure": "failed",
    "error": "failed",
    "startup_failure": "failed",
    "timed_out": "timed_out",
    "cancelled": "cancelled",  # also a job that exceeded its `timeout-minutes`
    "action_required": "action_required",
    "skipped": "skipped",
    "neutral": "skipped",
}
_ESCAPES = "--allow-escape-sequences"  # without it, newer versions of gh refuse to print a log with colours
_MAX_NODES = 100  # per query

# Only GraphQL reports which comments are hidden and which threads are resolved.
_HIDDEN = "query($ids: [ID!]!) { nodes(ids: $ids) { id ... on Minimizable { isMinimized } } }"
_THREADS = """query($owner: String!, $name: String!, $number: Int!, $after: String) {
  repository(owner: $owner, name: $name) { pullRequest(number: $number) { reviewThreads(first: 100, after: $after) {
    nodes { isResolved comments(first: 1) { nodes { id } } }
    pageInfo { hasNextPage endCursor }
  } } }
}"""


class GitHub(Forge):
    """A GitHub client that uses the `gh` command."""

    @cached_property
    def _names(self) -> tuple[str, str]:
        """The current names of the source and target repositories.

        After a rename or transfer, these differ from the names in the remote URLs.
        """
        paths = self._source.path, self._target.path
        names = {path: self._api("GET", f"repos/{quote(path)}")["full_name"] for path in dict.fromkeys(paths)}
        return names[paths[0]], names[paths[1]]

    @property
    def _head(self) -> str:
        return f"{self._names[0].partition('/')[0]}:{self._branch}"

    def _list(self) -> list[PullRequestInfo]:
        source, target = self._names
        rows = self._api("GET", f"repos/{target}/pulls?{urlencode({'head': self._head, 'state': 'all'})}")
        return [self._read(row) for row in rows if (row["head"]["repo"] or {}).get("full_name") == source]

    def _save(self, old: PullRequestInfo | None, base: str, title: str, body: str, draft: bool) -> PullRequestInfo:
        source, target = self._names
        if old is not None:
            fields = {"body": body} | ({} if base == old.base else {"base": base})
            return self._read(self._api("PATCH", f"repos/{target}/pulls/{old.number}", fields))
        fields = {"title": title, "body": body, "base": base, "head": self._head}
        # Needed if the fork and its upstream have the same owner.
        fields |= {} if source == target else {"head_repo": source}
        new = {**fields, "draft": draft}
        try:
            return self._read(self._api("POST", f"repos/{target}/pulls", new))
        except OperationFailed as error:
            if not re.search("fork.collab", str(error), re.IGNORECASE):
                raise
        # By default, maintainers may push to the fork. An app's token, or an ordinary member's, cannot grant that.
        return self._read(self._api("POST", f"repos/{target}/pulls", new | {"maintainer_can_modify": False}))

    def _read(self, row: Mapping[str, Any]) -> PullRequestInfo:
        state = "merged" if row.get("merged_at") else row["state"]
        base, head = row["base"]["ref"], row["head"].get("sha") or ""
        return PullRequestInfo(row["number"], row["html_url"], state, base, row["title"], row["body"] or "", head)

    def _checks(self, found: PullRequestInfo, head: str) -> Iterator[Check]:
        """Yield the CI checks of the commit `head`.

        If a workflow was restarted, GitHub lists both the old and the new run, and only the newest is used.

        For a workflow run that has not passed, the jobs are fetched from the jobs endpoint. The check runs endpoint
        is not precise enough, because it cannot tell a retried job from two different jobs with the same name.
        """
        runs, rows = list[Any](), list[Any]()
        with self._optional("the workflow runs"):
            runs = sorted(self._pages("actions/runs", "workflow_runs", head_sha=head), key=lambda run: run["id"])
        with self._optional("the check runs"):
            rows = sorted(self._pages(f"commits/{head}/check-runs", "check_runs"), key=lambda row: row["id"])
        newest = {(run["workflow_id"], run["event"]): run for run in runs}.values()
        jobs = defaultdict[object, dict[str, Check]](dict)  # by check suite and name
        for row in rows:
            suite = (row["check_suite"] or {}).get("id")
            summary = "\n".join(row["output"].get(part) or "" for part in ("title", "summary", "text"))
            is_job = (row["app"] or {}).get("slug") == "github-actions"  # a job has the ID of its check run
            check = replace(_check_of(row), log=summary, job=str(row["id"]) if is_job else "")
            jobs[suite][row["name"]] = check
        of_runs = {run["check_suite_id"]: jobs.pop(run["check_suite_id"], {}) for run in runs}
        for run in newest:
            own = list(of_runs[run["check_suite_id"]].values())
            whole = _check_of(run)
            if whole.state not in HARMLESS:  # this also works with a token that cannot read check runs
                with self._optional("the jobs of a workflow run"):
                    listed = self._pages(f"actions/runs/{int(run['id'])}/jobs", "jobs")
                    summaries = {check.job: check.log for check in own}
                    by_id = {str(row["id"]): _check_of(row) for row in listed}
                    own = [replace(one, job=id_, log=summaries.get(id_, "")) for id_, one in by_id.items()] or own
            yield from [*own, *unexplained(whole, own)] if own else [whole]
        yield from (check for others in jobs.values() for check in others.values())
        with self._optional("the commit statuses"):
            for row in self._pages(f"commits/{head}/status", "statuses"):
                state = _STATES.get(row["state"], "unknown")
                yield Check(row["context"], state, row["target_url"] or "", row["description"] or "")

    def _unreported(self, found: PullRequestInfo, reported: set[str]) -> list[str]:
        """Return the names of the checks that the base branch requires and that are missing from `reported`.

        The required checks come from the branch's protection settings and rulesets. Only read access is needed.
        """
        branch = self._api("GET", f"repos/{self._names[1]}/branches/{quote(found.base)}")
        protection = (branch.get("protection") or {}).get("required_status_checks") or {}
        required = [] if protection.get("enforcement_level") == "off" else list(protection.get("contexts") or ())
        for rule in self._rules(found.base):
            if rule["type"] == "required_status_checks":
                required += (check["context"] for check in rule["parameters"]["required_status_checks"])
        return [name for name in required if name not in reported]

    def _rules(self, branch: str) -> Iterator[Any]:
        for number in range(1, MAX_PAGES + 1):
            path = f"repos/{self._names[1]}/rules/branches/{quote(branch)}?per_page=100&page={number}"
            try:
                rules = self._api("GET", path)
            except HttpError as error:
                # An older server has no rulesets, and neither has a private repository on the free plan.
                if error.status != 404 and "Upgrade to GitHub" not in str(error):
                    raise
                return
            yield from rules
            if len(rules) < 100:
                return

    def _log(self, job: str) -> str:
        command = self._api_command("GET", f"repos/{self._names[1]}/actions/jobs/{job}/logs")
        if _ESCAPES in self._programs.run([*self._command, "api", "--help"]):
            command.append(_ESCAPES)
        return self._programs.run(command)

    def _comments(self, found: PullRequestInfo) -> list[Comment]:
        comments, is_hidden = list[Comment](), dict[str, bool]()
        with self._optional("the general comments"):
            comments += (
                self._comment(row, row["created_at"]) for row in self._pages(f"issues/{found.number}/comments")
            )
        with self._optional("the reviews"):
            comments += self._reviews(found.number)
        with self._optional("the inline comments"):
            comments += self._inline_comments(found.number)
        with self._optional("which comments are hidden"):
            for start in range(0, len(comments), _MAX_NODES):
                ids = [comment.id for comment in comments[start : start + _MAX_NODES]]
                nodes = self._api("POST", "graphql", {"query": _HIDDEN, "variables": {"ids": ids}})["data"]["nodes"]
                is_hidden |= {node["id"]: bool(node.get("isMinimized")) for node in nodes if node}
        if unknown := sum(comment.id not in is_hidden for comment in comments):
            self.warnings.append(f"Skipped {counted(unknown, 'comment')} that a maintainer may have hidden")
        return [comment for comment in comments if not is_hidden.get(comment.id, True)]

    def _reviews(self, number: int) -> Iterator[Comment]:
        rows = list(self._pages(f"pulls/{number}/reviews"))
        approvals = last_approvals((row["id"], _author_of(row), row["state"]) for row in rows)
        for row in rows:
            is_settled = row["state"] in ("PENDING", "DISMISSED") or row["id"] <= approvals.get(_author_of(row), -1)
            if row["body"] and not is_settled:
                yield self._comment(row, row.get("submitted_at"))

    def _inline_comments(self, number: int) -> Iterator[Comment]:
        rows = {row["id"]: row for row in self._pages(f"pulls/{number}/comments")}
        resolved = set[str]()
        with self._optional("which threads are resolved"):
            resolved.update(self._resolved(number) if rows else ())
        for row in rows.values():
            first = rows.get(row.get("in_reply_to_id"), row)
            if first["node_id"] not in resolved:
                line = 0 if first.get("side") == "LEFT" else first.get("original_line") or 0
                comment = self._comment(row, row["created_at"])
                yield replace(comment, path=first["path"], line=line, commit=first["original_commit_id"])

    def _comment(self, row: Mapping[str, Any], written: str | None) -> Comment:
        author = _author_of(row)
        # A MEMBER may have read-only access.
        can_write = row["author_association"] == "OWNER" or self._can_write(author)
        return Comment(row["node_id"], author, row.get("body") or "", can_write, written=time_of(written))

    def _has_write_access(self, user: str) -> bool:
        row = self._api("GET", f"repos/{self._names[1]}/collaborators/{quote(user)}/permission")
        return row["permission"] in ("admin", "write")

    def _resolved(self, number: int) -> Iterator[str]:
        """Yield the ID of the first comment of each resolved thread."""
        owner, _, name = self._names[1].partition("/")
        variables = {"owner": owner, "name": name, "number": number, "after": None}
        for _page in range(MAX_PAGES):
            answer = self._api("POST", "graphql", {"query": _THREADS, "variables": variables})
            threads = answer["data"]["repository"]["pullRequest"]["reviewThreads"]
            for thread in threads["nodes"]:
                if thread["isResolved"]:
                    yield from (comment["id"] for comment in thread["comments"]["nodes"])
            if not threads["pageInfo"]["hasNextPage"]:
                return
            variables["after"] = threads["pageInfo"]["endCursor"]

    def _pages(self, path: str, field: str = "", **filters: str) -> Iterator[Any]:
        def page(number: int) -> Any:
            query = urlencode({**filters, "per_page": 100, "page": number})
            answer = self._api("GET", f"repos/{self._names[1]}/{path}?{query}")
            return answer[field] if field else answer

        return all_pages(page)


def _check_of(row: Mapping[str, Any]) -> Check:
    """Convert a GitHub check run, workflow run or job to a `Check`."""
    return Check(row.get("name") or "workflow", _STATES.get(row["conclusion"], "unknown"), row.get("html_url") or "")


def _author_of(row: Mapping[str, Any]) -> str:
    return str((row["user"] or {}).get("login", ""))
