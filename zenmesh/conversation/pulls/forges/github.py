"""GitHub, through `gh api`. It never asks a question, reads texts from standard input, and needs no repository."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import cached_property
from typing import Any
from urllib.parse import quote, urlencode

from zenmesh.conversation.pulls.forges.forge import MAX_PAGES, Check, Comment, Forge, PullRequestInfo, State, all_pages, time_of
from zenmesh.errors import OperationFailed

_STATES: dict[str | None, State] = {  # by the conclusion of a check run, or the state of a status
    None: "running",
    "pending": "running",
    "success": "passed",
    "failure": "failed",
    "error": "failed",
    "timed_out": "failed",
    "action_required": "failed",
}
_ESCAPES = "--allow-escape-sequences"  # without it, newer versions of gh refuse to print a log with colours
# Only GraphQL tells which threads are resolved.
_THREADS = """query($owner: String!, $name: String!, $number: Int!, $after: String) {
  repository(owner: $owner, name: $name) { pullRequest(number: $number) { reviewThreads(first: 100, after: $after) {
    nodes { isResolved comments(first: 1) { nodes { id } } }
    pageInfo { hasNextPage endCursor }
  } } }
}"""


class GitHub(Forge):
    """GitHub, through `gh`."""

    @cached_property
    def _names(self) -> tuple[str, str]:
        """Today's names of the source and the target. A remote's URL still works after a rename or a transfer."""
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
        fields |= {} if source == target else {"head_repo": source}  # one owner may have both
        new = {**fields, "draft": draft}
        try:
            return self._read(self._api("POST", f"repos/{target}/pulls", new))
        except OperationFailed as error:
            if not re.search("fork.collab", str(error), re.IGNORECASE):
                raise
        # By default, maintainers may push to the fork. The token of an app, or of a mere member, cannot grant that.
        return self._read(self._api("POST", f"repos/{target}/pulls", new | {"maintainer_can_modify": False}))

    def _read(self, row: Mapping[str, Any]) -> PullRequestInfo:
        state = "merged" if row.get("merged_at") else row["state"]
        base, head = row["base"]["ref"], row["head"].get("sha") or ""
        return PullRequestInfo(row["number"], row["html_url"], state, base, row["title"], row["body"] or "", head)

    def _checks(self, found: PullRequestInfo, head: str) -> Iterator[Check]:
        for row in self._check_runs(head):
            if state := _STATES.get(row["conclusion"]):
                summary = "\n".join(row["output"].get(part) or "" for part in ("title", "summary", "text"))
                is_job = (row["app"] or {}).get("slug") == "github-actions"  # a job has the id of its check run
                yield Check(row["name"], state, row["html_url"] or "", summary, str(row["id"]) if is_job else "")
        for row in self._pages(f"commits/{head}/status", "statuses"):
            yield Check(row["context"], _STATES[row["state"]], row["target_url"] or "", row["description"] or "")

    def _check_runs(self, head: str) -> Iterable[Any]:
        """Return the newest run of each job. GitHub keeps the old one when an event starts its workflow again."""
        workflows = {}
        with suppress(OperationFailed):  # her token may not read them
            for run in self._pages("actions/runs", "workflow_runs", head_sha=head):
                workflows[run["check_suite_id"]] = run["workflow_id"], run["event"]
        newest = {}
        for row in sorted(self._pages(f"commits/{head}/check-runs", "check_runs"), key=lambda row: row["id"]):
            suite = (row["check_suite"] or {}).get("id")
            newest[workflows.get(suite, suite), row["name"]] = row
        return newest.values()

    def _log(self, job: str) -> str:
        command = self._api_command("GET", f"repos/{self._names[1]}/actions/jobs/{job}/logs")
        if _ESCAPES in self._programs.run([*self._command, "api", "--help"]):
            command.append(_ESCAPES)
        return self._programs.run(command)

    def _comments(self, found: PullRequestInfo) -> Iterator[Comment]:
        for row in self._pages(f"issues/{found.number}/comments"):
            yield self._comment(row, row["created_at"])
        for row in self._pages(f"pulls/{found.number}/reviews"):
            if row["body"] and row["state"] not in ("PENDING", "DISMISSED"):
                yield self._comment(row, row.get("submitted_at"))
        rows = {row["id"]: row for row in self._pages(f"pulls/{found.number}/comments")}
        resolved = set(self._resolved(found.number)) if rows else set()
        for row in rows.values():
            first = rows.get(row.get("in_reply_to_id"), row)
            if first["node_id"] not in resolved:
                line = 0 if first.get("side") == "LEFT" else first.get("original_line") or 0
                comment = self._comment(row, row["created_at"])
                yield replace(comment, path=first["path"], line=line, commit=first["original_commit_id"])

    def _comment(self, row: Mapping[str, Any], written: str | None) -> Comment:
        author = (row["user"] or {}).get("login", "")
        can_write = row["author_association"] == "OWNER" or self._can_write(author)  # a MEMBER may only read
        return Comment(row["node_id"], author, row.get("body") or "", can_write, written=time_of(written))

    def _has_write_access(self, user: str) -> bool:
        row = self._api("GET", f"repos/{self._names[1]}/collaborators/{quote(user)}/permission")
        return row["permission"] in ("admin", "write")

    def _resolved(self, number: int) -> Iterator[str]:
        """Yield the id of the first comment of each resolved thread."""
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
