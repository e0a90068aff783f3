"""Finds and saves a pull request: with `gh`, with `glab`, or with a command that the user's settings name.

`gh api` and `glab api` never ask a question, read the text from standard input, and need no repository.
"""

from __future__ import annotations

import json
import re
import shlex
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import cached_property
from typing import Any
from urllib.parse import quote, urlencode

from zenmesh.conversation.pulls.programs import Programs
from zenmesh.conversation.pulls.remotes import Remote, parse_url
from zenmesh.errors import OperationFailed

KNOWN = {"github.com": "gh", "gitlab.com": "glab"}

_URL = re.compile(r"https?://[^\s<>]{1,2000}")
_COMMIT = re.compile(r"[0-9a-f]{40}|[0-9a-f]{64}")


@dataclass(frozen=True, slots=True)
class Found:
    """A pull request, as its forge has it. Raises ValueError."""

    number: int
    url: str
    state: str  # open, closed or merged
    base: str
    title: str
    body: str
    head: str = ""  # its last commit, at which it was merged or closed. A user's command need not tell it

    def __post_init__(self) -> None:
        are_texts = all(isinstance(text, str) for text in (self.url, self.state, self.base, self.title, self.body))
        if not (are_texts and type(self.number) is int and _URL.fullmatch(self.url) and self.url.isprintable()):
            raise ValueError("a field has the wrong type")
        if self.state not in ("open", "closed", "merged"):
            raise ValueError("its state is not open, closed or merged")
        if self.head and not _COMMIT.fullmatch(self.head):
            raise ValueError("its head is not the id of a commit")


class Forge(ABC):
    """The pull requests from `branch` of `source` into `target`. All methods raise OperationFailed."""

    def __init__(self, programs: Programs, command: list[str], source: Remote, target: Remote, branch: str) -> None:
        self._programs, self._command = programs, programs.find(command)
        self._source, self._target, self._branch = source, target, branch

    def find(self) -> Found | None:
        """Return the open pull request, or else the newest."""
        with self._understood():
            return max(self._list(), key=lambda one: (one.state == "open", one.number), default=None)

    def save(self, old: Found | None, base: str, title: str, body: str, draft: bool) -> Found:
        """Open a pull request, perhaps as a `draft`, or update `old`."""
        with self._understood():
            return self._save(old, base, title, body, draft)

    @abstractmethod
    def _list(self) -> list[Found]: ...

    @abstractmethod
    def _save(self, old: Found | None, base: str, title: str, body: str, draft: bool) -> Found: ...

    def _api(self, method: str, path: str, fields: Mapping[str, object] | None = None, remote: str = "") -> Any:
        """Call the API of the target's host, or the one that the program finds for the URL `remote`."""
        host = () if remote else ("--hostname", self._target.host)
        command = [*self._command, "api", *host, "--method", method, path]
        if fields is None:
            return json.loads(self._programs.run(command, remote=remote))
        command += "--header", "Content-Type: application/json", "--input", "-"
        return json.loads(self._programs.run(command, json.dumps(fields).encode(), remote))

    @contextmanager
    def _understood(self) -> Iterator[None]:
        try:
            yield
        except (ValueError, LookupError, TypeError, AttributeError, RecursionError) as error:
            why = f"it lacks {error}" if isinstance(error, KeyError) else error
            raise OperationFailed(f"{self._command[0]} did not print the JSON of a pull request: {why}") from error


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

    def _list(self) -> list[Found]:
        source, target = self._names
        rows = self._api("GET", f"repos/{target}/pulls?{urlencode({'head': self._head, 'state': 'all'})}")
        return [self._read(row) for row in rows if (row["head"]["repo"] or {}).get("full_name") == source]

    def _save(self, old: Found | None, base: str, title: str, body: str, draft: bool) -> Found:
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

    def _read(self, row: Mapping[str, Any]) -> Found:
        state = "merged" if row.get("merged_at") else row["state"]
        base, head = row["base"]["ref"], row["head"].get("sha") or ""
        return Found(row["number"], row["html_url"], state, base, row["title"], row["body"] or "", head)


class GitLab(Forge):
    """GitLab, through `glab`."""

    @cached_property
    def _projects(self) -> tuple[int, int, str]:
        """The ids of the source and the target, and the URL by which glab finds their server.

        Only glab knows a login's port, subfolder and host for ssh, and `--hostname` takes none of them.
        """
        remotes = {one.path: one for one in (self._source, self._target)}
        try:
            rows = {path: self._project(one, ":fullpath", one.url) for path, one in remotes.items()}
            url = self._target.url
        except OperationFailed as error:
            if "HTTP " in str(error):  # the server has answered
                raise
            # With a token from the environment, glab has no login to match the URL with.
            rows, url = {path: self._project(one, quote(path, safe="")) for path, one in remotes.items()}, ""
        return int(rows[self._source.path]["id"]), int(rows[self._target.path]["id"]), url

    def _project(self, remote: Remote, name: str, url: str = "") -> Any:
        """Return a remote's project. With both a port and a subfolder, glab takes the subfolder for a group."""
        try:
            return self._api("GET", f"projects/{name}", remote=url)
        except OperationFailed as error:
            path = remote.path
            while "HTTP 404" in str(error) and "/" in (path := path.partition("/")[2]):
                with suppress(OperationFailed):
                    row = self._api("GET", f"projects/{quote(path, safe='')}", remote=url)
                    if parse_url(row["web_url"])[1] == remote.path:  # else it is a project of another group
                        return row
            raise

    def _list(self) -> list[Found]:
        source, target, url = self._projects
        query = urlencode({"source_branch": self._branch, "per_page": 100})
        rows = self._api("GET", f"projects/{target}/merge_requests?{query}", remote=url)
        return [self._read(row) for row in rows if row["source_project_id"] == source]

    def _save(self, old: Found | None, base: str, title: str, body: str, draft: bool) -> Found:
        source, target, url = self._projects
        fields: dict[str, object] = {"description": body, "target_branch": base}
        if old is not None:
            return self._read(self._api("PUT", f"projects/{target}/merge_requests/{old.number}", fields, url))
        fields |= {"title": "Draft: " * draft + title, "source_branch": self._branch, "target_project_id": target}
        return self._read(self._api("POST", f"projects/{source}/merge_requests", fields, url))

    def _read(self, row: Mapping[str, Any]) -> Found:
        state = "open" if row["state"] in ("opened", "locked") else row["state"]
        base, head = row["target_branch"], row.get("sha") or ""
        return Found(row["iid"], row["web_url"], state, base, row["title"], row["description"] or "", head)


class OwnCommand(Forge):
    """Any forge, through the user's command. docs/guides/pull-requests.md defines what it reads and prints."""

    def _list(self) -> list[Found]:
        return [self._read(row)] if (row := self._call(action="find")) else []

    def _save(self, old: Found | None, base: str, title: str, body: str, draft: bool) -> Found:
        number, title = (None, title) if old is None else (old.number, old.title)
        more = {"draft": True} if draft and old is None else {}
        return self._read(self._call(action="save", number=number, base=base, title=title, body=body, **more))

    def _call(self, **fields: object) -> Any:
        fields |= {"host": self._target.host, "repository": self._target.path}
        fields |= {"head_repository": self._source.path, "branch": self._branch}
        return json.loads(self._programs.run(self._command, json.dumps(fields).encode() + b"\n").strip() or "null")

    def _read(self, row: Any) -> Found:
        if not isinstance(row, dict):
            raise ValueError("it is no object")
        head = row.get("head") or ""
        return Found(row["number"], row["url"], row["state"], row["base"], row["title"], row["body"] or "", head)


def forge_for(setting: str, programs: Programs, source: Remote, target: Remote, branch: str) -> Forge:
    """Return the forge for a value of the table `forges`. Raises UsageError."""
    command = shlex.split(setting)
    kinds: dict[str, type[Forge]] = {"gh": GitHub, "glab": GitLab}
    kind = kinds.get(command[0].rpartition("/")[2], OwnCommand) if len(command) == 1 else OwnCommand
    return kind(programs, command, source, target, branch)
