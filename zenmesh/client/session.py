"""API calls on top of a transport: JSON encoding, mapping errors to exceptions, and retries across node restarts."""

from __future__ import annotations

import json
import math
import os
import re
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Literal, Protocol, TypeVar

from zenmesh.client.connection_errors import NoMultiplexing
from zenmesh.client.slots import Slots
from zenmesh.client.tracing import submit_traced
from zenmesh.client.transport import LONG_POLLS, SocketTransport, TaskSocketTransport, Transport
from zenmesh.codes import Code, Coded, coded
from zenmesh.common.coded_rows import warnings_in
from zenmesh.common.option_names import for_python
from zenmesh.common.shared_tasks import SUBMISSIONS, is_shareable
from zenmesh.common.version import is_supported, node_too_old, unsupported_node
from zenmesh.common.waiting import Deadline, begin_sending, call_back, caller_deadline, current_call, run_foreign
from zenmesh.errors import (
    BY_CODE,
    Busy,
    NoQuorum,
    NotMember,
    NotRunning,
    OperationFailed,
    Rejected,
    UsageError,
    ZenmeshError,
)

if TYPE_CHECKING:
    from zenmesh.files import NodeChunks

RECONNECT_S = 60.0
POLL_S = 20  # maximum duration of one long poll
SUBMIT_WAIT_S = 2  # short, because it delays a submission's warnings, and a fleet's failure to accept it
_OWN_CONNECTIONS = 8  # a synchronous client starts to multiplex once it has this many long polls
_RETRY_S = 0.2
_NO_DEADLINE = Deadline()
_UNKNOWN_HINTS = re.compile("no field '(hints|files_digest)'|unknown field `hints`")
_CHECK_QUEUE_S = 1.0  # how long a call waits for another call's version check before it makes its own
_ENCODER = json.JSONEncoder(ensure_ascii=False, allow_nan=False)
_MAX_DIGITS = 4300  # Python's limit for parsing an integer
_LAST_SECOND_S = 0.05  # the node waits in whole seconds, so the final second is polled at this interval
_KEPT_BY_SWITCH = (
    "task/",
    "session/",
    "conversation/",
    "plan/",
    "review/",
)  # their data survives a switch of federations
_TASK_IDS = ("task", "tasks", "parent")

T = TypeVar("T")
Fields = Mapping[str, object]
Restrictions = Literal["default", "strict"] | None


class Session:
    """The connection state shared by a client, its tasks and its `Memory`."""

    def __init__(
        self,
        transport: Transport,
        reconnect_s: float,
        warn: Callable[[Coded], None],
        on_transfer: Callable[[int, int], None] | None,
        restrictions: Restrictions = None,
        shared: bool | None = None,
    ) -> None:
        self.restrictions = restrictions
        self.shared = shared
        self.transport = transport
        self._on_warning = warn
        self._reconnect_s = reconnect_s
        self._on_transfer = on_transfer
        self._node_version = ""  # empty until the node has passed the check
        self._checking = Slots(1, lend_when_suspended=True)
        self._reached = False
        self._long_polls = Slots(transport.long_polls if isinstance(transport, SocketTransport) else LONG_POLLS)
        self._warned = Deadline(0)  # until then, the outage is not reported again

    def warn(self, warning: str) -> None:
        """Pass a warning to the client's `on_warning` callback, adding a default warning code if it has none."""
        call_back(self._on_warning, coded(warning))

    def call(self, operation: str, fields: Fields | None = None) -> dict[str, Any]:
        """Send an operation once, and return its result."""
        return _operation_result(
            operation, *self._post(operation, encode(self._with_shared(operation, fields or {})))
        )

    def _call_idempotent(self, operation: str, fields: Fields) -> dict[str, Any]:
        if operation != "task/submit" or (transport := self._multiplexing_transport()) is None:
            return self.call(operation, fields)
        self._check_version()
        answer = transport.request_idempotent(f"/v1/{operation}", encode(self._with_shared(operation, fields)))
        self._reached = True
        return _operation_result(operation, *answer)

    def _multiplexing_transport(self) -> SocketTransport | None:
        """Return the transport if a request should be multiplexed. A few synchronous calls are not worth a thread."""
        transport = self.transport
        if isinstance(transport, SocketTransport) and (
            current_call() or self._long_polls.used >= _OWN_CONNECTIONS or transport.is_multiplexing
        ):
            return transport
        return None

    def call_waiting(self, operation: str, fields: Fields) -> dict[str, Any]:
        """Like `call`, but on the connection that this process's waits share, which is cheaper for each request."""
        body = encode(self._with_shared(operation, fields))
        return _operation_result(operation, *self.post_waiting(operation, body))

    def post_waiting(self, operation: str, body: bytes) -> tuple[int, bytes]:
        """Like `call_waiting`, but take the request's body, and return the response's status code and body."""
        if isinstance(self.transport, SocketTransport):
            self._check_version()
            with suppress(NoMultiplexing):
                if (answer := self.transport.request_multiplexed(f"/v1/{operation}", body, math.inf)) is not None:
                    return answer
        return self._post(operation, body)

    def _with_shared(self, operation: str, fields: Fields) -> Fields:
        """Apply this client's default to the field `shared`, and omit the field where false is implied.

        The default is not needed for an operation that names its tasks, because the node finds them in either place.
        """
        if not is_shareable(operation):
            return fields
        shared = fields.get("shared")
        if shared is None and not any(map(fields.get, _TASK_IDS)):
            shared = self.shared
        if shared or (shared is not None and operation in SUBMISSIONS):
            return {**fields, "shared": shared}
        return {name: fields[name] for name in fields if name != "shared"}

    def scopes(self, fields: Fields) -> list[Fields]:
        """Return a selection's fields once for each kind of task that it covers: this node's own, and then shared."""
        is_one_kind = any(map(fields.get, (*_TASK_IDS, "caller", "for_callers")))  # a hosted task is never shared
        if is_one_kind or self.shared is not None or fields.get("shared") is not None:
            return [fields]
        if isinstance(self.transport, TaskSocketTransport):
            return [fields]
        # A fleet that has never had a shared task would elect a leader in order to answer.
        has_shared = self.retry("status").get("shared_tasks", {}).get("leader")
        return [fields, {**fields, "shared": True}] if has_shared else [fields]

    def request(self, method: str, target: str, body: bytes) -> tuple[int, bytes]:
        """Send an HTTP request. Raises UsageError if the node's release is not supported."""
        self._check_version()
        return self._send(method, target, body)

    def _check_version(self) -> None:
        """Refuse an unsupported node before it receives an operation, which it might execute incorrectly.

        The node is asked once, and again after an outage. The transport lists the paths to try, cheapest first: 0.11
        reports its version only in `status`. A custom transport lists none, since it need not lead to a whole node.
        """
        if not self._node_version and (paths := getattr(self.transport, "_version_paths", ())):
            with self._checking.acquire(_CHECK_QUEUE_S):
                self._node_version = self._node_version or self._supported_version(paths)

    def _supported_version(self, paths: Sequence[str]) -> str:
        for path in paths:
            if (answer := self._send("GET", path, b""))[0] != 404:
                break
        version = str(result_of(*answer).get("version", "0.5 or older"))
        if not is_supported(version):
            raise unsupported_node(version)
        return version

    def unchecked_status(self) -> dict[str, Any]:
        """Return the status of a node of any release, for the commands that stop or upgrade it."""
        return result_of(*self._send("POST", "/v1/status", b"{}"))

    def _send(self, method: str, target: str, body: bytes) -> tuple[int, bytes]:
        """Send a request through the transport. A custom one may block, so `AsyncClient` calls it in a thread."""
        send = partial(self.transport.request, method, target, body)
        if getattr(self.transport, "_suspends", False):
            return send()
        begin_sending()
        return run_foreign(send)

    def retry(
        self, operation: str, fields: Fields | None = None, deadline: Deadline | None = None, *, waits: bool = False
    ) -> dict[str, Any]:
        """Send an idempotent operation and return its result, retrying while the node restarts.

        With `waits`, a submission may also wait briefly for its task to end.
        """
        until = deadline or caller_deadline.get(_NO_DEADLINE)

        def attempt(fields: Fields) -> dict[str, Any]:
            if not waits:
                return self._call_idempotent(operation, fields)
            self._check_version()
            self._reached |= bool(self._node_version)  # so that even a client's first submission waits
            wait_s = partial(self.poll_duration, until, SUBMIT_WAIT_S)
            return self._long_poll(operation, self._with_shared(operation, fields), until, wait_s, int, queue_s=0)

        def send(fields: Fields) -> dict[str, Any]:
            try:
                return self._reconnecting(partial(attempt, fields), until, operation)
            except UsageError as error:
                # A 0.11 node has refused the request. It may be a fleet's leader, or a task socket's borrower.
                if not _UNKNOWN_HINTS.search(str(error)) or (plain := without_hints(fields)) == fields:
                    raise
            return send(plain)

        def submit(fields: Fields) -> dict[str, Any]:
            if fields.get("rerun", True):
                # The ID keeps a retry from rerunning a task that was accepted, and has failed since.
                return send({"submission_id": os.urandom(16).hex(), **fields})
            return send({name: value for name, value in fields.items() if name != "submission_id"})

        if operation not in SUBMISSIONS:
            return send(fields or {})
        return _refuse_reused_keys(submit_traced(submit, fields or {}))

    def poll_duration(self, deadline: Deadline, most_s: float = POLL_S) -> float:
        """Return how many seconds the next long poll may wait.

        A session's first request does not wait, because requests are retried only once the node has responded.
        """
        return min(most_s, deadline.left_s) if self._reached else 0

    def poll(
        self, operation: str, fields: Callable[[], Fields], deadline: Deadline, most_s: float = POLL_S
    ) -> Iterator[dict[str, Any]]:
        """Long-poll an operation that accepts `wait_s`, yielding at least one response.

        Raises WaitTimeout at the deadline.
        """

        def ask() -> dict[str, Any]:
            return self._long_poll(operation, fields(), deadline, lambda: self.poll_duration(deadline, most_s), int)

        while True:
            yield self._reconnecting(ask, deadline, operation, is_wait=True)
            deadline.pause(_LAST_SECOND_S if deadline.left_s < 1 else 0)

    def follow(
        self,
        operation: str,
        fields: Fields,
        deadline: Deadline,
        is_new: Callable[[dict[str, Any]], bool],
        most_s: float = POLL_S,
    ) -> Iterator[dict[str, Any]]:
        """Long-poll an operation, passing the `cursor` of each response to the next request.

        Raises WaitTimeout at the deadline.
        """

        def ask() -> dict[str, Any]:
            return self._long_poll(operation, fields, deadline, lambda: min(most_s, deadline.left_s))

        while True:
            again = time.monotonic() + _RETRY_S  # a node with too many waiting requests responds immediately
            page = self._reconnecting(ask, deadline)
            fields = {**fields, "cursor": page["cursor"]}
            yield page
            deadline.pause(0 if is_new(page) else max(0.0, again - time.monotonic()))

    def wait_once(self, operation: str, fields: Fields, deadline: Deadline) -> dict[str, Any]:
        """Long-poll once, for an operation that does not treat `wait_s=0` as a wait."""

        def ask() -> dict[str, Any]:
            wait_s = partial(self.poll_duration, deadline)
            return self._long_poll(operation, fields, deadline, wait_s, lambda seconds: max(0.001, seconds))

        return self._reconnecting(ask, deadline, operation)

    def _long_poll(
        self,
        operation: str,
        fields: Fields,
        deadline: Deadline,
        wait_s: Callable[[], float],
        convert: Callable[[float], float] = float,
        queue_s: float = 1.0,
    ) -> dict[str, Any]:
        """Send one request that waits up to `wait_s()` seconds. `convert` turns that into a valid `wait_s` field.

        The request is multiplexed if possible. Otherwise it needs a connection, and if none becomes free within
        `queue_s`, it does not wait.
        """
        if (transport := self._multiplexing_transport()) is not None:
            self._check_version()
            with suppress(NoMultiplexing):
                seconds, answer = math.ceil(wait_s()), None
                while answer is None:  # at the deadline, the request is replaced by one that does not wait
                    body = encode({**fields, "wait_s": convert(seconds)})
                    answer = transport.request_multiplexed(
                        f"/v1/{operation}", body, deadline.left_s if seconds else math.inf
                    )
                    seconds = 0
                self._reached = True
                return _operation_result(operation, *answer)
        with self._long_polls.acquire(min(queue_s, deadline.left_s)) as acquired:
            return self.call(operation, {**fields, "wait_s": convert(wait_s() if acquired else 0)})

    def chunks(self, deadline: Deadline | None = None) -> NodeChunks:
        """Return the node's chunk store. During an outage, its requests are retried only until `deadline`."""
        from zenmesh.files import NodeChunks

        until = deadline or caller_deadline.get(_NO_DEADLINE)

        def call_raw(operation: str, body: bytes) -> bytes:
            return self._reconnecting(lambda: bytes_of(*self._post(operation, body)), until)

        report = self._on_transfer
        return NodeChunks(call_raw, report and partial(call_back, report))

    def _post(self, operation: str, body: bytes) -> tuple[int, bytes]:
        if not re.fullmatch(r"[\w/-]+", operation, re.ASCII):
            raise UsageError(Coded(Code.UNKNOWN_OPERATION, f"no operation {operation!r}"))
        answer = self.request("POST", f"/v1/{operation}", body)
        self._reached = True
        return answer

    def _reconnecting(
        self, attempt: Callable[[], T], deadline: Deadline, operation: str = "", *, is_wait: bool = False
    ) -> T:
        """Retry `attempt` while the node is down or busy. Fail immediately if the node has never responded.

        Waits and batches are also retried while shared tasks are unavailable. Other calls then fail, so that a front
        end can turn to another machine. The node has already held them for the duration of a failover. While a queen
        is waiting for its backup, only waits are retried, because a change may still take effect.
        """
        outage: Deadline | None = None
        while True:
            try:
                return deadline.run(attempt)
            except (NotRunning, Busy, NoQuorum) as error:
                if isinstance(error, Busy) and error.error_code == Code.FETCHING_FILES:  # a slow upload is no outage
                    outage = None
                    continue
                if isinstance(error, NotRunning):  # it may restart with another release
                    self._node_version = ""
                is_patient = is_wait or outage is not None or operation == "task/submit-many"
                may_repeat: dict[str, bool] = {Code.SHARED_UNAVAILABLE: is_patient, Code.BACKUP_NOT_READY: is_wait}
                if isinstance(error, NoQuorum) and not may_repeat.get(error.error_code):
                    raise
                if outage is None and self._reached and self._reconnect_s:
                    outage = Deadline(self._reconnect_s)
                    self._warn_of_outage(error)
                if outage is None:
                    raise
                if not outage.left_s:
                    error.add_note(  # not in the message, which the CLI also prints
                        f"Gave up after {self._reconnect_s:g} s. To wait longer, create the client with"
                        " zenmesh.connect(home, reconnect_s=SECONDS)."
                    )
                    raise
                deadline.pause(_RETRY_S)
            except NotMember:  # a node that switches federations restarts as a non-member
                if outage is None or not outage.left_s or not operation.startswith(_KEPT_BY_SWITCH):
                    raise
                deadline.pause(_RETRY_S)

    def _warn_of_outage(self, error: ZenmeshError) -> None:
        """Warn that calls are being retried. A thousand waits that fail together produce one warning."""
        if not self._warned.left_s:
            self._warned = Deadline(min(1.0, self._reconnect_s))
            self.warn(Coded(Code.RECONNECTING, f"{error}; retrying for up to {self._reconnect_s:g} s"))


class _HasSession(Protocol):
    @property
    def _session(self) -> Session: ...


def session_of(owner: _HasSession) -> Session:
    """Return the session of a client, task or plan. Frontends need it, but it is not part of the public API."""
    return owner._session


def _refuse_reused_keys(accepted: dict[str, Any]) -> dict[str, Any]:
    """Raise Rejected if a 0.11 node has answered a submission with the task of another request, and only warned.

    Its warning about files is kept, because it cannot tell other files from those that were merely touched.
    """
    for row in accepted.get("tasks", [accepted]):
        for warning in warnings_in(row):
            if warning.code == Code.KEY_REUSED and "modification times" not in warning:
                raise Rejected(Coded(warning.code, warning.removeprefix("returning ").replace(", which", "", 1)))
    return accepted


def without_hints(fields: Fields) -> Fields:
    """Return the fields of a request, or of an item in a batch, without what describes their values and files."""
    kept = {name: value for name, value in fields.items() if name not in ("hints", "files_digest")}
    return kept | ({"items": list(map(without_hints, items))} if isinstance(items := kept.get("items"), list) else {})


def without_none(**fields: object) -> dict[str, object]:
    """Drop the fields that are None, so that the node applies their defaults."""
    return {name: value for name, value in fields.items() if value is not None}


def encode(value: object) -> bytes:
    """Return `value` as JSON in UTF-8. Raises UsageError."""
    try:
        return _ENCODER.encode(value).encode()
    except UnicodeEncodeError as error:
        wrong = error.object[error.start : error.end]
        for name, text in value.items() if isinstance(value, dict) else ():
            if isinstance(text, str) and wrong in text:
                raise UsageError(f"{name} = {text[:200]!r}: not valid UTF-8") from None
        raise UsageError(f"{wrong!r} is not valid UTF-8") from None
    except (TypeError, ValueError, RecursionError) as error:
        raise UsageError(f"cannot encode the value as JSON: {error}") from None


def _operation_result(operation: str, status: int, body: bytes) -> dict[str, Any]:
    try:
        return result_of(status, body)
    except UsageError as error:
        if error.error_code == Code.UNKNOWN_OPERATION and _is_operation(operation):
            raise node_too_old() from None
        raise


def _is_operation(name: str) -> bool:
    """Return True if `name` is an API operation in this version of zenmesh.

    Returns False if msgspec is not installed, as may be the case in a sandbox, because the list of operations then
    cannot be imported.
    """
    try:
        from zenmesh.results import RESULTS
    except ImportError:
        return False
    return name in RESULTS


def result_of(status: int, body: bytes) -> dict[str, Any]:
    """Return the result in a response, or raise the error that it contains."""
    try:
        return dict(_loads(bytes_of(status, body))["result"])
    except (ValueError, KeyError, TypeError, RecursionError) as error:
        raise _unreadable(status) from error


def bytes_of(status: int, body: bytes) -> bytes:
    """Return the body of a response, or raise the error that it contains."""
    if status == 200:
        return body
    try:
        reported = json.loads(body)["error"]
        message = str(reported["message"])
        code = reported.get("error_code") or ""
        failure = BY_CODE.get(reported["code"], OperationFailed)(for_python(Coded(code, message)))
        failure.retry_after_s, failure.faults = reported["retry_after_s"], reported.get("faults")
    except (ValueError, KeyError, TypeError) as error:
        raise _unreadable(status) from error
    raise failure


def _loads(body: bytes) -> Any:
    """Parse JSON, returning integers that exceed Python's digit limit as strings.

    A result that an earlier release stored may contain such an integer.
    """
    try:
        return json.loads(body)
    except ValueError:
        return json.loads(body, parse_int=lambda text: text if len(text) > _MAX_DIGITS else int(text))


def _unreadable(status: int) -> ZenmeshError:
    return OperationFailed(f"the node returned HTTP {status} with a body that is not valid JSON")
