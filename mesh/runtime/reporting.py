"""Sends a node's trace records to the structured log and a trace file.

The pure state machines emit typed records and never log. This module turns each record into a log line (text or
JSON), and a line in the trace file if there is one. A record's log level is looked up by its kind in `LEVELS`, rather
than chosen by the code that emits it.
"""

from __future__ import annotations

import logging
import os
import shutil
import sys
import time
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import lru_cache
from typing import IO

from mesh.protocol.trace import TraceKind, TraceRecord
from mesh.runtime import clock
from wire.errors import Offence
from wire.ids import PeerId
from wire.text import clean, dump_json, escape

LOGGER = logging.getLogger("zenmesh")

LOG_BYTES = 10 << 20  # size at which the log is rotated

LEVELS: dict[TraceKind, int] = {
    TraceKind.LIFECYCLE: logging.INFO,
    TraceKind.SHARED_LOG: logging.INFO,
    TraceKind.LINK_UP: logging.INFO,
    TraceKind.LINK_DOWN: logging.INFO,
    TraceKind.DIAL_FAILED: logging.DEBUG,
    TraceKind.PEER_FOUND: logging.INFO,
    TraceKind.OFFENCE: logging.WARNING,
    TraceKind.BANNED: logging.WARNING,
    TraceKind.BATCH_WRITTEN: logging.DEBUG,
    TraceKind.BATCH_APPLIED: logging.DEBUG,
    TraceKind.SNAPSHOT_INSTALLED: logging.INFO,
    TraceKind.FORK_FOUND: logging.ERROR,
    TraceKind.SYNC_STARTED: logging.DEBUG,
    TraceKind.SYNC_FINISHED: logging.DEBUG,
    TraceKind.BLOCK_APPLIED: logging.INFO,
    TraceKind.LEAPT: logging.INFO,
    TraceKind.CONSENSUS: logging.DEBUG,
    TraceKind.EQUIVOCATION: logging.ERROR,
    TraceKind.PROPOSAL: logging.INFO,
    TraceKind.SUSPECTED: logging.WARNING,
    TraceKind.FAILED: logging.WARNING,
    TraceKind.NOT_MOVING: logging.WARNING,
    TraceKind.RECOVERED: logging.INFO,
    TraceKind.REFUTED: logging.WARNING,
    TraceKind.FAILOVER: logging.WARNING,
    TraceKind.TAKING_OVER: logging.WARNING,
    TraceKind.FENCED: logging.WARNING,
    TraceKind.CLONED: logging.WARNING,
    TraceKind.JOIN: logging.INFO,
    TraceKind.DAMAGE: logging.ERROR,
    TraceKind.FORGOT: logging.ERROR,
    TraceKind.CHAIN_FORKED: logging.ERROR,
    TraceKind.TASK: logging.INFO,
    TraceKind.LEASE: logging.INFO,
    TraceKind.CHECKPOINT: logging.DEBUG,
    TraceKind.EFFECT: logging.DEBUG,
    TraceKind.REVIEW: logging.INFO,
    TraceKind.DELETION: logging.INFO,
    TraceKind.MOVE: logging.INFO,
    TraceKind.UNSENDABLE: logging.ERROR,
    TraceKind.TRUSTED: logging.WARNING,
}


class JsonFormatter(logging.Formatter):
    """Formats each record as one line of JSON: ts (ms since 1970), level, logger, event or message, and fields."""

    def format(self, record: logging.LogRecord) -> str:
        entry: dict[str, object] = {
            "ts": int(record.created * 1000),
            "level": record.levelname.lower(),
            "logger": record.name,
        }
        trace = getattr(record, "trace", None)
        if isinstance(trace, TraceRecord):
            entry |= {"event": trace.kind.value, **trace.fields}
        else:
            entry["message"] = record.getMessage()
        if record.exc_info:
            entry["exception"] = self.formatException(record.exc_info)
        return dump_json(entry)


class TextFormatter(logging.Formatter):
    """Formats each record as one escaped line.

    Tracebacks are indented, so that they cannot be mistaken for records.
    """

    def formatTime(self, record: logging.LogRecord, datefmt: str | None = None) -> str:
        return f"{_local_time(int(record.created))},{int(record.msecs):03d}"

    def usesTime(self) -> bool:
        return True

    def formatMessage(self, record: logging.LogRecord) -> str:
        return clean(f"{record.asctime} {record.levelname:7} {record.name}: {record.message}", escape)

    def formatException(self, ei: object) -> str:
        return self._indented(super().formatException(ei))  # type: ignore[arg-type]

    def formatStack(self, stack_info: str) -> str:
        return self._indented(super().formatStack(stack_info))

    @staticmethod
    def _indented(lines: str) -> str:
        return "\n".join(f"    {clean(line, escape)}" for line in lines.splitlines())


@lru_cache(maxsize=1)
def _local_time(second: int) -> str:
    return time.strftime(logging.Formatter.default_time_format, time.localtime(second))


class _LogStream:
    """Standard error, as the log handler's stream. Inside `one_write`, it collects the lines.

    If `path` is set, standard error is redirected to that file. When the file reaches `LOG_BYTES` bytes, its content
    is moved to `path.1`. Rotation copies and truncates the file rather than renaming it, because the node's child
    processes have it open too.
    """

    def __init__(self) -> None:
        self.target: IO[str] = sys.stderr
        self.path = ""
        self.is_collecting = False
        self._lines: list[str] = []

    def write(self, line: str) -> None:
        self._lines.append(line)

    def flush(self) -> None:
        if self._lines and not self.is_collecting:
            lines, self._lines = self._lines, []
            if self.path:
                self._rotate()
            self.target.write("".join(lines))
            self.target.flush()

    def _rotate(self) -> None:
        with suppress(OSError):
            status = os.fstat(self.target.fileno())
            if status.st_size >= LOG_BYTES and os.path.samestat(status, os.stat(self.path)):
                with suppress(OSError):  # on a full disk, the old lines are lost
                    shutil.copy(self.path, f"{self.path}.1")
                self.target.seek(0)
                self.target.truncate()


_HANDLER = logging.StreamHandler(_LogStream())


@contextmanager
def one_write() -> Iterator[None]:
    """Write the lines that the block logs with one system call. The block must not wait for anything."""
    _HANDLER.stream.is_collecting = True
    try:
        yield
    finally:
        _HANDLER.stream.is_collecting = False
        with suppress(OSError, ValueError):  # as in `logging`, a log that cannot be written does not stop the node
            _HANDLER.flush()


class _OnceAMinute(logging.Filter):
    """A log filter that passes at most one record per minute."""

    _next = 0.0

    def filter(self, record: logging.LogRecord) -> bool:
        if time.monotonic() < self._next:
            return False
        self._next = time.monotonic() + 60
        return True


def configure_logging(log_format: str, level: int = logging.INFO) -> None:
    """Send every log line to standard error, as text or JSON. Call before libp2p is imported."""
    _HANDLER.stream.target, _HANDLER.stream.path = sys.stderr, os.environ.get("ZENMESH_ROTATE_LOG", "")
    _HANDLER.setFormatter(JsonFormatter() if log_format == "json" else TextFormatter())
    logging.basicConfig(level=logging.WARNING, handlers=[_HANDLER], force=True)
    LOGGER.setLevel(level)
    # Without a free file descriptor, each listener would log ten tracebacks a second.
    logging.getLogger("trio.serve_listeners").filters = [_OnceAMinute()]
    # No log format shows threads or processes, so skip them (see "Optimization" in the logging HOWTO).
    logging.logThreads = logging.logProcesses = logging.logMultiprocessing = False


def _repeats_a_task(record: TraceRecord) -> bool:
    """Return True if `record` only reports a lease that this node has borrowed switching between IDLE and BUSY.

    Such a record is redundant, because the task's own records contain the same information.
    """
    fields = record.fields
    borrowed = record.kind is TraceKind.LEASE and fields.get("side") in ("borrower", "both")
    return borrowed and {fields["was"], fields["state"]} == {"IDLE", "BUSY"}


class Reporting:
    """The node loop's `Reporter`, which sends trace records to the log and the trace file."""

    def __init__(self, trace_file: IO[str] | None = None) -> None:
        self._trace_file = trace_file
        self.offences: Counter[str] = Counter()

    def trace(self, record: TraceRecord, now: int) -> None:
        """Send a record to the log and the trace file."""
        kind = str(record.kind)
        level = logging.DEBUG if _repeats_a_task(record) else LEVELS[record.kind]
        if LOGGER.isEnabledFor(level):
            text = " ".join([f"{name}={value}" for name, value in record.fields.items()])
            entry = logging.LogRecord(LOGGER.name, level, "", 0, f"{kind} {text}", None, None)
            entry.trace = record
            LOGGER.handle(entry)  # `log` would search the stack for its caller
        self.write_line(now, kind, record.fields)

    @property
    def has_file(self) -> bool:
        return self._trace_file is not None

    def write_line(self, now: int, kind: str, fields: Mapping[str, object]) -> None:
        """Write a line to the trace file, if there is one.

        The line's wall-clock time is derived from `now`, the event's monotonic time, which may be slightly in the
        past.
        """
        if self._trace_file is not None:
            wall_ms = clock.wall_ms() - (clock.now() - now) // 1_000
            line = {"at_us": now, "wall_ms": wall_ms, "kind": kind, **fields}
            self._trace_file.write(dump_json(line, ascii_only=True) + "\n")

    def offence(self, peer: PeerId, offence: Offence, detail: str) -> None:
        """Count an offence. It is not logged here, because its trace record is logged separately."""
        self.offences[offence.value] += 1
