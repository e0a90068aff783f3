"""The messages between the node and its gateway process, as JSON lines over pipes."""

from __future__ import annotations

import msgspec

from lending.gateway.omissions import Omission
from lending.protocol.common.task_events import Wait
from lending.protocol.costs.spending import NO_LIMITS, NO_USAGE, Limits, Quota, Usage
from lending.protocol.effects.agent_io import RunUsage

SOCKET = "socket"  # the socket's file name in a run's directory
PROCESS_SOCKET = "socket.tcp"  # beside it: for the plain TCP connections of a long-running process
DIRECT_HEADER = (b"zenmesh-direct", b"1")  # marks a CONNECT request that the bridge sends for a plain TCP connection
TASK_HEADER = b"zenmesh-task"  # identifies a request's task if the agent's process runs several


class UpstreamError(msgspec.Struct, frozen=True, kw_only=True):
    """The reason why a run could not use its model.

    The borrower sees `reason`. Only the lender sees the server's message (`words`) and the `remedy`.
    """

    reason: str
    limit: bool = False  # True if the run reached a spending limit, False if the lender's key or server is at fault
    retry_after_s: int = 0
    # The lender is not at fault: the model refused the request or gave an unusable answer, so the task fails.
    of_task: bool = False
    words: str = ""  # the model server's own message; it may name the lender's account
    remedy: str = ""
    rate_limit: bool = False
    of_one_model: bool = False  # the run continues despite `retry_after_s`, since its agent may use another model
    never_passes: bool = False  # permanent: this key has no access to this model
    of_quota: bool = False  # the `limit` is the borrower's daily quota, so the task continues later
    suspect_status: int = 0  # the HTTP status of a server error that the request itself may have caused
    of_request: bool = False  # the server is healthy, so the pool is not paused
    is_repeated: bool = False  # with `of_request`: too many of the task's attempts have ended like this

    @property
    def summary(self) -> str:
        """The error message to show to the lender: `reason`, followed by the model server's own message, if any."""
        return f'{self.reason}: "{self.words}"' if self.words else self.reason

    def __str__(self) -> str:
        return self.summary + (f". To fix it: {self.remedy}" if self.remedy else "")


NOT_ASKED = UpstreamError(reason="the agent ended its turn without a response from its model", of_task=True)


class PrivateIndex(msgspec.Struct, frozen=True, kw_only=True):
    """A private package index, and the credentials that the gateway adds to requests for that index."""

    kind: str
    url: str
    user: str | None  # None: `secret` is a standalone token
    secret: str  # empty: it needs no login
    file: str = ""  # the login is reloaded from this file for each request


class Access(msgspec.Struct, frozen=True, kw_only=True):
    """What a run may access through the gateway.

    If `api` is empty, the run has no model. If `models` is empty, it may use any model.
    """

    api: str = ""
    url: str = ""
    key: str = ""
    key_file: str = ""  # the key is reloaded from this file for each request
    models: tuple[str, ...] = ()
    vendor_tools: bool = False
    hosts: tuple[str, ...] = ()
    headers: tuple[str, ...] = ()  # "name: value"
    takes_turns: bool = False  # True for a coding agent, whose turn succeeds only after a complete model response
    is_worker: bool = False  # True for a `lines` agent, which handles errors itself and expects unchanged requests
    preset: bool = False  # True for a preset agent, which uses tools and selects some models itself
    prices: tuple[str, ...] = ()  # the lender's own prices, as `named_price` parses them
    premium_tiers: bool = False
    indexes: tuple[PrivateIndex, ...] = ()
    mirrors: dict[str, str] = {}  # mirror URLs, by index kind
    with_tokens: tuple[str, ...] = ()  # the addresses of indexes that have a token in their path


class Learned(msgspec.Struct, frozen=True, kw_only=True):
    """The facts that a gateway process has observed about its model server, such as the server's output rate.

    The node stores them, and passes them to the new process when the gateway restarts.
    """

    tokens_per_s: float = 0  # see `OutputRate`
    other_key_header: bool = False  # see `KeyHeader`


class Open(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Tells the gateway to listen on a socket in `directory` for this run. The reply is `Opened`."""

    run: str
    directory: bytes
    access: Access
    max_tokens: int | None = None
    spent: Usage = NO_USAGE
    max_micro_usd: int | None = None
    quota: Quota | None = None
    allowed: Limits = NO_LIMITS
    learned: Learned = Learned()
    tag: str = ""  # if set, the run shares the socket with other runs, and its requests have this in `TASK_HEADER`
    slots: int = 1  # the number of runs that can share the socket
    starts_process: bool = False  # there is no run: open `PROCESS_SOCKET` instead, until the process ends


class Limit(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Update the run's token limit and its borrower's quota. Tokens already spent count toward the limit."""

    run: str
    max_tokens: int | None
    quota: Quota | None = None
    allowed: Limits = NO_LIMITS


class Stopping(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """The node's reply to `Failed`: it is telling the run's agent to stop."""

    run: str


class Close(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Close the run's connections and count their usage. The reply is `Closed`."""

    run: str
    has_failed: bool = False  # the gateway then checks whether the model server is healthy


class Opened(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """The gateway's reply to `Open`. The run's socket is listening, unless `error` is set."""

    run: str
    error: str = ""


class Spent(RunUsage, frozen=True, kw_only=True, tag=True):
    """Reports the total model usage of a run so far."""


class Waiting(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Reports that the run has started or stopped waiting for its model.

    `trouble` is the error from which the run has not recovered yet, if any.
    """

    run: str
    wait: Wait
    trouble: UpstreamError | None = None


class Failed(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Reports that the run cannot continue. The gateway rejects all its further requests."""

    run: str
    trouble: UpstreamError


class HostRefused(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Reports a request for a host that is not allowed. Each host is reported once, in `allow_hosts` format."""

    run: str
    host: str


class PackageRefused(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Reports that a package index denied the run access to a package, or that a plain TCP connection failed."""

    run: str
    failure: UpstreamError


class Omitted(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Reports that the gateway removed something from a request (such as a tool), or could not count some usage.

    Each item is reported only once.
    """

    run: str
    kind: Omission
    name: str


class Closed(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """The gateway's final report about a run.

    `trouble` is the error that fails the run. It is set if a model request failed and the run did not recover.
    """

    run: str
    trouble: UpstreamError | None = None
    accepted: bool = False  # the model server has answered a request
    learned: Learned = Learned()


Order = Open | Limit | Stopping | Close
Report = Opened | Spent | Waiting | Failed | HostRefused | PackageRefused | Omitted | Closed
