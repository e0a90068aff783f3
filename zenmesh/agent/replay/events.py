"""The entries of a task's history, and the keys that identify their steps.

A successful result is stored under its step's name, so its entry only marks its position. A failure is stored in its
entry. A name can be used again after a failure, so an entry identifies its step by a `Key`.
"""

from __future__ import annotations

from dataclasses import dataclass, field, fields
from operator import itemgetter
from typing import Any

# The name of each enclosing step and of the step itself, with the number of earlier uses of that name.
Key = tuple[tuple[str, int], ...]
Place = tuple[object, ...]
Scope = tuple[str, ...]  # the names of the enclosing steps

# Entries about a step.
OK = "ok"
ERROR = "error"
CANCELLED = "cancelled"  # by the function's own code
UNSTORED = "unstored"  # an exception that is not replayed, because its cause may have passed
STARTED = "started"  # a once-only step
ACTED = "acted"  # `Task.once` after a failure. A replay need not repeat the call, so it has no position
SKIPPED = "skipped"  # an attempt stopped waiting for the function to ask for this step
# Notes, which only `path_checks.py` and `warnings.py` use. They have no position.
CALLED = "called"  # a call or a model request has started
ASKED = "asked"  # the function has begun to wait for an answer or a message. `causes` are the results before that
CHANGED = "changed"  # a step has changed something that outlives it. See `captures/step_data.py`
WARNED = "warned"
DISPLACED = "displaced"  # an attempt has taken a path without this step: see `places.py`
NOTED = "noted"  # by a framework's adapter. `group` says what it is about
ONCE = "once"  # a call of `Task.once`: see `captures/actions.py`
# Entries about a cancellation handler.
REGISTERED = "registered"
WITHDRAWN = "withdrawn"
# Entries about the whole function.
SAVED = "saved"  # it called `Task.save`
RESUMED = "resumed"  # an attempt started from saved state, so it skips an unknown number of steps
FAILED = "failed"
STOPPED = "stopped"  # its node has ended it in order to retry the task, or the task has ended
DIVERGED = "diverged"  # a warning has stopped it, and a retry must follow the same history

EXCLUSIVE = "exclusive"  # a 0.11 worker would take another path, so it must not continue the task

RAISING = (ERROR, CANCELLED, UNSTORED)
CALL_GROUP = "call to "  # starts the group of a subtask, as opposed to that of a model request
# A 0.11 worker cannot read this as a key. It then fails before any step, with an error that quotes it.
_UNREADABLE_KEY = [["", "this task requires a lender with zenmesh 0.12 or newer"]]


@dataclass(eq=False, slots=True)
class Entry:
    """One event in a task's history."""

    kind: str
    key: Key = ()
    # For a failure, the steps whose failures caused it. Otherwise, those that were being handled.
    causes: list[str] = field(default_factory=list)
    error: dict[str, Any] | None = None  # see `stored_errors.py`
    traces: dict[str, Any] | None = None  # the effects of a failed step on its attempt, such as its writes
    seconds: float = 0  # how long a cancelled step had been running
    paths: str = ""  # a hash of the paths among a step's arguments
    is_answer: bool = False  # to a question
    is_concurrent: bool = False  # another step was in progress
    overtakes: bool = False  # it blocked the event loop, so it was delivered before the outcomes that were waiting
    group: str = ""  # describes the calls that can take each other's place, such as those to one agent type
    arguments: str = ""  # a hash of a named call's input, or those of a once-only action's data
    after: str = ""  # the step whose outcome preceded this one
    saved: str = ""  # a hash of the saved value that the function had read or written last before this step
    place: str = ""  # of a call, a once-only action or a wait: see `places.py`
    is_inserted: bool = False  # edited code has added the step, and receives its outcome outside the order
    is_sleep: bool = False
    began_before: str = ""  # the first other step that failed while this one was in progress
    is_lenient: bool = False  # the step has strict=False
    is_exact: bool = False  # `retry_rules.py` applies to this failure. It is false in those of 0.11 and earlier
    warning: dict[str, Any] | None = None  # see `warnings.py`
    # For the failure of the function or of an enclosing step:
    raised: list[str] = field(default_factory=list)  # the causes that have ended it, instead of being handled
    unreached: list[str] = field(default_factory=list)  # the values of `History.followers` that it did not ask for
    context: list[str] = field(default_factory=list)  # the steps in whose `except` blocks it was raised
    is_batch: bool = False  # it is an exception group
    is_final: bool = False  # it is a `Failed` with retry=False
    # For `earlier_retries.py`, and for a 0.11 worker:
    is_cautious: bool = False  # its exception must not be taken for a report of the failures that it collected
    is_strict: bool = False  # a once-only step that was followed by a fallback must not run again
    keeps_answered: bool = False  # a failure that an answer has followed is replayed
    # For a step:
    may_be_nested: bool = False  # the step began in a thread, perhaps of a step that a replay skips
    cancellations: int = 0  # how many the step's function has caught
    times: int = 1  # the number of consecutive uses that have failed in the same way

    @property
    def name(self) -> str:
        return self.key[-1][0]

    @property
    def is_failure(self) -> bool:
        return self.kind in (ERROR, CANCELLED)

    @property
    def is_action(self) -> bool:
        return self.kind in (STARTED, ACTED)

    def repeats(self, earlier: Entry) -> bool:
        """Return True if this is the same error as `earlier`, in the next use of the same step."""
        if self.kind != ERROR or earlier.kind != ERROR:
            return False
        return self.key == next_use(earlier.key, earlier.times) and self._content == earlier._content

    @property
    def _content(self) -> object:
        return self.causes, self.error, self.traces

    def to_json(self) -> dict[str, Any]:
        """Return the fields that do not have their default values."""
        if self.kind == EXCLUSIVE:
            return {"kind": EXCLUSIVE, "key": _UNREADABLE_KEY}
        return {
            name: value for name, default in _DEFAULTS.items() if (value := getattr(self, name)) and value != default
        }

    @classmethod
    def from_json(cls, data: dict[str, Any]) -> Entry:
        """The inverse of `to_json`. It ignores fields that a later release has added."""
        entry = cls(**{name: data[name] for name in _DEFAULTS.keys() & data})
        entry.key = () if entry.kind == EXCLUSIVE else tuple((str(name), int(use)) for name, use in entry.key)
        return entry


_DEFAULTS = {one.name: one.default for one in fields(Entry)}
_get_name = itemgetter(0)


def scope_of(key: Key) -> Scope:
    return tuple(map(_get_name, key[:-1]))


def next_use(key: Key, count: int) -> Key:
    return (*key[:-1], (key[-1][0], key[-1][1] + count))


def place_of(key: Key) -> Place:
    """Identify a use of a step independently of how often its enclosing steps have been tried."""
    return *map(_get_name, key), key[-1][1]
