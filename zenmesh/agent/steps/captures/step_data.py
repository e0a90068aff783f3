"""Stops a replay in which a step captures other data than before, or which skips a step that changed data.

The hashes of what a step captures are stored with its result. A change is rare, so it is noted in the history.
Another branch of the function may have made that change while the step was running. The note therefore has the
hashes from after the step, and a replay continues if its variables reach those values too.
"""

from __future__ import annotations

import re
import zlib
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import cached_property
from pathlib import Path
from types import CodeType

from zenmesh.agent.attempt.lifetime import Attempt
from zenmesh.agent.common.program import own_frames, register_program
from zenmesh.agent.replay.events import CHANGED, Entry, Key
from zenmesh.agent.replay.remedies import Remedy
from zenmesh.agent.replay.replay import Replay
from zenmesh.agent.steps.captures import output_files
from zenmesh.agent.steps.captures.hashing import UNKNOWN, Digest, Hasher
from zenmesh.agent.steps.captures.ownership import SCALARS, ProcessObjects
from zenmesh.agent.steps.captures.variables import GlobalsFinder, Role, StepFinder, Variable, find_code, has_no_data
from zenmesh.codes import Code, Coded

_MAX_HASHES = 34  # fit into a step's `captures`. Any further variables share the last one
_MAX_RUNS = 8  # of one step whose changes a note tells apart
_TASK_ID = re.compile("[0-9a-f]{32}")
_ENCLOSING = "the enclosing step"
_OTHERS = "one of its variables"
_RESULT, _ANY = "result", "any"  # the other keys of a note are the numbers of the uses that have failed
_ALWAYS = ""  # instead of the hash after a change that no replay can repeat
_OF_0_11 = "?"  # instead of one that cannot be compared

Changes = dict[str, str]  # the hash of each changed variable, by its description

SESSION_STATE: Changes = {"the session's state, or read it while other code changed it": _ALWAYS}


class Captures:
    """What the steps of one attempt share."""

    def __init__(self, attempt: Attempt, replay: Replay, directories: Mapping[str, Path], key: str) -> None:
        self.attempt = attempt
        self.replay = replay
        self.process = ProcessObjects()
        self.globals = GlobalsFinder(self.process)
        self.agent_code: CodeType | None = None
        # How many outcomes each step and the function have received, at any depth.
        self.outcomes: defaultdict[Key, int] = defaultdict(int)
        self.starts = 0
        self.latest: dict[str, Digest] = {}  # by variable: its hash when a step that uses it last started
        self.watched: dict[StepData, None] = {}  # the replayed steps whose changes other code has yet to repeat
        self._directories = directories
        self._key = key
        self._callers: dict[int, CodeType] = {}
        self._agent_globals: dict[str, object] = {}
        replay.on_outcome = self._on_outcome

    @cached_property
    def out(self) -> Path:
        return self._directories["out"]

    @cached_property
    def hasher(self) -> Hasher:
        paths = {str(path): f"<{role}>" for role, path in self._directories.items()}
        # The default key is the ID of the first task, which a retry keeps.
        ids = [self.attempt.task_id, *filter(_TASK_ID.fullmatch, [self._key])]
        return Hasher(self.process, paths | dict.fromkeys(ids, "<id>"))

    def begin(self, agent: object) -> None:
        """Note the agent's function."""
        if (function := find_code(agent)) is not None:
            register_program(function.__module__)
            self.agent_code = function.__code__
            self.process.add_agent(agent)
            self._agent_globals = function.__globals__

    def inspect_caller(self) -> None:
        """Note the globals that the code around a step reads."""
        places = [(frame.f_code, frame.f_globals) for frame in own_frames()]
        if self.agent_code is not None:
            places.append((self.agent_code, self._agent_globals))
        for code, namespace in places:
            if id(code) not in self._callers:
                self._callers[id(code)] = code
                self.process.add_globals(namespace)
                self.globals.visit_code(code, namespace, {})

    def count_outcomes_outside(self, key: Key) -> int:
        return self.outcomes[()] - self.outcomes[key]

    def _on_outcome(self, key: Key) -> None:
        for length in range(len(key) + 1):
            self.outcomes[key[:length]] += 1
        digests: dict[int, Digest] = {}
        for data in list(self.watched):  # before this outcome lets a branch change more
            data.sample(digests)


class StepData:
    """The data of one call of `Task.step` or `Task.once`.

    A step with strict=False has no `function`. With `is_tool`, only the function's changes to globals count, because
    an adapter compares and restores the rest.
    """

    def __init__(
        self,
        shared: Captures,
        name: str,
        function: object,
        args: Sequence[object] = (),
        uncompared: Sequence[object] = (),
        *,
        is_once: bool,
        is_tool: bool = False,
        note: str = "",
    ) -> None:
        self._shared, self._replay, self._name, self._is_once = shared, shared.replay, name, is_once
        self._variables: dict[str, Variable] = {}  # by description
        self._before: dict[str, Digest] = {}
        self._inputs: dict[str, str] = {}  # the stored hashes, by variable
        self._values: dict[str, tuple[object, Digest]] = {}  # when the step was called, except for globals
        self._function = ""  # a hash that tells apart the ordinary steps that share a name
        self._note_name = note or name
        self._is_checked = function is not None
        self._is_compared = self._is_checked and not is_tool
        self._key: Key = ((name, 0),)
        self._has_run = False
        self._expected: dict[str, Changes] = {}  # the recorded changes that this attempt has not seen, like a note's
        self._own_change = ""  # the variable that the function has evidently changed itself
        if function is not None and (self._replay.current_key or not has_no_data(function, args)):
            with shared.attempt.changes:
                self._inspect(function, args, uncompared, is_tool)
        self._seen_at = self._count_events()

    def _inspect(self, function: object, args: Sequence[object], uncompared: Sequence[object], is_tool: bool) -> None:
        (shared := self._shared).inspect_caller()
        finder = StepFinder(shared.process)
        finder.visit_step(function, args, uncompared)
        if not is_tool and (outer := self._replay.current_key):
            self._inputs[_ENCLOSING] = _hash(outer[-1][0])
        for variable in finder.variables:  # the list grows
            if variable.role is not Role.GLOBAL and not is_tool:
                value, functions = variable.read(), list[object]()
                name = self._add(variable, digest := shared.hasher.digest(value, functions))
                self._values[name] = value, digest
                if variable.role is Role.CAPTURED:
                    self._inputs[name] = digest.stored
                for one in functions:
                    finder.visit_stored(variable.name, one)
        if finder.functions and not (is_tool or self._is_once):
            self._function = _hash(repr(sorted(finder.functions)))
        for variable in _find_shared_globals(finder.variables, shared.globals.variables):
            self._add(variable, shared.hasher.digest_contents(variable.read()))
        shared.starts += 1
        shared.latest |= self._before

    def _add(self, variable: Variable, digest: Digest) -> str:
        kind = "the global" if variable.role is Role.GLOBAL else "the variable"
        name = f"its {variable.name}" if " " in variable.name else f"{kind} {variable.name!r}"
        while name in self._variables:  # of another function or object
            name += " "
        self._variables[name], self._before[name] = variable, digest
        return name

    def _digest(self, name: str, known: dict[int, Digest] | None = None) -> Digest:
        variable, hasher = self._variables[name], self._shared.hasher
        if variable.role is Role.GLOBAL:
            return hasher.digest_contents(variable.read())
        value = variable.read()
        if type(value) in SCALARS and value is self._values[name][0]:
            return self._values[name][1]
        if known is None or type(value) in SCALARS:
            return hasher.digest(value)
        return known.get(id(value)) or known.setdefault(id(value), hasher.digest(value))

    def _count_events(self) -> tuple[int, int]:
        return self._shared.outcomes[()], self._shared.starts

    # what it captures

    @cached_property
    def captures(self) -> str:
        """The hash of the code, and then those of each variable's name and value."""
        if not self._inputs:
            return ""
        hashes = (label + digest for label, (_, digest) in self._labelled.items())
        return "".join([self._replay.store.code, ":", *hashes])

    @property
    def record(self) -> str:
        """What is stored with the step's result: the hash of its function, if it has one, and then `captures`."""
        if not self._function:
            return self.captures
        return f"{self._function}.{self.captures or self._replay.store.code}"

    @cached_property
    def _labelled(self) -> dict[str, tuple[str, str]]:
        """The name and the hash of each variable, by a hash of its name."""
        inputs = list(self._inputs.items())
        if len(inputs) > _MAX_HASHES:
            inputs[_MAX_HASHES - 1 :] = [(_OTHERS, _hash(repr(inputs[_MAX_HASHES - 1 :])))]
        labelled: dict[str, tuple[str, str]] = {}
        for name, digest in inputs:
            salted = name
            while (label := _hash(salted)[:3]) in labelled:
                salted += "+"
            labelled[label] = name, digest
        return labelled

    def compare(self, stored: str, *, is_unfinished: bool = False) -> None:
        """Stop the task if the step has other data than when `stored` was its `record`.

        An edit may change that data, unless it has already stopped the task, or the step's action `is_unfinished`.
        """
        if not self._is_compared or stored == self.record:
            return
        code, _, hashes = stored.partition(":")
        function, _, code = code.rpartition(".")
        is_edited = code != self._replay.store.code
        if function not in ("", self._function) and not is_edited:
            text = (
                f"step {self._name!r} ran another function in an earlier attempt, whose result it would receive. Give"
                " the step of each function its own name, and choose between functions in a step"
            )
            self._replay.stop(Coded(Code.OUTCOME_CHANGED, text))
        if not hashes:
            return
        is_edited &= not is_unfinished
        earlier = {hashes[start : start + 3]: hashes[start + 3 : start + 7] for start in range(0, len(hashes), 7)}
        if earlier.get(_hash(_ENCLOSING)[:3]) != self._inputs.get(_ENCLOSING):
            text = (
                f"the name {self._name!r} was already used inside another step, whose result it would receive. Add"
                f' what tells them apart to the name, as in `f"{self._name} {{month}}"`'
            )
            self._stop(text, is_edited)
        for label, (name, digest) in self._labelled.items():
            value = self._values[name][0] if name in self._values else None
            if name != _ENCLOSING and self._shared.hasher.differs(earlier.get(label, UNKNOWN), digest, value):
                text = (
                    f"step {self._name!r} uses {name.strip()}, which had another value in an earlier attempt. Compute"
                    f' that value in a step of its own, as in `{self._show(name)} = task.step("choose", ...)`'
                )
                way_out = "" if self._is_once else ", or pass strict=False if it does not matter"
                if type(value) is dict:
                    way_out += f". If only its order varies, use `dict(sorted({self._show(name)}.items()))`"
                self._stop(f"{text}{way_out}. If it is a credential, read it inside the step's function", is_edited)

    def _stop(self, text: str, is_edited: bool) -> None:
        if not is_edited or any(text in texts for texts in self._replay.history.stops.values()):
            self._replay.stop(Coded(Code.OUTCOME_CHANGED, text))

    def _show(self, name: str) -> str:
        return one.name if (one := self._variables.get(name)) and " " not in one.name else "value"

    # what it changes

    @property
    def _use(self) -> str:
        return str(self._key[-1][1])

    def watch(self, key: Key) -> None:
        """Load the changes that this step made in earlier attempts. Requires the lock and the history."""
        self._key, self._has_run, self._own_change = key, False, ""
        recorded = self._read_note() if self._is_checked else {}
        self._expected = {run: dict(recorded[run]) for run in (_RESULT, _ANY, self._use) if run in recorded}
        if self._expected:
            self._shared.watched[self] = None

    def sample(self, known: dict[int, Digest]) -> None:
        """Stop expecting the recorded changes that other code has already repeated in this attempt."""
        for changes in self._expected.values():
            for name, after in list(changes.items()):
                if after == _OF_0_11:
                    is_repeated = any(self._digest(one, known) != old for one, old in self._before.items())
                elif output_files.is_file(name):
                    is_repeated = output_files.is_present(self._shared.out, name, after)
                else:
                    is_repeated = name in self._variables and self._digest(name, known).short == after
                if is_repeated:
                    del changes[name]
        if not any(self._expected.values()):
            self._shared.watched.pop(self, None)

    @contextmanager
    def running(self) -> Iterator[Changes]:
        """Note the changes of the step's function. Yield a dictionary for those that the caller finds."""
        shared = self._shared
        self._has_run, outcomes = True, shared.count_outcomes_outside(self._key)
        shared.watched.pop(self, None)
        if self._before and self._seen_at != self._count_events():
            with shared.attempt.changes:
                self._before = {name: self._digest(name) for name in self._before}
                shared.latest |= self._before
        self._seen_at = -1, -1
        changes: Changes = {}
        files = output_files.list_files(shared.out) if self._is_checked else None
        try:
            yield changes
        finally:
            if files is not None:
                changes |= output_files.describe_written(shared.out, files)
            if self._before or changes or self._note_name in self._replay.history.changes:
                with shared.attempt.changes:
                    self._finish_run(changes, is_alone=outcomes == shared.count_outcomes_outside(self._key))

    def _finish_run(self, changes: Changes, *, is_alone: bool) -> None:
        after = {name: new for name, old in self._before.items() if (new := self._digest(name)) != old}
        if is_alone:
            self._own_change = next((one for one in after if self._shared.latest[one] == self._before[one]), "")
        self._note({name: digest.short for name, digest in after.items()} | changes)

    def find_changed(self) -> list[str]:
        """Describe the variables that have changed since the call began."""
        with self._shared.attempt.changes:
            return [name for name, old in self._before.items() if self._digest(name) != old]

    def _read_note(self) -> dict[str, Changes]:
        if (entry := self._replay.history.changes.get(self._note_name)) is None or not entry.group:
            return {}
        return entry.traces or {_ANY: {entry.group: _OF_0_11 if entry.causes else _ALWAYS}}

    def _note(self, changes: Changes) -> None:
        earlier = self._read_note()
        runs = {run: one for run, one in (earlier | {_RESULT: changes, self._use: changes}).items() if one}
        if len(runs) > _MAX_RUNS:
            runs = {_ANY: dict.fromkeys(next(iter(runs.values())), _ALWAYS)}
        elif _ANY in earlier:
            runs = earlier
        if runs != earlier and self._replay.store.is_loaded:
            what = next((name for one in runs.values() for name in one), "")
            self._replay.store.note(Entry(CHANGED, ((self._note_name, 0),), traces=runs, group=what))

    @contextmanager
    def checking(self) -> Iterator[None]:
        """When the step has its outcome, report a change that it has made, or that this attempt has skipped."""
        has_result = False
        try:
            yield
            has_result = True
        finally:
            if self._expected and not self._has_run:
                with self._shared.attempt.changes:
                    self.sample({})
                    self._shared.watched.pop(self, None)
            if (self._own_change or self._expected) and not self._shared.attempt.is_stopping:
                self._report(_RESULT if has_result else self._use)

    def _report(self, run: str) -> None:
        if self._own_change:
            problem = f"step {self._name!r} changed {self._own_change.strip()}, so a replay would have to stop"
            self._replay.warnings.foresee(Coded(Code.CHANGE_LOST, f"{problem}. {self._advise(self._own_change)}"))
        elif not self._has_run and (lost := [*self._expected.get(run, ()), *self._expected.get(_ANY, ())]):
            problem = f"step {self._name!r} changed {lost[0].strip()}, and this replay has skipped it"
            remedy = Remedy("continue without the step's change") if self._is_once else None  # it cannot run again
            self._replay.stop(Coded(Code.CHANGE_LOST, f"{problem}. {self._advise(lost[0])}"), remedy=remedy)

    def _advise(self, name: str) -> str:
        line = f"{self._show(name)} = task.step({self._name!r}, ...{', once=True' * self._is_once})"
        advice = f"Leave it unchanged inside the step, and return a new value or a changed copy, as in `{line}`"
        if output_files.is_file(name):
            advice = "Return the file's contents instead, and write the file after the step"
        elif name.startswith("its environment variable"):
            advice = "Return its value instead, and set it after the step"
        elif "." in name:
            advice += (
                ". If it belongs to a client or a cache, and no later result depends on it, mark that class with"
                " `@zenmesh.contrib.not_stored`"
            )
        return advice if self._is_once else f"{advice}. If nothing depends on it, pass strict=False"


def _find_shared_globals(inside: Sequence[Variable], outside: Sequence[Variable]) -> Iterator[Variable]:
    """Yield the globals that the code around a step reads, if the step can reach them too."""
    if not outside:
        return
    roots = [one.root or one for one in inside]
    places, objects = {one.place for one in roots}, {id(one.read()) for one in roots}
    for variable in outside:
        value = (root := variable.root or variable).read()
        if (root.place is not None and root.place in places) or (type(value) not in SCALARS and id(value) in objects):
            yield variable


def _hash(text: str) -> str:
    return f"{zlib.crc32(text.encode(errors='replace')) & 0xFFFF:04x}"
