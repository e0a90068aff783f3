"""Task submission: validates requests, deduplicates by key, continues conversations and enforces limits."""

from __future__ import annotations

import dataclasses
import math
import re
from collections.abc import Callable, Mapping, Sequence

from msgspec import Raw
from msgspec.structs import replace

from consensus.governance.actions import Priority
from lending.protocol.borrower.api.derivation import charge_to, derive, derive_replacement
from lending.protocol.borrower.api.failures import has_steps_to_undo
from lending.protocol.borrower.api.plan_step_inputs import changed_inputs, step_key
from lending.protocol.borrower.api.replies import Refused, refusable
from lending.protocol.borrower.api.same_input import has_acted_for_other_work, may_have_acted, reuse_work
from lending.protocol.borrower.api.service import BorrowerState, TaskService
from lending.protocol.borrower.leases.offers import Requirements, milli, unknown_swarm
from lending.protocol.borrower.notices import Attached, CheckSubmitted
from lending.protocol.borrower.records.comparison import Comparison
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.records.task_settings import MAX_SUBTASKS, NO_TERMS, Terms
from lending.protocol.borrower.records.views.conversation import no_history
from lending.protocol.borrower.records.views.review import Proposed, judged_turn
from lending.protocol.borrower.scheduling.continuations import CHECKPOINT_WITHIN
from lending.protocol.borrower.scheduling.queue import requirements_of
from lending.protocol.borrower.sessions.admission import add_superseding, check_session, is_final
from lending.protocol.borrower.steps.started_limits import payers, subtasks_left
from lending.protocol.borrower.steps.starts import detach, lenders_above, may_use_open_agents
from lending.protocol.borrower.task_socket.deadlocks import Deadlocks
from lending.protocol.coding.borrower.conversations.chats import chat_of
from lending.protocol.coding.borrower.conversations.requested import add_request_outcomes
from lending.protocol.commands.plan_commands import PlanStep
from lending.protocol.commands.priorities import lease_priority
from lending.protocol.commands.task_commands import (
    PRIORITIES,
    AgentHistory,
    TaskItem,
    TaskOptions,
    TaskState,
    TaskSubmit,
    TaskSubmitMany,
)
from lending.protocol.costs.spending import Limits, dollars, micro_usd
from lending.protocol.effects.agent_io import Ability, Project
from lending.protocol.effects.archive_io import SESSION_PREFIX, Search, subtask_prefix
from lending.protocol.messages.packed_options import MAX_PACKED
from lending.protocol.messages.task_messages import MAX_VALUE, TEXT_ONLY, Checkpoint, Remark, ReviewState
from mesh.protocol.commands import Failure, FailureKind
from mesh.protocol.core.names import swarm_named
from mesh.protocol.core.service import OnCommand
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId, SwarmId, sha256
from wire.time import MILLISECOND, SECOND, Instant
from wire.types import MIB
from zenmesh import results
from zenmesh.codes import Code, Coded
from zenmesh.common.checker import CHECKER
from zenmesh.common.keys import is_default_key
from zenmesh.common.settings import Derived
from zenmesh.tracing.headers import normalize_headers

MAX_QUEUE = 10_000
MAX_BYTES = 192 * MIB  # the limit on inputs and results in memory, which must all fit in a snapshot
RESERVE_TASKS, RESERVE_BYTES = 10_000, 32 * MIB  # beyond those limits, for the tasks that open tasks submit
MAX_BATCH_BYTES = 16 * MIB  # a batch waits when memory holds this much
BY_OWNER = "review-"  # the ID prefix of the steering message with which a project's owner sends a change back
_FAULTS = 20  # the maximum number of a plan's errors that are reported
_FAILED_TURNS = 100  # the maximum number of consecutive failed turns to search for a successful one

_REPEATABLE = (TaskState.FAILED, TaskState.CANCELLED)
_EVICTED = Coded(
    Code.KEY_REUSED,
    "a task that is no longer archived had the same key but a different request, and started a once-only action."
    " Repeat its request exactly, or use another key to submit a new task",
)
_CHOOSES = re.compile(rb"\s*/(model|effort) +([A-Za-z0-9][!-~]{0,127})\s*")  # a command of coding agents


class Submission(TaskService):
    """Handles `task/submit` and `task/submit-many`, both from clients and from tasks that submit subtasks."""

    def __init__(
        self, borrower: BorrowerState, deadlocks: Deadlocks, would_expose: Callable[[PeerId, str], bool]
    ) -> None:
        super().__init__(borrower)
        self._deadlocks = deadlocks
        self._would_expose = would_expose
        # Returns the earlier change requests with a key, whose accepted changes a follow-up starts from.
        self.followed_by: Callable[[str], tuple[Proposed, ...]] = lambda key: ()
        # Assigns a new turn to a change request, given its conversation's earlier turns, oldest first.
        self.assign_request: Callable[[Task, Sequence[Task]], None] = lambda task, earlier: None
        # Returns True if it has passed a client's submission on to the fleet. Raises Refused.
        self.divert: Callable[[int, TaskSubmit | TaskSubmitMany, Instant, Outbox], bool] = lambda *_: False

    def commands(self) -> Mapping[type, OnCommand]:
        return dict.fromkeys((TaskSubmit, TaskSubmitMany), refusable(self._on_request))

    def _on_request(self, request_id: int, operation: TaskSubmit | TaskSubmitMany, now: Instant, out: Outbox) -> None:
        if self.divert(request_id, operation, now, out):
            return
        if isinstance(operation, TaskSubmit):
            self.submit(request_id, operation, now, out)
        else:
            self.submit_many(request_id, operation, now, out)

    def submit(
        self, request_id: int, operation: TaskSubmit, now: Instant, out: Outbox, parent: Task | None = None
    ) -> None:
        ((task, warning),) = self._accept(operation, [_item_of(operation)], parent, now, out)

        def row(then: Instant) -> results.TaskInfo:
            return self._answers.row(self._answers.fetch(task, then), then, warning=warning)

        until = now + operation.wait_s * SECOND
        self._tasks.waiters.add(request_id, [task], until, self._answers.later(request_id, row), now, out)

    def submit_many(
        self, request_id: int, operation: TaskSubmitMany, now: Instant, out: Outbox, parent: Task | None = None
    ) -> None:
        accepted = self._accept(operation, operation.items, parent, now, out)
        rows = [self._answers.row(task, now, results=False, warning=warning) for task, warning in accepted]
        self._answers.reply(request_id, results.TaskList(tasks=rows), now, out)

    def call(self, options: TaskSubmit, parent: Task, now: Instant, out: Outbox) -> Task:
        """Queue the subtask for a `task.call`, or return the one that has its key. Raises Refused."""
        return self._accept(options, [_item_of(options)], parent, now, out, is_step=True)[0][0]

    def start(self, options: TaskSubmit, starter: Task, now: Instant, out: Outbox) -> Task:
        """Queue the task for a `task.start`, or return the one that has its key. Raises Refused."""
        once = dataclasses.replace(options, rerun=False)
        return self._accept(once, [_item_of(options)], starter, now, out, is_step=True, is_detached=True)[0][0]

    def host(self, options: TaskSubmit, prepare: Callable[[Task], None], now: Instant, out: Outbox) -> Task:
        """Queue the task for a request to a hosted agent. `prepare` changes it before any check. Raises Refused."""
        return self._accept(options, [_item_of(options)], None, now, out, prepare=prepare)[0][0]

    def check_new(self, task: Task, now: Instant) -> None:
        """Raise Refused unless a task that was built elsewhere can run, and fits within the node's limits."""
        self._admit(TaskOptions(), [task], now)

    def next_turn(
        self, last: Task, remarks: Sequence[Remark], plan: bool, now: Instant, out: Outbox, is_accepted: bool = False
    ) -> Task:
        """Queue the turn that follows `last`, with the first steering message as its prompt. Raises Refused.

        The new turn inherits the files and limits of `last`. The new turn also starts from the changes that the agent
        made in `last`. Those changes are not merged with the user's edits, because no client is involved.
        `is_accepted` means that the messages have been acknowledged, so a full queue or archive must not drop them.
        """
        origin, short = self._tasks.continuations.origin(last), last.id[:8]
        saved = origin.result_files is None or (origin.checkpoint and origin.checkpoint.changes)
        if last.files is not None and not (saved and self._store.has_files(last, now)):
            how = f"run `zenmesh task submit --continue {short} --text …` to send them again"
            raise Refused(
                FailureKind.REJECTED, f"this node does not have the files needed to continue task {short}: {how}"
            )
        options = TaskSubmit(continues=last.id, repo=last.repo, files=last.files.hex() if last.files else None)
        kind = Derived.SEND_BACK if remarks[0].id.startswith(BY_OWNER) else Derived.SAY
        draft = self._draft(options, None, now, kind)
        draft.plan, draft.attachments, draft.remarks = plan, remarks[0].attachments, tuple(remarks[1:])
        draft.combination = last.combination
        draft.personal = draft.personal if self._store.has_files(last, now) else None
        draft.first_turn = (last.first_turn or last.id) if last.files else ""
        if last.in_plan and last.turn.remark(remarks[0].id):  # the plan's step continues, with its remaining budget
            left = last.budget.free.micro_usd
            draft.in_plan, draft.name, draft.max_micro_usd = last.in_plan, last.name, 1 if left == 0 else left
        task = self._task(draft, TaskItem(data=remarks[0].text.encode(), key=remarks[0].id), None)
        self._admit(options, [task], now, last if is_accepted else None)
        self._tasks.add(task, now, out)
        return task

    def question(
        self,
        options: TaskSubmit,
        project: str,
        conversation: str,
        requester: Task | None,
        now: Instant,
        out: Outbox,
        request_key: str = "",
    ) -> Task:
        """Queue a task that sends a question to a project, as a turn of `conversation`. Raises Refused.

        `request_key` identifies the change requests that the caller has sent to the project. Any of those changes
        that were accepted are applied to the files that the answering agent sees.
        """
        task = self._task(self._draft(options, None, now), TaskItem(data=options.data), None)
        task.asked, task.conversation = project, conversation
        task.builds_on = self.followed_by(request_key) if request_key else ()
        if requester is not None:
            charge_to(task, requester, Limits(requester.budget.free.tokens, requester.budget.free.micro_usd))
            task.parent = requester.id
        self._tasks.budgets.count_turns(
            task
        )  # a question that follows a failed one continues no turn, but shares its limit
        self._admit(options, [task], now, requester)
        self._count_subtasks(task, 1, now)
        self._tasks.add(task, now, out)
        self._store.commit(now, out)  # otherwise a crash could lose a question that is being paid for
        self._tasks.may_begin(now, out)
        return task

    def request(self, options: TaskSubmit, project: str, requester: Task | None, now: Instant, out: Outbox) -> Task:
        """Queue a change request to a project. The task stays queued while the owner is offline. Raises Refused."""
        task = self._task(self._draft(options, None, now), TaskItem(data=options.data, key=options.key), None)
        task.requested, task.works_on, task.conversation = project, True, task.id
        task.reuses_key = self._store.with_key(task.key) is not None
        task.builds_on = self.followed_by(task.key)
        if requester is not None:
            charge_to(task, requester, self._tasks.budgets.part_for_request(requester))
        self._admit(options, [task], now, requester)
        self._tasks.add(task, now, out)
        if requester is not None:
            requester.requests = (*requester.requests, task.id)
            self._store.save(requester, now)
            self._tasks.changed(requester, now, out)
        self._tasks.may_begin(now, out)
        return task

    def _count_subtasks(self, task: Task, count: int, now: Instant) -> None:
        for ancestor in payers(self._store, task):
            ancestor.subtasks += count
            self._store.save(ancestor, now)

    def plan_tasks(
        self, plan: str, steps: Sequence[PlanStep], max_micro_usd: int | None, now: Instant
    ) -> tuple[list[Task], list[Task]]:
        """Build the tasks for a plan without queueing them. Raises Refused.

        Returns two lists. The first contains the task for each step. The second contains only the new tasks, and
        omits those reused from an earlier run.
        """
        tasks: dict[str, Task] = {}
        new, faults = list[Task](), dict[str, str]()
        admitted: set[tuple[object, ...]] = set()
        for step in steps:
            if step.name in tasks or not tasks.keys() >= set(step.needs):
                raise Refused(
                    FailureKind.USAGE, f"step {step.name} is defined twice, or before a step that it depends on"
                )
            after = [tasks[need].id for need in step.needs]
            task = self._step_task(plan, step, after, max_micro_usd, now)
            known = self._store.with_key(task.key)
            task.reuse_key(known)
            if known is not None and changed_inputs(known, task):
                known = None
            if known is not None and self._still_counts(judged_turn(self._store.with_next_turns(known)), now):
                tasks[step.name] = known
                continue
            tasks[step.name] = task
            new.append(task)
            if known is not None and known.comparison is not None and known.comparison.could_not_check:
                task.comparison = known.comparison.again()
            if (demands := (requirements_of(task), step.options.other_types, *_names(step.options))) not in admitted:
                try:
                    self._admit(step.options, [task], now)
                    admitted.add(demands)
                except Refused as refused:
                    faults[step.name] = str(refused)
        if faults:
            raise _faulty_plan(faults)
        if new:
            self._check_room(new)
        return list(tasks.values()), new

    def _step_task(
        self, plan: str, step: PlanStep, after: list[str], max_micro_usd: int | None, now: Instant
    ) -> Task:
        """Build a new task for a plan step. `max_micro_usd` is the spending limit of the whole plan."""
        draft = self._draft(step.options, None, now)
        draft.name = step.name
        draft.in_plan = plan
        draft.despite_block = ()  # a plan's swarms come from a file, which may be older than a block
        self._follow_trust(draft)
        draft.step.wait_for(after, merges=step.merge)
        if max_micro_usd is not None:
            draft.max_micro_usd = _lower(draft.max_micro_usd, max_micro_usd)
            draft.blocked = True  # until its share of the budget is set
        is_coding = draft.repo or any(one.coding_agent and one.type == draft.type for _, one in self._offers)
        draft.batch = not is_coding
        data = step.text.encode()
        return self._task(draft, TaskItem(data=data, key=step_key(draft, data)), None)

    def _still_counts(self, turn: Task, now: Instant) -> bool:
        if turn.review is not None:
            return turn.review.state in (ReviewState.WAITING, ReviewState.ACCEPTED) and not turn.next_turn
        return turn.state not in _REPEATABLE and not turn.next_turn and self._store.has_files(turn, now)

    def _accept(
        self,
        options: TaskSubmit | TaskSubmitMany,
        items: Sequence[TaskItem],
        parent: Task | None,
        now: Instant,
        out: Outbox,
        *,
        is_step: bool = False,
        is_detached: bool = False,
        prepare: Callable[[Task], None] = lambda draft: None,
    ) -> list[tuple[Task, str]]:
        """Return a task and a warning for each item. The task is either new, or an existing task with the same key.

        Either all items are accepted or none is. The key of a step's subtask is derived from its arguments, which its
        worker has already compared.
        """
        prepare(draft := self._draft(options, parent, now))
        if parent is not None and is_detached:
            detach(self._store, draft, parent, self._context.me.swarm)
        new: dict[str, Task] = {}  # by key
        accepted = []
        for item in items:
            task = self._task(draft, item, parent)
            known = None if item.key is None else new.get(task.key) or self._store.with_key(task.key)
            if (known is None or options.submission_id == task.key) and is_default_key(task.key):
                task.id = task.key
            elif options.submission_id:  # a retry derives the same ID, and so recognizes the task that it created
                task.id = sha256(f"{options.submission_id}/{task.key}".encode())[:16].hex()
            may_rerun = options.rerun and known is not None and known.state in _REPEATABLE and not is_final(known)
            may_rerun = may_rerun and self._store.get(task.id) is None
            if known is not None and (differs := reuse_work(self._store, known, task)):
                is_strict = options.strict_key or bool(task.terms.session or known.terms.session)
                if is_strict or not is_step:
                    self._check_correction(known, differs, may_replace=may_rerun and not is_strict)
            may_be_evicted = known is None and not (is_step or self._store.is_shared or task.key == task.id)
            if may_be_evicted and has_acted_for_other_work(self._store, task):
                raise Refused(FailureKind.REJECTED, _EVICTED)
            if known is None or may_rerun:
                self._check_not_queens(task)
                task.reuse_key(known)
                known = new[task.key] = task
            accepted.append((known, self._offers.block_warning(known)))
        if new:
            self._admit(options, list(new.values()), now, parent)
        self._count_subtasks(draft, len(new), now)
        for task in new.values():
            if options.if_busy == "cancel":
                add_superseding(self._store, self._tasks, task, now, out)
            else:
                self._tasks.add(task, now, out)
            if _tries_project(task):
                out.notify(CheckSubmitted(task))
            if isinstance(options, TaskSubmit) and options.attached:
                self._tasks.attendance.extend(task, options.wait_s, now)
                out.notify(Attached(task, options.wait_s))
        self._tasks.may_begin(now, out)
        return accepted

    def _check_correction(self, known: Task, differs: str, *, may_replace: bool) -> None:
        """Raise Refused unless other work may take the key of `known`. It would receive its once-only results."""
        why = f"task {known.id[:8]} has the same key but {differs}"
        if may_replace:
            if may_have_acted(self._store, known):
                why += ", and may have started a once-only action. To resume it, repeat its original request"
            elif has_steps_to_undo(self._store, known):  # the new task would not inherit the handlers
                command = f"zenmesh task {'retry' if known.cleans_up else 'cancel'} {known.id[:8]}"
                why += f", and has on_cancel handlers. To correct it, first undo its steps with `{command}`"
            else:
                return
        raise Refused(FailureKind.REJECTED, Coded(Code.KEY_REUSED, f"{why}. To submit a new task, use another key"))

    def _check_not_queens(self, task: Task) -> None:
        """Refuse a key or a session at a backup. The queen may use it too, and both would grant its actions."""
        is_named = not (task.parent or task.started_by) and (task.key != task.id or task.terms.session)
        if is_named and self._context.backup() is not None:
            why = "NotLeader: this node is a backup: submit a task with a key or a session on the queen's node"
            raise Refused(FailureKind.REJECTED, Coded(Code.NOT_QUEEN, why))

    # parsing the request

    def _draft(self, options: TaskOptions, parent: Task | None, now: Instant, turn: Derived = Derived.TURN) -> Task:
        """Build the task that `options` describe, without its input.

        If the task continues a conversation, `turn` determines which settings it inherits.
        """
        draft = self._own_settings(options, now)
        if parent is None:
            draft.despite_block = self._despite_block(draft, options)  # before it inherits any swarms
            if options.despite_block is not None:  # a model or a file has named the swarms
                self._follow_trust(draft)
        if isinstance(options, TaskSubmit):
            self._relate(draft, options, turn)
        after = dict.fromkeys(self._answers.find(beginning).id for beginning in options.after)
        draft.step.wait_for(list(after), merges=options.merge)
        draft.name, draft.input_hints = options.name or "", ""
        _check_step(draft)
        draft.project = _project(draft, options)
        _check_complete(draft)
        draft.comparison = _comparison(draft, options)
        if draft.is_delayed and (draft.comparison or draft.merges):
            raise Refused(FailureKind.USAGE, "--delay cannot be used with --best-of or a merge")
        if options.trial or _tries_project(draft):
            draft.batch = True  # no conversation, so `--continue last` never finds it
        if isinstance(options, TaskSubmit) and options.handover is not None:
            draft.checkpoint = _handed_over(draft, options.handover, parent)
        if parent is not None:
            self._make_subtask(draft, options, parent)
        if draft.personal and not self._may_use_personal(draft):
            draft.personal = None
        return draft

    def _own_settings(self, options: TaskOptions, now: Instant) -> Task:
        """Return a task with only the settings specified in the request, before inheritance."""
        wall_ms = self._context.wall_ms(now)
        held = None if options.lease is None else self._tasks.borrowing.find_held(options.lease)
        priority = options.priority
        if held is not None:
            priority = PRIORITIES[held.priority] if priority is Priority.NORMAL else priority
            priority = lease_priority(self._context.chain, held.lease.id) or priority
        named = (swarm_named(self._context.chain, name) for name in _names(options))
        draft = Task(
            id="",
            number=0,
            key="",
            type=options.type or "",
            input=b"",
            submitted_ms=wall_ms,
            priority=PRIORITIES.index(priority),
            files=_root(options.files),
            want_files=options.want_files or options.repo,
            repo=options.repo,
            history=options.history,
            budget_milli=milli(options.budget),
            lease=None if held is None else held.lease.id,
            swarms=tuple(dict.fromkeys(named)),
            retries=options.retries,
            deadline_ms=None if options.deadline_s is None else wall_ms + options.deadline_s * 1000,
            max_tokens=options.max_tokens,
            max_micro_usd=None if options.max_usd is None else micro_usd(options.max_usd),
            subtask_depth=options.subtask_depth,
            model=options.model or "",
            effort=options.effort or "",
            plan=options.plan,
            attachments=tuple(map(bytes.fromhex, options.attachments)),
            origin=options.origin or "",
            repository=options.repository or "",
            before_acceptance=options.before_acceptance,
            personal=_root(options.personal),
            read_only=options.read_only,
            ask=options.ask,
            request_changes=options.request_changes,
            trace_context=normalize_headers(options.traceparent or "", options.tracestate or ""),
            terms=_terms(options),
        )
        draft.options = options
        if options.delay_s:
            draft.terms = replace(draft.terms, starts_ms=wall_ms + math.ceil(options.delay_s * 1000))
        if len(draft.packed_options) > MAX_PACKED:
            raise Refused(FailureKind.USAGE, f"the agent options exceed the limit of {MAX_PACKED:,} bytes")
        if options.conversation_usd is not None:
            draft.conversation_micro_usd = micro_usd(options.conversation_usd)
        if isinstance(options, TaskSubmitMany):
            draft.batch = True
            draft.in_batch = options.batch or ""
        if isinstance(options, TaskSubmit):
            draft.checks = options.checks or ""
            draft.made_from = _root(options.made_from)
        return draft

    def _relate(self, draft: Task, request: TaskSubmit, turn: Derived) -> None:
        """Link a new task to the tasks that it continues, replaces or is charged to."""
        if request.continues is not None:
            derive(Derived.CHAT if request.keep_limits else turn, draft, self._answers.find(request.continues))
        elif request.settings_of is not None:
            derive_replacement(draft, self._answers.find(request.settings_of))
        if request.charge_to is not None:
            draft.charged_to = self._answers.find(request.charge_to).id

    def _make_subtask(self, draft: Task, options: TaskOptions, parent: Task) -> None:
        if options.lease is not None:
            raise Refused(FailureKind.REJECTED, "subtask rejected: it cannot specify a lease")
        derive(Derived.SUBTASK, draft, parent)
        if (terms := parent.terms).caller and (
            terms.has_owners_limit
            or (options.max_tokens, options.max_usd) != (None, None)
            or self._context.is_in_fleet(SwarmId(terms.caller))
        ):
            draft.terms = replace(draft.terms, has_owners_limit=True)
        self._check_chosen(draft, parent)
        draft.despite_block = parent.despite_block
        draft.trace_context = draft.trace_context or parent.trace_context  # the parent's agent may not be traced
        self._protect_open_agents(draft, parent)

    def _check_chosen(self, subtask: Task, parent: Task) -> None:
        """Raise Refused if another team's agent names an untrusted lender. Only the user's own code may do that."""
        if parent.swarms or self._context.is_in_fleet(self._context.swarm_of(PeerId(parent.lender))):
            return  # `derive` has checked the parent's swarms
        for swarm in map(SwarmId, subtask.swarms):
            if self._context.chain.member(swarm) is not None and not self._offers.trusts(swarm):
                name = self._context.name_of(swarm)
                why = f"subtask rejected: the borrower does not trust {name}; its user can run `zenmesh trust {name}`"
                raise Refused(FailureKind.REJECTED, Coded(Code.UNTRUSTED_LENDER, why))
        self._follow_trust(subtask)

    def _follow_trust(self, task: Task) -> None:
        """Let the trusted lenders that a task names run it only until the user stops trusting them."""
        named = (swarm for swarm in map(SwarmId, task.swarms) if not self._context.is_in_fleet(swarm))
        if trusted := tuple(filter(self._offers.trusts, named)):
            task.terms = replace(task.terms, while_trusted=trusted)

    def _despite_block(self, draft: Task, options: TaskOptions) -> tuple[bytes, ...]:
        """Return the swarms that are blocked but may still run the task, because the user named them explicitly.

        The list is computed at submission, so a swarm that is blocked later is not exempt.
        """
        blocked = [swarm for swarm in draft.swarms if self._offers.why_blocked(draft, SwarmId(swarm))]
        if options.despite_block is None:
            return tuple(blocked)
        passed = {swarm_named(self._context.chain, name) for name in options.despite_block}
        return tuple(swarm for swarm in blocked if swarm in passed)

    def _protect_open_agents(self, subtask: Task, parent: Task) -> None:
        """Raise Refused if a subtask could let a lender read this node's files through a local agent.

        The check covers local agents that run outside the closed sandbox. A subtask may use such an agent only if
        every lender that runs one of the subtask's ancestors may itself borrow the agent. The user can override this
        by specifying this swarm with `--to` on the top-level task.
        """
        ancestors, me = [parent, *self._store.ancestors(parent)], self._context.me
        if may_use_open_agents(ancestors[-1], me.swarm) or not subtask.admits(me.swarm):
            return
        for lender in map(PeerId, lenders_above(ancestors)):
            if self._would_expose(lender, subtask.type):
                why = (
                    f"the {subtask.type} agents of {me.name} do not run in a closed sandbox, and are not lent to"
                    f" {self._context.name_of_peer(lender)}"
                )
                remedy = f"specify other swarms for the subtask, or add --to {me.name} to the top-level task"
                raise Refused(FailureKind.REJECTED, f"subtask rejected: {why}; {remedy}")

    def _may_use_personal(self, task: Task) -> bool:
        """Return True if the task might run on an agent that uses the user's personal instructions and skills.

        If it cannot, those files do not need to be sent.
        """
        offers = self._offers.matching(
            Requirements("", task.type, swarms=task.swarms, despite_block=task.despite_block)
        )
        reads_them = not offers or any(one.coding_agent and not one.works_on for _, one in offers)
        return reads_them and not (task.works_on or task.read_only)

    def _task(self, draft: Task, item: TaskItem, parent: Task | None) -> Task:
        text = bytes(item.input)
        if (text != b"null") + (item.data is not None) + (item.input_files is not None) > 1:
            raise Refused(FailureKind.USAGE, "specify only one of 'input', 'data' and 'input_files'")
        if len(item.data or text) + len(item.hints) > MAX_VALUE:
            raise Refused(
                FailureKind.USAGE,
                f"'input' exceeds the limit of {MAX_VALUE:,} bytes: send it as 'input_files' instead",
            )
        if parent is not None and item.input_files is not None:
            raise Refused(FailureKind.REJECTED, "a subtask cannot have 'input_files'")
        id_ = self._context.rng.bytes(16).hex()
        task = replace(draft, id=id_, key=item.key or id_, input=text, input_files=_root(item.input_files))
        task.input_hints = None if draft.input_hints is None else item.hints
        if item.data is not None or item.input_files is not None:
            task.input, task.raw = item.data or b"", item.data is not None or not item.input_json
        if parent is not None:
            task.key = subtask_key(parent, task.key)
        if task.key.startswith(SESSION_PREFIX):
            raise Refused(FailureKind.USAGE, f"keys that start with {SESSION_PREFIX!r} are reserved")
        task.comparison = draft.comparison and replace(draft.comparison)
        self._take_command(task)
        task.describe()
        return task

    def _take_command(self, task: Task) -> None:
        """Apply a "/model NAME" or "/effort LEVEL" prompt to the task's settings, as `--model` or `--effort` would.

        Without this, the next turn would inherit the old setting and undo the command.
        """
        if task.raw and (found := _CHOOSES.fullmatch(task.input)):
            what = Ability(found[1].decode())
            if any(offer.type == task.type and what in offer.abilities for _, offer in self._offers):
                setattr(task, what, found[2].decode())

    # admission

    def _admit(self, options: TaskOptions, tasks: Sequence[Task], now: Instant, caller: Task | None = None) -> None:
        """Raise Refused unless new tasks can run and fit within the node's limits. `caller` is submitting them."""
        first = tasks[0]
        self._check_names(options, first)
        check_session(self._store, self._tasks.sessions, tasks, options.if_busy)
        if first.continues:
            self._find_conversation(first, now)
        _check_conversation_limit(first)
        if isinstance(options, TaskSubmit):
            first.chat = chat_of(first, options.checked_tree, self._store, now)
        _check_only_words(first)
        if _tries_project(first):  # its pool starts on demand, so nothing is on offer yet
            self._check_room(tasks, caller)
            return
        want = requirements_of(first)
        self._check_offers(first, want, now)
        for type_ in options.other_types:
            _refuse(self._offers.refusal(want._replace(type=type_), now))
        self._check_room(tasks, caller)
        self._note_offers(tasks, want)

    def _check_names(self, options: TaskOptions, task: Task) -> None:
        """Raise Refused if this node is not the queen, or if the request specifies an unknown swarm or lease."""
        if self._context.me.peer in self._context.successors():
            why = "NotLeader: another node took over as queen: submit the task on that node"
            raise Refused(FailureKind.REJECTED, Coded(Code.NOT_QUEEN, why))
        for name in _names(options):
            _refuse(unknown_swarm(self._context, name))
        if options.lease is not None and task.lease is None:
            raise Refused(FailureKind.USAGE, f"this node holds no lease {options.lease}: see `zenmesh leases`")

    def _check_offers(self, task: Task, want: Requirements, now: Instant) -> None:
        """Raise Refused if none of the offered agents could ever run the task."""
        if not (task.keeper or task.sent_back or task.requested):
            _refuse(self._offers.refusal(want, now))
            return
        # The task is tied to one lender and will wait for it, so only its options are checked.
        if task.turn.has_history:
            want = requirements_of(replace(task, keeper=""))
        if unmet := self._offers.why_unmet(want):
            raise Refused(FailureKind.REJECTED, self._offers.suggest_trust(unmet, want))

    def _note_offers(self, tasks: Sequence[Task], want: Requirements) -> None:
        """Add a warning to each new task that uses a permission that the matching agents do not support.

        Also start a conversation for a standalone task that asks about or changes a lender's project, so that a chat
        can follow the task while it is queued.
        """
        first = tasks[0]
        matching = self._offers.matching(want)
        is_for_project = first.read_only or any(offer.works_on for _, offer in matching)
        if is_for_project and not (first.batch or first.parent or first.started_by):
            first.turn.open_conversation()  # so that a chat can follow the queued task
        unused = self._offers.unused_rights(first, (peer for peer, _ in matching))
        for task in tasks:
            task.warn(Code.SETTINGS_NOTE, unused)

    def _find_conversation(self, task: Task, now: Instant) -> None:
        """Copy the lender and the starting checkpoint from the previous turn to a new turn. Raises Refused."""
        last = self._answers.find(task.continues)
        if last.copied and self._context.backup() is not None:
            why = "NotLeader: this node is a backup: continue the conversation on the queen's node"
            raise Refused(FailureKind.REJECTED, Coded(Code.NOT_QUEEN, why))
        turns = self._store.search(Search(conversation=task.conversation), _FAILED_TURNS)
        later = [turn for turn in turns if turn.number > last.number]
        _check_is_last(last, later)
        self._tasks.budgets.count_turns(task)
        add_request_outcomes(task, turns, self._store)
        origin = self._tasks.continuations.origin(last)
        newest = later[0] if later else last
        task.keeper = newest.keeper or origin.keeper
        if self._store.has_files(origin, now):
            task.turn.start_from(origin)
        if self._tasks.continuations.awaits_checkpoint(origin, now):
            task.not_before_ms = origin.ended_ms + CHECKPOINT_WITHIN // MILLISECOND
        if task.change.is_request:
            self.assign_request(task, turns[::-1] or [last])
        _warn_of_lost_work(task, last, later)

    def _check_room(self, tasks: Sequence[Task], caller: Task | None = None) -> None:
        """Raise Refused if the node is too full.

        The tasks that a `caller` submits are part of work that has been accepted. They are never rejected for lack
        of room, but the refusal may be BUSY, after which the caller's lender sends the request again.
        """
        batch, (waiting, size) = tasks[0].batch, self._store.load_in_memory()
        if any(len(tasks) > subtasks_left(payer) for payer in payers(self._store, tasks[0])):
            why = f"a task can have at most {MAX_SUBTASKS} subtasks in total, including the tasks that it starts"
            raise Refused(FailureKind.REJECTED, why)
        delays = self._tasks.delays
        if caller is not None:
            if tasks[0].is_delayed:
                must_wait = bool(delays.why_full(tasks, has_reserve=True))
            else:
                is_full = waiting + len(tasks) > MAX_QUEUE + RESERVE_TASKS or size >= MAX_BYTES + RESERVE_BYTES
                must_wait = is_full and not self._deadlocks.let_through(caller, tasks[-1])
            if must_wait:
                raise Refused(FailureKind.BUSY, "the queue is full", 1.0)
            return
        if tasks[0].is_delayed and (full := delays.why_full(tasks)):
            raise Refused(FailureKind.REJECTED, f"the task was rejected: {full}")
        full = self._store.archive_full_message(batch=batch)
        if waiting + len(tasks) > MAX_QUEUE and not tasks[0].is_delayed:
            full = f"the queue is limited to {MAX_QUEUE} tasks and already contains {waiting}"
        elif size >= (MAX_BATCH_BYTES + delays.size if batch else MAX_BYTES):
            full = f"queued tasks already use {size // MIB} MiB of memory"
        if full:
            what = "the tasks were" if batch else "the task was"
            raise Refused(FailureKind.REJECTED, f"{what} rejected: {full}", 1.0 if batch else 5.0)


def subtask_keys(parent: Task) -> str:
    """Return the key prefix for a task's subtasks. The prefix is unique per task and stable across attempts."""
    return subtask_prefix(parent.key)


def subtask_key(parent: Task, key: str) -> str:
    """Return the key of the subtask that `parent` submits with `key`."""
    return subtask_keys(parent) + sha256(key.encode())[:16].hex()


def _terms(options: TaskOptions) -> Terms:
    terms = Terms(
        user=options.user or "",
        session=options.session or "",
        session_prefix=options.session_prefix,
        schema=options.schema or "",
        files_digest=bytes.fromhex(options.files_digest or ""),
    )
    return NO_TERMS if terms == NO_TERMS else terms


def _tries_project(task: Task) -> bool:
    """Return True if the task is a trial run of a project's setup and check commands in the local sandbox."""
    return task.type == CHECKER and task.project is not None and not (task.swarms or task.comparison)


def _check_is_last(last: Task, later: Sequence[Task]) -> None:
    """Raise Refused unless the conversation can be continued from the turn `last`.

    `last` must have ended, and each of the `later` turns must have failed or been cancelled.
    """
    newest = next((turn for turn in later if turn.state not in _REPEATABLE), last)
    short = newest.id[:8]
    if not newest.ended:
        message = f"task {short} of this conversation has not ended: run `zenmesh task wait {short}` to wait for it"
        raise Refused(FailureKind.REJECTED, message)
    if newest is not last:
        raise Refused(FailureKind.REJECTED, f"this conversation has a later turn: use --continue {short}")


def _warn_of_lost_work(task: Task, last: Task, skipped: Sequence[Task]) -> None:
    """Warn if a new turn will lack the work of a skipped turn, or will have no conversation history."""
    if task.turn.has_history:
        for other in skipped:
            if other.turn.has_history and other.checkpoint not in (other.began_with, task.checkpoint):
                short = other.id[:8]
                why = (
                    f"this turn starts without the work of the later task {short}: use --continue {short} to include"
                    " that work"
                )
                task.warn(Code.LATER_WORK, why)
                return
    elif not (task.keeper or task.works_on or last.turn.may_be_unheard):
        task.warn(Code.NO_HISTORY, no_history(last.id))


def _faulty_plan(faults: Mapping[str, str]) -> Refused:
    first = dict(list(faults.items())[:_FAULTS])
    message = "\n".join(f"step {name}: {why}" for name, why in first.items())
    return Refused(FailureKind.REJECTED, message, faults=first)


def _check_step(draft: Task) -> None:
    if draft.after and draft.continues:
        raise Refused(FailureKind.USAGE, "a task cannot both continue a conversation and run after other tasks")
    if draft.merges and not (draft.after and draft.repo):
        raise Refused(FailureKind.USAGE, "a task with 'merge' requires 'after' and a repository")


def _check_complete(draft: Task) -> None:
    if not draft.type:
        raise Refused(FailureKind.USAGE, "task/submit requires the field 'type'")
    if draft.repo and draft.files is None:
        raise Refused(FailureKind.USAGE, "a task with 'repo' requires the field 'files'")


def _handed_over(draft: Task, history: AgentHistory, parent: Task | None) -> Checkpoint:
    """Return the initial checkpoint of a conversation that starts from imported agent history."""
    if not draft.repo or draft.continues or draft.after or draft.comparison or parent is not None:
        raise Refused(FailureKind.USAGE, "'handover' can only be used for a single new task with a repository")
    return Checkpoint(history.coding_agent, state=bytes.fromhex(history.root))


def _check_conversation_limit(task: Task) -> None:
    limit = task.conversation_limit
    if limit is not None and limit.spent >= limit.micro_usd:
        why = (
            f"this conversation has reached its limit of {dollars(limit.micro_usd)}: raise --conversation-usd to"
            " continue"
        )
        raise Refused(FailureKind.REJECTED, Coded(Code.CONVERSATION_LIMIT, why))


def _check_only_words(task: Task) -> None:
    """Raise Refused if a text-only task has files.

    A task is text-only if it is read-only or works on a lender's project.
    """
    if task.works_on and task.brings_files:
        raise Refused(FailureKind.REJECTED, f"the agent of this conversation {TEXT_ONLY}")
    if task.read_only and (task.files or task.input_files or task.want_files or task.attachments):
        raise Refused(
            FailureKind.USAGE,
            "--read-only cannot be used with files or attachments: a read-only task sends and receives only text",
        )


def _project(draft: Task, options: TaskOptions) -> Project | None:
    """Return the project settings for a new task, such as its setup and check commands.

    Settings that the request omits are inherited from the previous turn.
    """
    given = {name: value for name in Project.__struct_fields__ if (value := getattr(options, name)) is not None}
    if options.services is not None:
        if len({one.name for one in options.services}) < len(options.services):
            raise Refused(FailureKind.USAGE, "service names must be unique")
        given["services"] = tuple(one.packed() for one in options.services)
    project = replace(draft.project or Project(), **given)
    if not (project.has_commands or project.hosts or project.tools or project.env):
        return None
    if not draft.repo:
        raise Refused(FailureKind.USAGE, "a setup or check command requires a repository: add --repo DIR")
    return project


def _comparison(draft: Task, options: TaskOptions) -> Comparison | None:
    types = (draft.type, *options.other_types)
    if len(types) > options.best_of:
        raise Refused(
            FailureKind.USAGE,
            f"{len(types)} agent types require at least as many attempts: add --best-of {len(types)}",
        )
    if options.best_of == 1:
        return None
    rules = {
        "requires a repository: add --repo DIR": draft.repo,
        "requires a check to compare the attempts: add --check COMMAND": draft.project
        and draft.project.check.strip(),
        "can only be used for a single new task": not (draft.continues or draft.batch or draft.merges),
        "cannot be used with --plan or --lease": not draft.plan and options.lease is None,
    }
    for rule, holds in rules.items():
        if not holds:
            raise Refused(FailureKind.USAGE, f"--best-of {rule}")
    return Comparison(best_of=options.best_of, types=types)


def _item_of(operation: TaskSubmit) -> TaskItem:
    return TaskItem(
        input=Raw(operation.input),
        data=operation.data,
        input_files=operation.input_files,
        input_json=operation.input_json,
        key=operation.key,
        hints=operation.hints,
    )


def _refuse(failure: Failure | None) -> None:
    if failure is not None:
        raise Refused(failure.kind, failure.message)


def _names(options: TaskOptions) -> list[str]:
    return sorted({*options.swarms, *(() if options.swarm is None else (options.swarm,))})


def _lower(*limits: int | None) -> int | None:
    return min((limit for limit in limits if limit is not None), default=None)


def _root(text: str | None) -> bytes | None:
    return None if text is None else bytes.fromhex(text)
