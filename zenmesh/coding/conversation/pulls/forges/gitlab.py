"""Supports GitLab through `glab api`, which never prompts and reads request bodies from stdin."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import cached_property
from typing import Any
from urllib.parse import quote, urlencode

from zenmesh.coding.conversation.pulls.forges.forge import (
    HARMLESS,
    Check,
    Comment,
    Forge,
    HttpError,
    PullRequestInfo,
    State,
    all_pages,
    time_of,
    unexplained,
)
from zenmesh.coding.conversation.pulls.remotes import Remote, parse_url
from zenmesh.errors import OperationFailed

_DEVELOPER = 30  # the lowest role that may push
_RUNNING = "created", "waiting_for_resource", "waiting_for_callback", "preparing", "pending", "running", "scheduled"
_STATES: dict[str, State] = {
    "success": "passed",
    "failed": "failed",
    "canceling": "cancelled",
    "canceled": "cancelled",
    "manual": "action_required",
    "skipped": "skipped",
    **dict.fromkeys(_RUNNING, "running"),
}
_EXTERNAL_STATES: dict[str, State] = {"passed": "passed", "failed": "failed", "pending": "running"}
_TIMEOUTS = (  # newer versions split the first two reasons into the others
    "job_execution_timeout",
    "stuck_or_timeout_failure",
    "job_execution_server_timeout",
    "server_timeout_running",
    "server_timeout_canceling",
    "stuck_pending_with_matching_runners",
    "stuck_pending_no_matching_runners",
    "no_updates_running",
    "no_updates_canceling",
)


class GitLab(Forge):
    """A GitLab client that uses the `glab` command."""

    @cached_property
    def _projects(self) -> tuple[int, int, str]:
        """The IDs of the source and target projects, and the remote URL from which glab identifies their server.

        A glab login may include a port, a subfolder or an SSH host. `--hostname` cannot specify these, so the URL is
        used instead.
        """
        remotes = {one.path: one for one in (self._source, self._target)}
        try:
            rows = {path: self._project(one, ":fullpath", one.url) for path, one in remotes.items()}
            url = self._target.url
        except HttpError:
            raise
        except OperationFailed:
            # With a token from the environment, glab has no login to match the URL with.
            rows, url = {path: self._project(one, quote(path, safe="")) for path, one in remotes.items()}, ""
        return int(rows[self._source.path]["id"]), int(rows[self._target.path]["id"]), url

    def _project(self, remote: Remote, name: str, url: str = "") -> Any:
        """Fetch the GitLab project of a remote.

        If the server's URL has both a port and a subfolder, glab mistakes the subfolder for a group and gets a 404.
        The lookup is then retried with leading path components removed.
        """
        try:
            return self._api("GET", f"projects/{name}", remote=url)
        except HttpError as error:
            path = remote.path
            while error.status == 404 and "/" in (path := path.partition("/")[2]):
                with suppress(OperationFailed):
                    row = self._api("GET", f"projects/{quote(path, safe='')}", remote=url)
                    if parse_url(row["web_url"])[1] == remote.path:  # else it is a project of another group
                        return row
            raise

    def _list(self) -> list[PullRequestInfo]:
        source, target, url = self._projects
        query = urlencode({"source_branch": self._branch, "per_page": 100})
        rows = self._api("GET", f"projects/{target}/merge_requests?{query}", remote=url)
        return [self._read(row) for row in rows if row["source_project_id"] == source]

    def _save(self, old: PullRequestInfo | None, base: str, title: str, body: str, draft: bool) -> PullRequestInfo:
        source, target, url = self._projects
        fields: dict[str, object] = {"description": body, "target_branch": base}
        if old is not None:
            return self._read(self._api("PUT", f"projects/{target}/merge_requests/{old.number}", fields, url))
        fields |= {"title": "Draft: " * draft + title, "source_branch": self._branch, "target_project_id": target}
        return self._read(self._api("POST", f"projects/{source}/merge_requests", fields, url))

    def _read(self, row: Mapping[str, Any]) -> PullRequestInfo:
        state = "open" if row["state"] in ("opened", "locked") else row["state"]
        base, head = row["target_branch"], row.get("sha") or ""
        return PullRequestInfo(row["iid"], row["web_url"], state, base, row["title"], row["description"] or "", head)

    def _checks(self, found: PullRequestInfo, head: str) -> Iterator[Check]:
        project = f"projects/{self._projects[1]}"
        path = f"{project}/merge_requests/{found.number}"
        yield from self._pipeline_checks(self._get(path), head)
        if self._get(project).get("only_allow_merge_if_all_status_checks_passed"):  # requires GitLab Ultimate
            for row in self._pages(f"{path}/status_checks"):
                state = _EXTERNAL_STATES.get(row["status"], "unknown")
                yield Check(row["name"], state, is_expected=state == "running")

    def _pipeline_checks(self, request: Mapping[str, Any], head: str) -> list[Check]:
        if not (pipeline := request["head_pipeline"]):
            return []
        tested = pipeline["sha"]
        if re.fullmatch(r"refs/merge-requests/\d+/(merge|train)", pipeline["ref"]):  # it runs on a merge of the head
            tested = self._get(f"projects/{pipeline['project_id']}/repository/commits/{tested}")["parent_ids"][-1]
        return self._jobs(pipeline) if tested == head else []

    def _jobs(self, pipeline: Mapping[str, Any]) -> list[Check]:
        """Return a pipeline's jobs, plus the jobs of any downstream pipeline that did not pass."""
        project, checks = f"projects/{pipeline['project_id']}", list[Check]()
        with self._optional("the jobs of a pipeline"):
            for row in self._pages(f"{project}/pipelines/{pipeline['id']}/jobs"):
                reason = row.get("failure_reason") or ""
                checks.append(
                    Check(row["name"], _state_of(row), row["web_url"], reason, f"{project}/jobs/{row['id']}")
                )
        with self._optional("the trigger jobs of a pipeline"):
            for row in self._pages(f"{project}/pipelines/{pipeline['id']}/bridges"):
                jobs, state, downstream = list[Check](), _state_of(row), row["downstream_pipeline"]
                if state == "passed" and downstream:  # without a `strategy`, a trigger job does not wait for it
                    state = _state_of(row | {"status": downstream["status"]})
                if state not in HARMLESS and downstream:
                    jobs = self._jobs({"project_id": pipeline["project_id"], **downstream})
                checks += *jobs, *unexplained(Check(row["name"], state, row["web_url"]), jobs)
        whole = Check("pipeline", _state_of(pipeline), pipeline["web_url"], pipeline.get("yaml_errors") or "")
        return checks + unexplained(whole, checks) if checks else [whole]  # an external CI, or an invalid CI file

    def _log(self, job: str) -> str:
        url = self._projects[2]
        return self._programs.run(self._api_command("GET", f"{job}/trace", url), remote=url)

    def _comments(self, found: PullRequestInfo) -> Iterator[Comment]:
        for discussion in self._pages(f"projects/{self._projects[1]}/merge_requests/{found.number}/discussions"):
            for note in discussion["notes"]:
                if note["system"] or note.get("resolved"):
                    continue
                position = note.get("position") or {}
                yield Comment(
                    id=str(note["id"]),
                    author=note["author"]["username"],
                    text=note["body"],
                    can_write=self._can_write(str(note["author"]["id"])),
                    path=position.get("new_path") or "",
                    line=position.get("new_line") or 0,
                    commit=position.get("head_sha") or "",
                    written=time_of(note["created_at"]),
                    # Older versions call this field `confidential`.
                    internal=bool(note.get("internal") or note.get("confidential")),
                )

    def _has_write_access(self, user: str) -> bool:
        return int(self._get(f"projects/{self._projects[1]}/members/all/{user}")["access_level"]) >= _DEVELOPER

    def _get(self, path: str) -> Any:
        return self._api("GET", path, remote=self._projects[2])

    def _pages(self, path: str) -> Iterator[Any]:
        return all_pages(lambda number: self._get(f"{path}?per_page=100&page={number}"))


def _state_of(row: Mapping[str, Any]) -> State:
    """Return the state of a job or pipeline.

    An optional job that failed or was not started counts as skipped, since it does not block a merge.
    """
    if row.get("allow_failure") and row["status"] in ("failed", "manual"):
        return "skipped"
    return "timed_out" if row.get("failure_reason") in _TIMEOUTS else _STATES.get(row["status"], "unknown")
