"""A task's budget: its limits, what it has spent, and what is reserved for usage that is not yet reported."""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence
from typing import Protocol

from msgspec import Struct
from msgspec.structs import replace

from lending.protocol.borrower.records.attempt import Attempt, task_of
from lending.protocol.borrower.records.comparison import Comparison
from lending.protocol.borrower.records.task_settings import Terms
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.costs.spending import MAX_TOKENS, Allowance, Limits, Usage, dollars
from mesh.protocol.messages import Natural
from zenmesh.codes import Code, Coded

_UNLIMITED = Allowance()


class Reservation(Struct, frozen=True, array_like=True):
    """Budget set aside for spending that a run has not reported yet. The run's final usage report releases it.

    A turn also has a reservation for each change request that it has made. In that case, `run` is the ID of the
    request's task.
    """

    run: str
    tokens: Natural = 0
    micro_usd: Natural = 0

    @property
    def is_for_request(self) -> bool:
        return self.run == task_of(self.run)


class ConversationLimit(Struct, frozen=True, array_like=True):
    """The spending limit for a whole conversation, and the amount that earlier turns have used."""

    micro_usd: Natural
    spent: Natural = 0
    reserved: Natural = 0


class Record(Protocol):
    """The task fields that `Budget` uses."""

    id: str
    state: TaskState
    run: str
    max_tokens: int | None
    max_micro_usd: int | None
    conversation_limit: ConversationLimit | None
    usage: Usage
    subtask_tokens: int
    subtask_micro_usd: int
    reserved: tuple[Reservation, ...]
    comparison: Comparison | None
    terms: Terms

    def attempt_of(self, run: str) -> Attempt | None: ...


class Budget:
    """The view of a task's spending limits, usage and reservations. An amount of None means unlimited."""

    def __init__(self, task: Record) -> None:
        self._task = task

    # what is left

    @property
    def tokens_left(self) -> int | None:
        task = self._task
        if task.max_tokens is None:
            return None
        return max(0, task.max_tokens - task.usage.total - task.subtask_tokens)

    @property
    def micro_usd_left(self) -> int | None:
        own, conversation = self._own_left, self._conversation_left
        return conversation if own is None else own if conversation is None else min(own, conversation)

    @property
    def _own_left(self) -> int | None:
        if (most := self._task.max_micro_usd) is None:
            return None
        return max(0, most - self.micro_usd_spent)

    @property
    def _conversation_left(self) -> int | None:
        if (limit := self._task.conversation_limit) is None:
            return None
        return max(0, limit.micro_usd - limit.spent - limit.reserved - self.micro_usd_spent)

    @property
    def micro_usd_spent(self) -> int:
        return self._task.usage.micro_usd + self._task.subtask_micro_usd

    @property
    def micro_usd_reserved(self) -> int:
        return sum(one.micro_usd for one in self._task.reserved)

    @property
    def free(self) -> Allowance:
        """The part of the task's limits that is neither spent nor reserved for an earlier run."""
        task = self._task
        if task.max_tokens is None and task.max_micro_usd is None and task.conversation_limit is None:
            return _UNLIMITED
        left = Allowance(self.tokens_left, self.micro_usd_left)
        if not (held := self._held):
            return left
        free = left.after(Usage(sum(one.tokens for one in held), micro_usd=sum(one.micro_usd for one in held)))
        return Allowance(free.tokens, free.micro_usd)

    @property
    def used_up(self) -> str:
        """The spending limit that the task has reached, as text. Empty if it has reached none."""
        task = self._task
        if task.conversation_limit is not None and self._conversation_left == 0:
            return dollars(task.conversation_limit.micro_usd)
        if task.max_micro_usd is not None and self._own_left == 0:
            return dollars(task.max_micro_usd)
        if self.tokens_left == 0:
            return f"{task.max_tokens} tokens"
        return ""

    @property
    def limit_code(self) -> Code:
        """The error code for the limit that `used_up` describes."""
        if self._conversation_left == 0:
            return Code.CONVERSATION_LIMIT
        if self._own_left == 0:
            return Code.OUT_OF_DOLLARS
        return Code.OUT_OF_TOKENS

    @property
    def is_bound_by_conversation(self) -> bool:
        """True if the conversation's dollar limit, rather than the task's, determines how much the task may spend."""
        return self._conversation_left is not None and self._conversation_left == self.micro_usd_left

    def warnings(self) -> Iterator[Coded]:
        task = self._task
        for one in self._held:
            if one.is_for_request:
                continue
            if task.state is TaskState.CANCELLED and (one.run == task.run or task.comparison):
                continue  # its final usage report is on the way
            attempt = task.attempt_of(one.run)
            where = "an attempt" if attempt is None else f"the attempt at {attempt.swarm}"
            text = (
                f"{where} may have spent up to {_amount(one)} more than it reported, so that amount remains reserved"
            )
            yield Coded(Code.LIMIT_RESERVED, text)
        if (limit := task.conversation_limit) and self._conversation_left == 0:
            text = f"the conversation has reached its limit of {dollars(limit.micro_usd)}"
            if limit.reserved:
                text += f", including {dollars(limit.reserved)} reserved for an earlier turn"
            yield Coded(Code.CONVERSATION_LIMIT, f"{text}: raise --conversation-usd to continue")

    # reservations

    @property
    def is_all_reserved(self) -> bool:
        """True if all remaining budget is reserved. A new run must then wait for an earlier run's usage report."""
        if not self._task.reserved or self.used_up:
            return False
        return self.free.tokens == 0 or self.free.micro_usd == 0

    @property
    def allowance(self) -> Allowance | None:
        """The total that the current run may spend, including its reported usage. None if the task has no limit."""
        free, attempt = self.free, self._task.attempt_of(self._task.run)
        if free == _UNLIMITED or attempt is None:
            return None
        own = self._reservation(attempt.run)
        return Allowance(
            None if free.tokens is None else min(MAX_TOKENS, attempt.usage.total + own.tokens),
            None if free.micro_usd is None else min(MAX_TOKENS, attempt.usage.micro_usd + own.micro_usd),
        )

    def reserve(self, *, in_parts: bool = True, shared: Sequence[Limits] = ()) -> None:
        """Reserve half of the unreserved budget for the current run. The other half is kept for a retry.

        If `in_parts` is false, reserve all of the unreserved budget.

        `shared` lists what remains of each limit that the task shares with other runs, such as its parent's limit.
        Even if nothing remains of those limits, the run gets enough to start one model request. Without this minimum,
        a parent task could starve its subtasks by holding a reservation while it waits for them.
        """

        def part(free: int | None, others_leave: list[int | None]) -> int:
            if not (free and in_parts):
                return free or 0
            least = min(left for left in (free, *others_leave) if left is not None)
            return max(1, least - least // 2)

        if (free := self.free) != _UNLIMITED:
            own = self._reservation(self._task.run)
            tokens = part(free.tokens, [left.tokens for left in shared])
            cost = part(free.micro_usd, [left.micro_usd for left in shared])
            self._keep(Reservation(own.run, max(own.tokens, tokens), max(own.micro_usd, cost)))

    def count(self, attempt: Attempt, more: Usage) -> None:
        """Add newly reported usage, and deduct it from the run's reservation."""
        attempt.usage += more
        self._task.usage += more
        own = self._reservation(attempt.run)
        self._keep(Reservation(own.run, max(0, own.tokens - more.total), max(0, own.micro_usd - more.micro_usd)))

    def release(self, run: str) -> bool:
        """Release the reservation of a run that has reported its final usage. Return False if it had none."""
        before = self._task.reserved
        self._keep(Reservation(run))
        return self._task.reserved != before

    def hold_for(self, request: Record, *, is_open: bool) -> bool:
        """Reserve enough of this turn's budget to cover everything that a change request may still spend.

        Return True if the reservation changed.
        """
        before, left = self._task.reserved, Budget(request)
        unreported = sum(one.tokens for one in request.reserved), left.micro_usd_reserved
        amounts = (left.tokens_left or 0, left.micro_usd_left or 0) if is_open else unreported
        self._keep(Reservation(request.id, *amounts))
        return set(self._task.reserved) != set(before)

    @property
    def _held(self) -> list[Reservation]:
        """The reservations of all runs except the run that is in progress."""
        task = self._task
        is_at_owner = bool(task.terms.owner) and task.state is TaskState.QUEUED  # a hosted request is waiting there
        working = task.run if task.state is TaskState.RUNNING or is_at_owner else None
        return [one for one in task.reserved if one.run != working]

    def _reservation(self, run: str) -> Reservation:
        return next((one for one in self._task.reserved if one.run == run), Reservation(run))

    def _keep(self, new: Reservation) -> None:
        kept = [one for one in self._task.reserved if one.run != new.run]
        if new.tokens or new.micro_usd:
            kept.append(new)
        self._task.reserved = tuple(kept)

    # the limit of its conversation

    def count_turns(self, earlier: Sequence[Record]) -> None:
        """Deduct the spending and reservations of the `earlier` turns from the conversation's limit.

        The spending of turns that have since been removed still counts.
        """
        if (limit := self._task.conversation_limit) is None:
            return
        spent = max(limit.spent, _spent_by(earlier))
        self._task.conversation_limit = replace(limit, spent=spent, reserved=_reserved_by(earlier))

    def count_replaced(self, last: Record) -> None:
        """Carry over the spending of an old conversation that this conversation replaces.

        `last` is the old conversation's last turn. Any budget that was still reserved there counts as spent, because
        later usage reports will not reach this conversation.
        """
        if (limit := self._task.conversation_limit) is None:
            return
        spent = _spent_by([last]) + _reserved_by([last])
        if last.conversation_limit is not None:
            spent += last.conversation_limit.reserved
        self._task.conversation_limit = replace(limit, spent=spent)

    def count_removed(self, turns: Sequence[Record], removed: Container[str]) -> None:
        """Record the conversation's spending in this turn, so that the total survives the removal of other turns.

        Amounts reserved for the `removed` turns are counted as spent, because their actual usage can no longer be
        recorded.
        """
        if (limit := self._task.conversation_limit) is None:
            return
        unreported = _reserved_by([turn for turn in turns if turn.id in removed])
        self._task.conversation_limit = replace(limit, spent=_spent_by(turns) + unreported - self.micro_usd_spent)


def _spent_by(turns: Sequence[Record]) -> int:
    """Return the total cost of these turns, in millionths of a dollar.

    The total also covers earlier turns that have been removed, because each turn records how much was spent before
    it.
    """
    spent = sum(Budget(turn).micro_usd_spent for turn in turns)
    for turn in turns:
        if turn.conversation_limit is not None:
            spent = max(spent, turn.conversation_limit.spent + Budget(turn).micro_usd_spent)
    return spent


def _reserved_by(turns: Sequence[Record]) -> int:
    return sum(Budget(turn).micro_usd_reserved for turn in turns)


def _amount(reservation: Reservation) -> str:
    amounts = []
    if reservation.tokens:
        amounts.append(f"{reservation.tokens:,} tokens")
    if reservation.micro_usd:
        amounts.append(dollars(reservation.micro_usd))
    return " and ".join(amounts)
