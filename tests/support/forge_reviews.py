"""Checks and comments for `MockForge`, in the shapes of GitHub's and GitLab's API documents.

Carol may write. Eve is a member who may only read. Everybody else is unknown to the project.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Any

Answer = tuple[int, Any]  # a string is a log, or its URL with status 302

BLOB = "/blob/log"
WRITTEN = "2020-01-01T00:00:00Z"
_GITHUB_ROLES = {"carol": "write", "eve": "read"}
_GITLAB_ROLES = {"1": 30, "2": 20}
_USERS = ("nobody", "carol", "eve", "dave")
_JOBS = [
    {"id": 7, "name": "tests", "conclusion": "failure"},
    {"id": 8, "name": "lint", "conclusion": "success"},
    {"id": 9, "name": "deploy", "conclusion": "skipped"},
]
_MISSING: Answer = 404, {"message": "Not Found"}


@dataclass
class Said:
    """A comment. One with a `line` is about the file `a`, in `commit`."""

    author: str
    text: str
    line: int = 0
    commit: str = ""
    resolved: bool = False
    hidden: bool = False  # minimized on GitHub, and an internal note on GitLab


@dataclass
class Reviews:
    """`logs` has the log of the failed job of each commit. All other commits have no checks."""

    said: list[Said] = field(default_factory=list)
    logs: dict[str, str] = field(default_factory=dict)

    def github(self, path: str, query: dict[str, str]) -> Answer:
        """Answer a GET below /repos/OWNER/NAME/."""
        if found := re.fullmatch(r"commits/(\w+)/check-runs", path):
            run = {"app": {"slug": "github-actions"}, "output": {"title": None}, "html_url": "https://github.com/j"}
            run["check_suite"] = {"id": 1}
            runs = [run | job for job in _JOBS]
            return 200, {"check_runs": _page(runs if found[1] in self.logs else [], query, 30)}
        if re.fullmatch(r"commits/\w+/status", path):
            return 200, {"state": "pending", "statuses": []}
        if path == "actions/runs":
            run = {"id": 1, "check_suite_id": 1, "workflow_id": 1, "event": "pull_request", "conclusion": "failure"}
            return 200, {"workflow_runs": _page([run] if query["head_sha"] in self.logs else [], query, 30)}
        if path == "actions/runs/1/jobs":
            return 200, {"jobs": _page(_JOBS, query, 30)}
        if path == "branches/main":
            return 200, {"protection": {"required_status_checks": {"enforcement_level": "off", "contexts": []}}}
        if path == "rules/branches/main":
            return 403, {"message": "Upgrade to GitHub Pro or make this repository public to enable this feature."}
        if path == "actions/jobs/7/logs":
            return 302, f"https://blobs.example.org{BLOB}"
        if found := re.fullmatch(r"collaborators/(\w+)/permission", path):
            return 200, {"permission": _GITHUB_ROLES.get(found[1], "none")}
        if re.fullmatch(r"pulls/\d+/reviews", path):
            return 200, []
        if found := re.fullmatch(r"(issues|pulls)/\d+/comments", path):
            rows = [
                _of_github(id_, one) for id_, one in enumerate(self.said) if bool(one.line) == (found[1] == "pulls")
            ]
            return 200, _page(rows, query, 30)
        return _MISSING

    def graphql(self, fields: dict[str, Any]) -> Answer:
        if "isMinimized" in fields["query"]:
            ids = fields["variables"]["ids"]
            assert len(ids) <= 100
            nodes = [{"id": id_, "isMinimized": self.said[int(id_.removeprefix("C_"))].hidden} for id_ in ids]
            return 200, {"data": {"nodes": nodes}}
        assert "reviewThreads(first: 100, after: $after)" in fields["query"]
        threads = [
            {"isResolved": one.resolved, "comments": {"nodes": [{"id": f"C_{id_}"}]}}
            for id_, one in enumerate(self.said)
            if one.line
        ]
        start = int(fields["variables"]["after"] or 0)
        info = {"hasNextPage": start + 100 < len(threads), "endCursor": str(start + 100)}
        page = {"nodes": threads[start : start + 100], "pageInfo": info}
        return 200, {"data": {"repository": {"pullRequest": {"reviewThreads": page}}}}

    def pipeline(self, head: str) -> dict[str, Any] | None:
        """Return the `head_pipeline` of a merge request. After a push, GitLab has the earlier one for a while."""
        row = {"id": 5, "project_id": 0, "ref": "topic", "status": "failed", "web_url": "https://gitlab.com/p"}
        return row | {"sha": head if head in self.logs else next(iter(self.logs))} if self.logs else None

    def gitlab(self, path: str, query: dict[str, str]) -> Answer:
        """Answer a GET below /projects/ID/."""
        job = {"allow_failure": False, "web_url": "https://gitlab.com/j"}
        if path == "pipelines/5/jobs":
            flaky = job | {"id": 9, "name": "flaky", "status": "failed", "allow_failure": True}
            return 200, _page([job | {"id": 8, "name": "lint", "status": "success"}, flaky], query, 20)
        if path == "pipelines/5/bridges":
            child = {"id": 6, "status": "failed", "web_url": "https://gitlab.com/p"}
            return 200, _page(
                [job | {"id": 10, "name": "child", "status": "failed", "downstream_pipeline": child}], query, 20
            )
        if path == "pipelines/6/jobs":
            return 200, _page([job | {"id": 7, "name": "tests", "status": "failed"}], query, 20)
        if path == "pipelines/6/bridges":
            return 200, []
        if path == "jobs/7/trace":
            return 200, self.log
        if (found := re.fullmatch(r"members/all/(\d+)", path)) and found[1] in _GITLAB_ROLES:
            return 200, {"access_level": _GITLAB_ROLES[found[1]]}
        if re.fullmatch(r"merge_requests/\d+/discussions", path):
            notes = [_of_gitlab(id_, one) for id_, one in enumerate(self.said)]
            notes.append(_of_gitlab(len(notes), Said("carol", "added 1 commit")) | {"system": True})
            return 200, _page([{"id": f"{note['id']:040x}", "notes": [note]} for note in notes], query, 20)
        return _MISSING

    @property
    def log(self) -> str:
        return list(self.logs.values())[-1]


def _page(rows: list[Any], query: dict[str, str], default: int) -> list[Any]:
    size = min(100, int(query.get("per_page", default)))
    start = (int(query.get("page", 1)) - 1) * size
    return rows[start : start + size]


def _of_github(id_: int, said: Said) -> dict[str, Any]:
    association = "MEMBER" if said.author in _GITHUB_ROLES else "NONE"
    row = {"id": id_, "node_id": f"C_{id_}", "body": said.text, "created_at": WRITTEN}
    row |= {"user": {"login": said.author}, "author_association": association}
    if said.line:
        row |= {"path": "a", "side": "RIGHT", "original_line": said.line, "original_commit_id": said.commit}
    return row


def _of_gitlab(id_: int, said: Said) -> dict[str, Any]:
    row = {"id": id_, "body": said.text, "created_at": WRITTEN, "system": False, "internal": said.hidden}
    row["author"] = {"id": _USERS.index(said.author), "username": said.author}
    if said.line:
        row["position"] = {"new_path": "a", "new_line": said.line, "head_sha": said.commit}
        row["resolved"] = said.resolved
    return row
