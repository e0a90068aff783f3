"""Supports Gitea and Forgejo through their API, using git's credentials for the server."""

from __future__ import annotations

import glob
import os
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from fnmatch import fnmatchcase
from functools import cached_property
from itertools import chain, islice
from typing import Any
from urllib.parse import quote, urljoin, urlsplit

import httpx

from zenmesh.coding.conversation.pulls.forges.forge import (
    Check,
    Comment,
    Forge,
    PullRequestInfo,
    State,
    all_pages,
    last_approvals,
    time_of,
)
from zenmesh.coding.conversation.pulls.forges.git_login import GitLogin
from zenmesh.coding.conversation.pulls.programs import Programs
from zenmesh.coding.conversation.pulls.remotes import Remote, parse_url
from zenmesh.errors import OperationFailed
from zenmesh.files.git import git

_SEARCHED = 200  # closed pull requests, or failed jobs: the API can filter neither by branch
_VERSION = "/api/v1/version"
_ATTEMPT = re.compile(r"/attempt/\d+$")
_ALTERNATIVES = re.compile(r"(?<!\\)\{([^{}]*)\}")
_STATES: dict[str, State] = {
    "pending": "running",
    "success": "passed",
    "failure": "failed",
    "error": "failed",
    "skipped": "skipped",
}
# Actions reports a cancelled job as a failure, and older versions report a skipped job as a success.
_DESCRIPTIONS: dict[str, State] = {"Has been cancelled": "cancelled", "Has been skipped": "skipped"}


def gitea_of(programs: Programs, remote: Remote) -> str:
    """Return the URL of the Gitea or Forgejo server that hosts `remote`, or "" if it is another kind of server.

    The server is detected with an anonymous HTTP request, which uses HTTPS if `remote` is an SSH remote. If the
    server redirects to HTTPS on the same host, the HTTPS URL is returned, so that later requests do not send
    credentials unencrypted. Raises OperationFailed.
    """
    if remote.url.startswith(("https://", "http://")):
        server = remote.url.rstrip("/").rsplit("/", 2)[0]  # it may be served under a path prefix
    elif parse_url(remote.url)[2]:
        server = f"https://{remote.host}"
    else:
        return ""
    answer = GitLogin(programs, server, remote.url).anonymous(_VERSION)
    if answer.history and answer.url.scheme == "https" and answer.url.host == httpx.URL(server).host:
        server = str(answer.url).partition(_VERSION)[0]
    # A server that requires sign-in responds with a JSON error.
    field = {200: "version", 403: "message"}.get(answer.status_code)
    with suppress(ValueError, LookupError, TypeError):
        if isinstance(answer.json()[field], str):
            return server
    return ""


class Gitea(Forge):
    """A client for the Gitea or Forgejo instance at the URL `server`."""

    def __init__(self, programs: Programs, server: str, source: Remote, target: Remote, branch: str) -> None:
        super().__init__(programs, ["git"], source, target, branch)
        self._name = server.rstrip("/")
        self._login = GitLogin(programs, self._name, self._url_for_login())

    def _url_for_login(self) -> str:
        """Return the URL for git's credential lookup. A remote's URL may contain a user name or token."""
        remote = self._source.for_push  # its name, or a URL
        listed = git.run(self._programs.top, "remote", "get-url", "--push", "--", remote, codes=(0, 2)).stdout
        url = os.fsdecode(listed).strip() or remote
        scheme, _, rest = url.partition("://")
        address = rest.partition("/")[0].rpartition("@")[2]
        if urlsplit(self._name)[:2] == (scheme, address):
            return url
        return f"{self._name}/{_name_of(self._source)}.git"

    @cached_property
    def _repositories(self) -> tuple[Any, Any]:
        """The API's JSON objects for the source and target repositories.

        All other requests use the repository names from these objects, which are up to date. The names in the remote
        URLs may be outdated after a rename, and the server redirects an old name only for GET requests.
        """
        names = _name_of(self._source), _name_of(self._target)
        rows = {name: self._login.request("GET", f"/api/v1/repos/{name}").json() for name in dict.fromkeys(names)}
        return rows[names[0]], rows[names[1]]

    def _list(self) -> list[PullRequestInfo]:
        """Return a list that contains the branch's pull request, or an empty list if it has none.

        This searches Gitea's list of all pull requests, because only that endpoint reports a merged pull request's
        final commit. The other endpoints report the branch's current tip, which may have moved since the merge.
        """
        closed = islice(self._pages("pulls?state=closed&sort=recentupdate"), _SEARCHED)
        ours = self._branch, self._repositories[0]["id"]
        for row in chain(self._pages("pulls?state=open&sort=recentupdate"), closed):
            if (row["head"]["label"], row["head"]["repo_id"]) == ours:  # `ref` changes when the branch is deleted
                return [self._read(row)]
        return []

    def _save(self, old: PullRequestInfo | None, base: str, title: str, body: str, draft: bool) -> PullRequestInfo:
        if old is not None:
            return self._read(self._call("PATCH", f"pulls/{old.number}", {"body": body, "base": base}))
        source, target = self._repositories
        head = self._branch if source["id"] == target["id"] else f"{source['owner']['login']}:{self._branch}"
        fields = {"title": f"WIP: {title}" if draft else title, "body": body, "base": base, "head": head}
        return self._read(self._call("POST", "pulls", fields))

    def _read(self, row: Mapping[str, Any]) -> PullRequestInfo:
        state = "merged" if row["merged"] else row["state"]
        base, head = row["base"]["ref"], row["head"]["sha"]
        return PullRequestInfo(row["number"], row["html_url"], state, base, row["title"], row["body"] or "", head)

    def _checks(self, found: PullRequestInfo, head: str) -> Iterator[Check]:
        for row in self._pages(f"commits/{head}/status", "statuses"):
            state = _DESCRIPTIONS.get(row["description"]) or _STATES.get(row["status"], "unknown")
            url = urljoin(self._name, row["target_url"]) if row["target_url"] else ""
            is_job = url.startswith(f"{self._name}/{self._repositories[1]['full_name']}/actions/runs/")
            yield Check(
                row["context"], state, url, row["description"], url.removeprefix(self._name) if is_job else ""
            )

    def _unreported(self, found: PullRequestInfo, reported: set[str]) -> list[str]:
        """Return the check name patterns that the base branch requires, but that match no name in `reported`."""
        branch = self._call("GET", f"branches/{quote(found.base)}")
        patterns = branch["status_check_contexts"] if branch["enable_status_check"] else None
        return [pattern for pattern in patterns or () if not any(_matches(name, pattern) for name in reported)]

    def _log(self, job: str) -> str:
        """Return the log of a CI job.

        The job is identified by the URL path of its web page (`job`) rather than by its ID, because the API shows job
        IDs only to repository administrators.
        """
        with suppress(OperationFailed):
            for row in islice(self._pages("actions/jobs?status=failure", "jobs"), _SEARCHED):
                if row["html_url"].endswith(job):
                    return self._request("GET", f"actions/jobs/{int(row['id'])}/logs").text
        attempt = _ATTEMPT.search(self._login.anonymous(job).url.path)  # Forgejo redirects to the last one
        answer = self._login.anonymous(f"{job}{attempt[0] if attempt else ''}/logs")  # web pages do not accept tokens
        if not (answer.is_success and answer.headers.get("Content-Type", "").startswith("text/plain")):
            raise OperationFailed("the forge only shows this log in the browser")
        return answer.text

    def _comments(self, found: PullRequestInfo) -> Iterator[Comment]:
        with self._optional("the reviews"):
            yield from self._reviews(found)
        with self._optional("the general comments"):
            for row in self._pages(f"issues/{found.number}/comments"):
                yield self._comment("comment", row, row["created_at"])

    def _reviews(self, found: PullRequestInfo) -> Iterator[Comment]:
        """Yield the review summaries and inline comments that are still open.

        When a reviewer submits a new review, Gitea marks their previous review as dismissed. This method ignores that
        automatic dismissal, and treats the previous review as open until the reviewer approves.
        """
        reviews = sorted(self._pages(f"pulls/{found.number}/reviews"), key=lambda row: row["id"])
        last_verdicts = {_author_of(row): row for row in reviews if row["state"] in ("APPROVED", "REQUEST_CHANGES")}
        approvals = last_approvals((row["id"], _author_of(row), row["state"]) for row in reviews)
        for review in reviews:
            if review["state"] in ("PENDING", "REQUEST_REVIEW"):
                continue
            is_dismissed = review["dismissed"] and review in last_verdicts.values()
            if not is_dismissed and review["id"] > approvals.get(_author_of(review), -1):
                yield self._comment("review", review, review["submitted_at"])
            if review["comments_count"]:
                with self._optional("the inline comments of a review"):
                    yield from self._on_lines(found, review)

    def _on_lines(self, found: PullRequestInfo, review: Mapping[str, Any]) -> Iterator[Comment]:
        """Yield the inline comments of a review that have not been resolved.

        Gitea treats a review's comments on the same line as one thread, but marks only the first comment when the
        thread is resolved. The other comments in a resolved thread are therefore identified by their position.
        """

        def thread_of(row: Mapping[str, Any]) -> tuple[str, int, int]:
            return row["path"], row["position"], row["original_position"]

        rows = self._call("GET", f"pulls/{found.number}/reviews/{review['id']}/comments") or []
        resolved = {thread_of(row) for row in rows if row["resolver"]}
        for row in sorted(rows, key=lambda row: row["id"]):
            if thread_of(row) not in resolved:
                comment = self._comment("comment", row, row["created_at"])
                yield replace(comment, path=row["path"], line=row["position"], commit=review["commit_id"])

    def _comment(self, kind: str, row: Mapping[str, Any], written: str) -> Comment:
        author = _author_of(row)
        return Comment(f"{kind} {row['id']}", author, row["body"], self._can_write(author), written=time_of(written))

    def _has_write_access(self, user: str) -> bool:
        """Return True if `user` has write access.

        Gitea lets only repository administrators query permissions. If the logged-in account is not an administrator,
        this checks whether `user` is in the repository's list of possible assignees.
        """
        if not self._repositories[1]["permissions"]["admin"]:
            return user in self._assignees
        row = self._call("GET", f"collaborators/{quote(user)}/permission")
        return row["permission"] in ("write", "admin", "owner")

    @cached_property
    def _assignees(self) -> set[str]:
        return {row["login"] for row in self._call("GET", "assignees")}

    def _pages(self, path: str, field: str = "") -> Iterator[Any]:
        def page(number: int) -> Any:
            answer = self._call("GET", f"{path}{'&' if '?' in path else '?'}limit=50&page={number}")
            return answer[field] if field else answer

        return all_pages(page)

    def _call(self, method: str, path: str, fields: Mapping[str, object] | None = None) -> Any:
        return self._request(method, path, fields).json()

    def _request(self, method: str, path: str, fields: Mapping[str, object] | None = None) -> httpx.Response:
        return self._login.request(method, f"/api/v1/repos/{self._repositories[1]['full_name']}/{path}", fields)


def _matches(name: str, pattern: str) -> bool:
    """Match a check's name against a Gitea glob pattern.

    The syntax is that of `fnmatch`, plus `{a,b}` alternatives and backslash escapes.
    """
    if found := _ALTERNATIVES.search(pattern):
        before, after = pattern[: found.start()], pattern[found.end() :]
        return any(_matches(name, before + choice + after) for choice in found[1].split(","))
    return fnmatchcase(name, re.sub(r"\\(.)", lambda escaped: glob.escape(escaped[1]), pattern))


def _author_of(row: Mapping[str, Any]) -> str:
    return str((row["user"] or {}).get("login", ""))


def _name_of(remote: Remote) -> str:
    """Return the remote's repository name as OWNER/NAME, without the server's path prefix."""
    return quote("/".join(remote.path.split("/")[-2:]))
