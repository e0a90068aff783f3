"""The interface that every forge implements, and the values that it returns."""

from __future__ import annotations

import json
import re
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Literal, get_args

from zenmesh.coding.conversation.pulls.programs import Programs
from zenmesh.coding.conversation.pulls.remotes import Remote
from zenmesh.errors import OperationFailed

MAX_PAGES = 100  # per list

State = Literal["failed", "timed_out", "cancelled", "action_required", "running", "unknown", "passed", "skipped"]
STATES: tuple[State, ...] = get_args(State)  # the worst first
FAILED: tuple[State, ...] = ("failed", "timed_out")
HARMLESS: tuple[State, ...] = ("passed", "skipped")

COMMIT = re.compile(r"[0-9a-f]{40}|[0-9a-f]{64}")
_URL = re.compile(r"https?://[^\s<>]{1,2000}")


class HttpError(OperationFailed):
    """The forge's server has answered with an error status."""

    def __init__(self, message: str, status: int = 0) -> None:  # pickle passes only the message
        super().__init__(message)
        self.status = status


@dataclass(frozen=True, slots=True)
class PullRequestInfo:
    """A pull request as the forge reports it. Raises ValueError."""

    number: int
    url: str
    state: str  # open, closed or merged
    base: str
    title: str
    body: str
    head: str = ""  # its last commit, or the one at which it was merged or closed; optional for a custom command

    def __post_init__(self) -> None:
        are_texts = all(isinstance(text, str) for text in (self.url, self.state, self.base, self.title, self.body))
        if not (are_texts and type(self.number) is int and _URL.fullmatch(self.url) and self.url.isprintable()):
            raise ValueError("a field has the wrong type")
        if self.state not in ("open", "closed", "merged"):
            raise ValueError("its state is not open, closed or merged")
        if self.head and not COMMIT.fullmatch(self.head):
            raise ValueError("its head is not a commit ID")


@dataclass(frozen=True, slots=True)
class Check:
    """A CI job or commit status."""

    name: str
    state: State
    url: str = ""
    log: str = ""  # or the forge's summary, if there is no log
    job: str = ""  # identifies the full log for `Forge.log`
    is_expected: bool = False  # the base branch requires it, but it has not reported yet


@dataclass(frozen=True, slots=True)
class Comment:
    """An unresolved comment. `line` is a line number in `commit`, or 0 if the comment is not about a line."""

    id: str
    author: str
    text: str
    can_write: bool = False  # the author is known to have write access to the repository
    path: str = ""
    line: int = 0
    commit: str = ""
    written: datetime | None = None
    internal: bool = False  # only project members can read it


class Forge(ABC):
    """A forge API client for pull requests from `branch` in the repository `source` to the repository `target`.

    All methods raise OperationFailed.
    """

    def __init__(self, programs: Programs, command: list[str], source: Remote, target: Remote, branch: str) -> None:
        self._programs, self._command = programs, programs.find(command)
        self._source, self._target, self._branch = source, target, branch
        self._name = self._command[0]
        self._writers: dict[str, bool] = {}
        self.warnings: list[str] = []  # what `checks` and `comments` could not read

    def find(self) -> PullRequestInfo | None:
        """Return the branch's open pull request, or its newest one if none is open."""
        with self._parsing():
            return max(self._list(), key=lambda one: (one.state == "open", one.number), default=None)

    def save(self, old: PullRequestInfo | None, base: str, title: str, body: str, draft: bool) -> PullRequestInfo:
        """Update the existing pull request `old`. If `old` is None, open a new one, optionally as a `draft`."""
        with self._parsing():
            return self._save(old, base, title, body, draft)

    def checks(self, found: PullRequestInfo, head: str) -> list[Check]:
        """Return the checks of the commit `head`.

        A required check that has not reported is included as `running`. If some checks cannot be read, a placeholder
        check with the state `unknown` is added.
        """
        checks, earlier = list[Check](), len(self.warnings)
        with self._optional("the checks"):
            checks.extend(self._checks(found, head))
        if len(self.warnings) == earlier:  # otherwise a check that seems to be missing may only be unreadable
            with self._optional("which checks are required"):
                names = dict.fromkeys(self._unreported(found, {check.name for check in checks}))
                checks += (Check(name, "running", is_expected=True) for name in names)
        return checks + [Check("unreadable checks", "unknown")] * (len(self.warnings) > earlier)

    def log(self, check: Check) -> str:
        """Return the log of a CI check. The check's `job` field must be set."""
        with self._parsing():
            return self._log(check.job)

    def comments(self, found: PullRequestInfo) -> Iterator[Comment]:
        """Yield the open comments: inline comments, review summaries other than approvals, and general comments."""
        with self._optional("the comments"):
            yield from (comment for comment in self._comments(found) if comment.text.strip())

    @abstractmethod
    def _list(self) -> list[PullRequestInfo]: ...

    @abstractmethod
    def _save(
        self, old: PullRequestInfo | None, base: str, title: str, body: str, draft: bool
    ) -> PullRequestInfo: ...

    def _checks(self, found: PullRequestInfo, head: str) -> Iterable[Check]:
        raise OperationFailed(f"{self._name} does not report checks")

    def _unreported(self, found: PullRequestInfo, reported: set[str]) -> Iterable[str]:
        """Return the names of the checks that the base branch requires, and that are not among `reported`."""
        return ()

    def _log(self, job: str) -> str:
        raise OperationFailed(f"{self._name} does not provide logs")

    def _comments(self, found: PullRequestInfo) -> Iterable[Comment]:
        raise OperationFailed(f"{self._name} does not report comments")

    def _can_write(self, user: str) -> bool:
        """Return True if `user` has write access, caching the result.

        If the lookup fails, assume that the user has no write access.
        """
        if user not in self._writers:
            try:
                self._writers[user] = bool(user) and self._has_write_access(user)
            except OperationFailed:
                self._writers[user] = False
        return self._writers[user]

    def _has_write_access(self, user: str) -> bool:
        return False

    def _api(self, method: str, path: str, fields: Mapping[str, object] | None = None, remote: str = "") -> Any:
        """Call the forge's API through its CLI, and return the parsed JSON.

        The request is sent to the target repository's host. If `remote` is given, the CLI derives the host from that
        URL.
        """
        command = self._api_command(method, path, remote)
        if fields is not None:
            command += "--header", "Content-Type: application/json", "--input", "-"
        try:
            return json.loads(
                self._programs.run(command, b"" if fields is None else json.dumps(fields).encode(), remote)
            )
        except OperationFailed as error:
            if status := re.search(r"\bHTTP (\d{3})\b", str(error)):  # gh and glab report it only in this form
                raise HttpError(str(error), int(status[1])) from None
            raise

    def _api_command(self, method: str, path: str, remote: str = "") -> list[str]:
        host = () if remote else ("--hostname", self._target.host)
        return [*self._command, "api", *host, "--method", method, path]

    @contextmanager
    def _optional(self, what: str) -> Iterator[None]:
        """Turn an error in the block into a warning, because the API token may lack access to some endpoints."""
        try:
            with self._parsing():
                yield
        except OperationFailed as error:
            self.warnings.append(f"Cannot read {what}: {error}")

    @contextmanager
    def _parsing(self) -> Iterator[None]:
        try:
            yield
        except (ValueError, LookupError, TypeError, AttributeError, RecursionError) as error:
            why = f"the field {error} is missing" if isinstance(error, KeyError) else error
            raise OperationFailed(f"{self._name} did not print valid pull request JSON: {why}") from error


def unexplained(parent: Check, jobs: Iterable[Check]) -> list[Check]:
    """Return `[parent]` if a workflow run or pipeline did not pass although all of its `jobs` passed or were skipped.

    Otherwise, return []. This ensures that a failure is reported even if no individual job shows it.
    """
    return [parent] if parent.state not in HARMLESS and all(job.state in HARMLESS for job in jobs) else []


def all_pages(page: Callable[[int], Iterable[Any] | None]) -> Iterator[Any]:
    """Yield the rows of a paginated list, stopping at the first page that has no new rows.

    Page length cannot be used to detect the end: a server may return fewer rows than requested, and some endpoints
    ignore the page number and repeat the same rows.
    """
    seen = set[object]()
    for number in range(1, MAX_PAGES + 1):
        rows = [row for row in page(number) or () if row["id"] not in seen]
        if not rows:
            return
        seen.update(row["id"] for row in rows)
        yield from rows
    raise OperationFailed(f"the forge returned more than {MAX_PAGES} pages for one list")


def last_approvals(reviews: Iterable[tuple[int, str, str]]) -> dict[str, int]:
    """Return the ID of each reviewer's last approval. The input contains each review's ID, author and state.

    An approval requests no changes, so it supersedes the summaries of that reviewer's earlier reviews.
    """
    return {author: id_ for id_, author, state in sorted(reviews) if state == "APPROVED"}


def time_of(text: str | None) -> datetime | None:
    """Parse an RFC 3339 timestamp."""
    return datetime.fromisoformat(text) if text else None
