"""Turns a caller's request into the owner's own task, within the limits that keep callers from harming each other."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field

from msgspec.structs import replace

from lending.protocol.borrower.api.replies import Refused
from lending.protocol.borrower.api.submission import MAX_BYTES, MAX_QUEUE, Submission
from lending.protocol.borrower.records.store import DAY_MS, KEEP_FILES_MS, TaskStore
from lending.protocol.borrower.records.task import MAX_FILES, Task
from lending.protocol.borrower.records.task_settings import Request
from lending.protocol.borrower.scheduling.hosted_tasks import KEY_PREFIX, owner_key, pin_to_pool
from lending.protocol.borrower.scheduling.reports import is_json
from lending.protocol.borrower.sessions.superseded import size_of, write_superseded
from lending.protocol.commands.task_commands import PRIORITIES, TaskState, TaskSubmit
from lending.protocol.config import config_of
from lending.protocol.effects.agent_io import Pool
from lending.protocol.effects.archive_io import Retention, Search
from lending.protocol.hosted.messages import MAX_HOPS, HostedRequest, HostedWork, Refusal, Status
from lending.protocol.hosted.uploads import Uploads
from lending.protocol.lender.lending import Lending
from mesh.protocol.core.context import Context
from mesh.protocol.core.timers import Call
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId, SwarmId
from wire.time import Instant, seconds
from wire.types import KIB, MIB
from zenmesh.codes import Code, Coded

# The limits for each caller. A request is unsettled until the caller has acknowledged its outcome.
MAX_ACTIVE = 1000  # queued or running
MAX_UNSETTLED = 20_000
MAX_UNSETTLED_BYTES = 32 * MIB  # of input
MAX_STORED_FILES = 20 * 1024 * MIB  # of open requests, and of unsuccessful ones that may be retried
BYTES_PER_REQUEST = 4 * KIB  # a larger input counts as several of the day's requests, since an agent may store it
RECOUNT_AFTER = seconds(60)


@dataclass(slots=True)
class _Account:
    counted: Instant
    unsettled: dict[str, int] = field(default_factory=dict)  # the size of each task's input
    size: int = 0
    active: set[str] = field(default_factory=set)
    file_sizes: dict[bytes, int] = field(default_factory=dict)  # by root, since the tasks of a batch share one
    file_users: dict[bytes, set[str]] = field(default_factory=dict)

    def track_files(self, task: Task) -> None:
        if task.files is None or task.terms.request is None:
            return
        users = self.file_users.setdefault(task.files, set())
        (users.discard if task.state is TaskState.DONE else users.add)(task.id)
        self.file_sizes[task.files] = task.terms.request.files_size
        if not users:
            del self.file_users[task.files], self.file_sizes[task.files]

    def has_room_for(self, root: bytes | None) -> bool:
        return root is None or root in self.file_sizes or sum(self.file_sizes.values()) < MAX_STORED_FILES

    def add(self, task: Task) -> None:
        if task.terms.request is not None and task.id not in self.unsettled:
            self.unsettled[task.id] = task.terms.request.size
            self.size += task.terms.request.size


class Admission:
    """Accepts or refuses new requests."""

    def __init__(
        self, context: Context, store: TaskStore, submission: Submission, lending: Lending, uploads: Uploads
    ) -> None:
        self._context = context
        self._uploads = uploads
        self._store = store
        self._submission = submission
        self._lending = lending
        self._accounts: dict[bytes, _Account] = {}  # by caller
        self._session_sizes: dict[bytes, int] = {}  # by caller
        self._measure_at: Instant = 0
        self._day = 0
        self._today: Counter[tuple[bytes, str]] = Counter()  # by caller and type; it restarts with the node

    def accept(
        self,
        peer: PeerId,
        caller: SwarmId,
        key: str,
        request: HostedRequest,
        on_admitted: Callable[[], None],
        on_files: Call,
        now: Instant,
        out: Outbox,
    ) -> Task:
        """Queue a task with `key` for a request that has `work`. Raises Refusal, Arriving and StoreError.

        `on_admitted` is called once the request is within all limits, before its task is created. After Arriving,
        `on_files` is called when the request should be repeated.
        """
        assert request.work is not None, "only a request with work can start a task"
        work, me = request.work, self._context.me.swarm
        _check_work(work)
        pool = self._pool_for(peer, work, now)
        size = len(work.input) + len(work.hints or "") + size_of(work.superseded)
        account = self._check_room(caller, key, pool, size, work.files, now)
        if work.session:
            self._check_sessions(caller, now)
        limit = min(MAX_FILES, pool.disk_mib * MIB or MAX_FILES)
        files_size = self._uploads.take(peer, request.id, work.files, limit, on_files, now, out) if work.files else 0
        on_admitted()
        origin = Request(key=request.key, id=request.id, size=size, files_size=files_size)

        def prepare(task: Task) -> None:
            pin_to_pool(task, pool, me)
            task.terms = replace(task.terms, caller=caller, request=origin, hops=work.hops + 1)
            task.max_tokens, task.max_micro_usd = work.max_tokens, work.max_micro_usd
            task.duration_ms = work.deadline_s and work.deadline_s * 1000
            task.input_hints = work.hints  # None from a 0.11 caller

        try:
            task = self._submission.host(_options(work, key), prepare, now, out)
        except Refused:  # its message may name the owner's other agents or nodes
            raise Refusal(Status.BUSY, "it cannot accept the request now") from None
        if work.session:
            namespace = self._lending.namespace_of(peer)
            turns = work.superseded and tuple(
                replace(turn, key=owner_key(namespace, turn.key)) for turn in work.superseded
            )
            write_superseded(self._store, task, turns, now, out)
        self._store.commit(now, out)  # or it could start, be lost in a crash, and then be refused
        self.count(task, size)
        account.add(task)
        self.track(task)
        return task

    def _pool_for(self, peer: PeerId, work: HostedWork, now: Instant) -> Pool:
        pool = self._lending.hosted_pool(work.type)
        offers = self._lending.offers_for(peer, now).offers if pool else ()
        if pool is None or (offer := next((one for one in offers if one.type == work.type), None)) is None:
            raise Refusal(Status.BUSY, f"it does not host agents of type {work.type} for this swarm")
        if work.schema and not offer.honors(work.schema):
            raise Refusal(Status.BUSY, f"its agent does not have the schema {work.schema.hex()}")
        if offer.paused or self._lending.draining:
            raise Refusal(Status.BUSY, offer.paused or "it is draining, and is not accepting new requests")
        return pool

    def _check_room(
        self, caller: SwarmId, key: str, pool: Pool, size: int, files: bytes | None, now: Instant
    ) -> _Account:
        account = self._accounts.get(caller)
        is_old = account is not None and now >= account.counted + RECOUNT_AFTER
        if account is None or (is_old and (_is_full(account, size) or not account.has_room_for(files))):
            account = self._accounts[caller] = self._count(key[: key.index("/", len(KEY_PREFIX)) + 1], now)
        waiting, in_memory = self._store.load_in_memory()
        is_used_up = self._is_used_up(caller, pool, now)
        rules = {
            f"this swarm has used its {pool.requests_per_day:,} requests for today": is_used_up,
            f"this swarm already has {MAX_ACTIVE:,} queued or running requests": len(account.active) >= MAX_ACTIVE,
            f"this swarm has reached its limit of {MAX_UNSETTLED:,} open requests, with"
            f" {MAX_UNSETTLED_BYTES // MIB} MiB of input": _is_full(account, size),
            f"this swarm's open and failed requests have reached its limit of {MAX_STORED_FILES // MIB:,} MiB of"
            " files": not account.has_room_for(files),
            # The other half is for the owner's own tasks, and for the subtasks of accepted requests.
            "its queue is full": waiting >= MAX_QUEUE // 2 or in_memory >= MAX_BYTES // 2,
        }
        if why := next((rule for rule, applies in rules.items() if applies), ""):
            raise Refusal(Status.BUSY, why)
        return account

    def _is_used_up(self, caller: bytes, pool: Pool, now: Instant) -> bool:
        if (day := self._context.wall_ms(now) // DAY_MS) != self._day:
            self._day, self._today = day, Counter()
        return 0 < pool.requests_per_day <= self._today[caller, pool.type]

    def allows_message(self, task: Task, now: Instant) -> bool:
        """Return False if the task's caller has used today's requests, which its messages count towards."""
        pool = self._lending.hosted_pool(task.type)
        return pool is not None and not self._is_used_up(task.terms.caller, pool, now)

    def count(self, task: Task, size: int) -> None:
        """Count a stored input or message towards its caller's requests for today."""
        self._today[task.terms.caller, task.type] += 1 + size // BYTES_PER_REQUEST

    def _check_sessions(self, caller: SwarmId, now: Instant) -> None:
        """Limit the disk space of a caller's sessions, which a full archive never evicts."""
        if now >= self._measure_at:
            self._session_sizes, self._measure_at = self._store.session_sizes(), now + RECOUNT_AFTER
        if self._session_sizes.get(caller, 0) > config_of(self._context).archive_bytes:
            raise Refusal(Status.BUSY, "this swarm's sessions exceed its storage limit: ask the owner to remove some")

    def _count(self, prefix: str, now: Instant) -> _Account:
        account = _Account(now)
        for task in self._store.archived(Search(key_prefix=prefix, retention=Retention.UNFETCHED), MAX_UNSETTLED):
            account.add(task)
        since_ms = self._context.wall_ms(now) - KEEP_FILES_MS
        for state in TaskState.FAILED, TaskState.CANCELLED:
            search = Search(key_prefix=prefix, state=state, ended_since_ms=since_ms)
            for task in self._store.search(search, MAX_UNSETTLED):
                account.track_files(task)
        for task in self._store.all_active():
            if task.key.startswith(prefix):
                account.add(task)
                account.track_files(task)
                account.active.update(() if task.is_suspended else (task.id,))
        return account

    def track(self, task: Task) -> None:
        """Update the caller's account after one of its tasks has changed."""
        if (account := self._accounts.get(task.terms.caller)) is not None:
            (account.active.discard if task.ended or task.is_suspended else account.active.add)(task.id)
            account.track_files(task)

    def settle(self, task: Task, now: Instant) -> None:
        """Record that the caller has a task's outcome. A full archive evicts such tasks first."""
        self._store.mark_fetched(task, now)
        if (account := self._accounts.get(task.terms.caller)) is not None:
            account.size -= account.unsettled.pop(task.id, 0)

    def overdue(self, caller: SwarmId) -> list[str]:
        """Return the IDs of a caller's unsettled tasks, if they nearly fill its account."""
        account = self._accounts.get(caller)
        return list(account.unsettled) if account is not None and _is_full(account, MIB) else []


def _is_full(account: _Account, size: int) -> bool:
    return len(account.unsettled) >= MAX_UNSETTLED or account.size + size > MAX_UNSETTLED_BYTES


def _check_work(work: HostedWork) -> None:
    if not (work.raw or is_json(work.input)):
        raise Refusal(Status.REJECTED, Coded(Code.INVALID_INPUT, "the input is not valid JSON"))
    if work.hops >= MAX_HOPS:
        why = f"a chain of calls can pass through at most {MAX_HOPS} hosted agents"
        raise Refusal(Status.REJECTED, Coded(Code.REJECTED, why))


def _options(work: HostedWork, key: str) -> TaskSubmit:
    return TaskSubmit(
        type=work.type,
        key=key,
        input=b"null" if work.raw else work.input,
        data=work.input if work.raw else None,
        hints=work.hints or "",
        files=work.files.hex() if work.files else None,
        files_digest=work.files_digest.hex() if work.files_digest else None,
        user=work.user or None,
        session=work.session or None,
        schema=work.schema.hex() or None,
        priority=PRIORITIES[min(work.priority, len(PRIORITIES) - 1)],
        traceparent=work.traceparent,
        tracestate=work.tracestate,
    )
