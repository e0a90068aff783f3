"""The objects that implement the methods of one `Task`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any

from zenmesh.agent.attempt.directories import Directories
from zenmesh.agent.attempt.hooks import Hooks
from zenmesh.agent.attempt.lifetime import Attempt
from zenmesh.agent.attempt.step_requests import Answer, StepRequests
from zenmesh.agent.attempt.stream import Recording, Stream
from zenmesh.agent.attempt.suspension import Suspension
from zenmesh.agent.common.waiting import Runner
from zenmesh.agent.conversion.round_trip import Encoded
from zenmesh.agent.errors import Failed
from zenmesh.agent.replay.events import Key
from zenmesh.agent.replay.replay import Replay
from zenmesh.agent.steps.captures.actions import ActionRecords
from zenmesh.agent.steps.captures.ownership import is_credential
from zenmesh.agent.steps.captures.step_data import Captures
from zenmesh.agent.steps.name_claims import StepNames
from zenmesh.agent.steps.once import OnceActions
from zenmesh.agent.steps.shifted_numbers import ShiftedNumbers
from zenmesh.agent.steps.step_inspection import ItemTexts
from zenmesh.agent.steps.step_results import split_arguments
from zenmesh.codes import Code, Coded


class TaskContext:
    """What the steps, calls, questions and sleeps of one attempt share. `message` is the node's `task` message."""

    def __init__(
        self, attempt: Attempt, message: dict[str, Any], hooks: Hooks, directories: Directories, *, has_state: bool
    ) -> None:
        self.attempt = attempt
        self.hooks = hooks
        self.directories = directories
        self.requests = StepRequests(attempt)
        if "session_state" in message:
            self.requests.begin_session(message["session_state"])
        is_cleanup = message.get("cleanup", False)
        self.replay = Replay(attempt, self.requests, hooks.patience_s, has_state=has_state, is_cleanup=is_cleanup)
        self.is_hosted: bool = message.get("hosted", False)
        self.is_request: bool = message.get("request", False)  # of another swarm, to a hosted agent
        self.is_strict = True  # the default for ordinary steps
        self.has_history: bool = message.get("has_history", False)  # if false, it may still have one
        # None if a 0.11 node has accepted or run the task. Every attempt then ignores all hints, as that node does.
        self.input_hints: str | None = message.get("hints")
        self.typed_result: Encoded | None = None  # what a typed function has returned
        self.item_texts = ItemTexts()
        self.once = OnceActions(attempt, hooks)
        self.names = StepNames(attempt.changes)
        self.shifted_numbers = ShiftedNumbers(self.replay, self.requests)
        self.suspension = Suspension(attempt, hooks.idle_s, self._may_suspend)
        self.stream = Stream(attempt.send)
        self.failed_writes: dict[str, Recording] = {}  # by the name of a step that has raised
        self.has_unordered_result = False  # the function has received a result that its history lacks
        self.captures = Captures(attempt, self.replay, directories, message["key"])
        variables = self.replay.checks.variables
        variables.prepare, variables.hash_value = self.captures.inspect_caller, self._hash_variable
        variables.differs = lambda *compared: self.captures.hasher.differs(*compared)
        self.actions = ActionRecords(self.replay, has_state=has_state)
        self.show_session_state: Callable[[], object] = str
        self.state_uses: Counter[Key] = Counter()  # how often each step has used `session.state`; () is the function
        self._has_state = has_state

    def number_name(
        self, name: str, runner: Runner, hash_data: Callable[[], str] | None = None, *, is_strict: bool = True
    ) -> str:
        """Return the name for an ordinary step or an unnamed question. See `StepNames.number`."""
        replay = self.replay
        if not replay.may_number(runner):
            return name
        if replay.history.has_earlier_failures:  # the steps after those are stored under the names that they had
            numbered = self.names.number(name, None)
        elif is_strict:
            numbered = self.names.number(name, hash_data)
        else:  # its data is not compared, so a retry must not take `report("failed")` for `report("done")`
            numbered = self.names.number(f"{name[:230]} (on error)" if replay.causes.being_handled() else name, None)
        if numbered != name:
            replay.when_loaded(replay.store.exclude_previous_release)
        return numbered

    def use_input_hints(self) -> str | None:
        """Return the input's hints, and keep a task that makes progress with them from continuing without them."""
        self.replay.uses_input_hints = bool(self.input_hints)
        return self.input_hints

    def use_hints(self, stored: Answer) -> str:
        """Return the hints of a stored result, answer or message. If there are any, exclude 0.11 workers."""
        if self.input_hints is None or not (hints := stored.get("hints", "")):
            return ""
        self.replay.when_loaded(self.replay.store.exclude_previous_release)
        return str(hints)

    def check_same(
        self, name: str, stored: Answer, kind: str, arguments: str, way_out: str = "", args: Sequence[object] = ()
    ) -> None:
        """Stop the task if a stored step is the outcome of other input than `args`, or of another kind of step."""
        if stored.get("kind", "step") != kind:
            problem = f"an earlier attempt used the name {name!r} for another kind of step: give this one a new name"
            self.attempt.abort(Failed(problem, retry=False))
            self.attempt.check()
        if split_arguments(stored)[0] != arguments:
            problem = f"an earlier attempt stored the step {name!r} with different arguments"
            self.replay.refuse_outcome(Coded(Code.OUTCOME_CHANGED, f"{problem}. {self._advise(way_out, args)}"))

    def _advise(self, way_out: str, args: Sequence[object]) -> str:
        advice = 'Compute whatever varies in a step of its own, as in `now = task.step("now", time.time)`'
        if self._has_state and self.replay.uses_saved_state:  # strict=False would let it do that work twice
            return f"The task has resumed from `task.saved`, so skip the work that is saved there. {advice}"
        if any(type(one) is str and self.attempt.task_id in one for one in args):
            advice = f"`task.id` changes in a retry, so pass `task.key` instead. {advice}"
        return f"{advice}{way_out}. If a new release has changed their fields or default values, restore those"

    def _hash_variable(self, name: str, value: object) -> str:
        return "" if is_credential(name) else self.captures.hasher.digest(value).stored

    def _may_suspend(self) -> bool:
        return not self.once.in_progress and self.replay.is_stored()
