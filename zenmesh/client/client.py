"""The client of one node. The command line, the web server and the MCP server use it too."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO, Literal, Self, Unpack, cast

import zenmesh.conversation.listing as listing
from zenmesh.client.batch import Batch
from zenmesh.client.memory import Memory
from zenmesh.client.packing_ahead import PackingAhead
from zenmesh.client.projects import at_project, find_project, projects_in
from zenmesh.client.session import POLL_S, RECONNECT_S, Restrictions, Session, given
from zenmesh.client.submission import (
    TaskOptions,
    data_fields,
    json_fields,
    new_key,
    option_fields,
    preview_of,
    several,
    type_fields,
    work_of,
)
from zenmesh.client.target import StrPath, open_transport
from zenmesh.client.task import ENDED, Task, printable
from zenmesh.client.transport import Transport
from zenmesh.codes import Coded
from zenmesh.common.coded_rows import warnings_in
from zenmesh.common.waiting import Deadline
from zenmesh.conversation.settings import restricted
from zenmesh.errors import NoQuorum, UsageError
from zenmesh.project.command_text import check_commands

if TYPE_CHECKING:
    from datetime import datetime

    import zenmesh.results as results
    from zenmesh.files import Preview
    from zenmesh.plans.plan import Plan
    from zenmesh.plans.plan_file import PlanFile

_PAGE = 200
_LOOK_S = 0.2  # the polling interval for a move or a drain


def _log(warning: str) -> None:
    import logging

    logging.getLogger("zenmesh").warning("%s", printable(warning))


class Client:
    """A client of one node. Many threads may share it. The first call raises NotRunning if no node runs.

    Args:
        target: a home, or the URL of `zenmesh web`. The default is the task's socket inside a sandbox, else
            $ZENMESH_URL, $ZENMESH_HOME or ~/.zenmesh.
        credentials: for a URL, the file from `zenmesh access grant`. The default is $ZENMESH_CREDENTIALS.
        reconnect_s: how long waits, reads and submissions try again after the node has gone.
        on_warning: gets each warning, such as a file that was left out: a `str` with the attribute `code`. The
            default is the logger "zenmesh".
        on_transfer: gets the bytes done and the bytes in all while files travel.
        restrictions: follow `to`, `exclude` and the caps in the user's settings file. With "default", an argument
            replaces such a setting. With "strict", it must stay within it.
    """

    def __init__(
        self,
        target: StrPath | Transport | None = None,
        *,
        credentials: StrPath | None = None,
        reconnect_s: float = RECONNECT_S,
        on_warning: Callable[[Coded], None] | None = None,
        on_transfer: Callable[[int, int], None] | None = None,
        restrictions: Restrictions = None,
    ) -> None:
        if target is None or isinstance(target, str | os.PathLike):
            target = open_transport(target, credentials)
        self._session = Session(target, reconnect_s, on_warning or _log, on_transfer, restrictions)
        self._ahead = PackingAhead(self._session)
        self.memory = Memory(self._session)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the connections. Tasks and leases go on."""
        self._ahead.stop()
        self._session.transport.close()

    def call(self, operation: str, fields: Mapping[str, object] | None = None) -> dict[str, Any]:
        """Send any operation of the API once, and return its result."""
        return self._session.call(operation, fields)

    def request(self, method: str, target: str, body: bytes = b"") -> tuple[int, bytes]:
        """Forward one HTTP request to the node, and return the status and the body of its answer."""
        return self._session.transport.request(method, target, body)

    # tasks

    def submit(
        self,
        type: str | Sequence[str] | None = None,
        input: object = None,
        *,
        text: str | None = None,
        data: bytes | BinaryIO | None = None,
        key: str | None = None,
        continues: str | Task | None = None,
        keep_limits: bool = False,
        settings_of: str | None = None,
        charge_to: str | None = None,
        project: str | None = None,
        **options: Unpack[TaskOptions],
    ) -> Task:
        """Give a task to an agent of `type`. Returns once the task is on the node's disk.

        The agent gets one of `input` (JSON), `text` and `data` (exact bytes). The same `key` returns the same task,
        unless that failed. `continues` is a conversation's id, its last turn or that turn's id, or "last" for the
        last conversation of `repo` or of the current directory. `type` is optional then. With `keep_limits`, the turn
        has the last turn's `max_usd`, `max_tokens` and `deadline_s`, unless it names its own. `settings_of` begins
        a new conversation with all that such a turn after that task would inherit, except for files and history.
        `charge_to` names a task whose cost will include that of this one. `project` names one of `projects` in
        place of a type: the task asks for a change there, or with `read_only` a question.

        With `best_of`, that many agents try, of one type or of several. The task ends with the smallest change
        that passes `check` in your own sandbox, and `info["comparison"]` has all attempts.
        """
        if len(given(input=input, text=text, data=data)) > 1:
            raise UsageError("a task takes only one of input, text and data")
        if project is not None:
            type, options = at_project(self.project(project), several(type), options)
        last_turn = self._continued(continues, options, key)
        if last_turn is not None and last_turn["state"] not in ENDED:
            raise UsageError(f"task {last_turn['id'][:8]} has not ended: wait for it before you continue it")
        fields = given(key=new_key() if key is None else key, continues=last_turn and last_turn["id"])
        if keep_limits and last_turn is not None and "limits" in last_turn:  # an older node reports and keeps none
            fields["keep_limits"] = True
        fields |= type_fields(type) | given(settings_of=settings_of, charge_to=charge_to)
        exact = data if text is None else text
        fields |= json_fields(self._session, input) if exact is None else data_fields(self._session, exact)
        parent = self.task(settings_of).info if settings_of and not last_turn else last_turn
        is_chat = keep_limits or settings_of is not None
        options = restricted(self._session, several(type), options, parent, keep_limits=is_chat)
        own = None
        if options.get("repo") or (last_turn and last_turn.get("repo")):
            from zenmesh.conversation.project import Project

            own = Project(self._session, several(type), options, parent, is_chat=is_chat)
            fields |= own.fields
        fields |= option_fields(self._session, options, last_turn)
        task = Task(self._session, listing.submit(self._session, fields))
        if own:
            own.remember(task.info)
        if last_turn is None and (handover := options.get("handover")):
            from zenmesh.handover import authorship

            authorship.remember(task.id, handover[1])
        for warning in warnings_in(task.info, task.id):
            self._session.warn(warning)
        if sent := fields.get("files"):
            from zenmesh.client.new_rules import warn_of_earlier_tasks

            warn_of_earlier_tasks(self._session, str(sent))
        return task

    def check(self, tasks: str | Sequence[str], *, check: str | None = None, setup: str | None = None) -> Task:
        """Check the results of tasks in your own closed sandbox, by default with the commands that they were given.

        Returns a new task, which ends as one with `best_of` does.
        """
        ids = [self.task(one).id if one == listing.LAST else one for one in several(tasks)]
        check_commands(fields := given(tasks=ids, check=check, setup=setup, key=new_key()))
        return Task(self._session, self._session.retry("task/check", fields))

    def preview(self, *, continues: str | None = None, **options: Unpack[TaskOptions]) -> Preview:
        """List the files that `submit` would send with these arguments. Nothing is sent."""
        last_turn = self._continued(continues, options)
        return preview_of(self._session, restricted(self._session, (), options, last_turn), last_turn)

    def _continued(
        self, continues: str | Task | None, options: TaskOptions, key: str | None = None
    ) -> results.TaskInfo | None:
        if continues is None:
            return None
        if isinstance(continues, str):
            directory = options.get("repo") or options.get("dir")
            continues = listing.turn_to_continue(self._session, continues, directory, key)
        elif continues.info["state"] not in ENDED:
            continues.refresh()
        return continues.wait_for_checkpoint()

    def task(self, id: str) -> Task:
        """Find a task by its id, or by the beginning of it. "last" is the last turn in the current directory."""
        if id == listing.LAST:
            id = listing.last_in(self._session, None)["last_turn"]["id"]
        return Task(self._session, self._session.retry("task/show", {"task": id}))

    def tasks(
        self,
        *,
        state: results.TaskState | None = None,
        type: str | None = None,
        swarm: str | None = None,
        parent: str | None = None,
    ) -> Generator[results.TaskInfo]:
        """Yield the tasks that match, the newest first, without their results."""
        fields = given(state=state, type=type, swarm=swarm, parent=parent, limit=_PAGE, results=False)
        while True:
            page = self._session.retry("task/list", fields)
            yield from reversed(page["tasks"])
            if page["next"] is None:
                return
            fields["before"] = page["next"]

    def conversations(self, *, directory: StrPath | None = None) -> Generator[results.ConversationInfo]:
        """Yield the conversations, or those that sent `directory`. The one with the newest turn comes first."""
        for row in listing.rows(self._session, directory):
            yield listing.with_notes(self._session, row)

    def conversation(
        self, id: str = "last", *, directory: StrPath | None = None, after: str | None = None
    ) -> results.ConversationTurns:
        """Return a conversation with its turns, or with those `after` one. `id` is that of any of its turns.

        "last" is the last conversation of `directory`, or of the current directory.
        """
        if id == listing.LAST:
            id = listing.last_in(self._session, directory)["id"]
        found = listing.show(self._session, id, after=after)
        return listing.with_notes(self._session, cast("results.ConversationTurns", found))

    def export_conversation(
        self, id: str = "last", *, program: str | None = None, directory: StrPath | None = None
    ) -> results.ExportedConversation:
        """Write a conversation's messages as a new conversation of your own agent. `id` is as for `conversation`.

        `program` is "claude" or "codex", by default the conversation's own. `directory` is where you will resume
        it, by default the one that was sent.
        """
        from zenmesh.handover.inbound import export

        self.task(self.conversation(id, directory=directory)["last_turn"]["id"]).wait_for_checkpoint()
        return export(self._session, self.conversation(id, directory=directory), program, directory)

    def remove_conversation(self, id: str) -> results.Removed:
        """Delete an ended conversation, and ask its lenders to delete their copies. `id` is as for `conversation`.

        Its prompts also leave this user's history of the chat, and its applies can no longer be undone.
        """
        from zenmesh.conversation import notes, prompts
        from zenmesh.files.borrower import journal
        from zenmesh.handover import authorship

        if id == listing.LAST:
            id = listing.last_in(self._session, None)["id"]
        first, works = id, {id}
        with suppress(UsageError):  # it is a task outside of any conversation, or unknown
            found = self._session.retry("conversation/show", {"conversation": id, "results": False})
            first, works = found["id"], set(map(work_of, found["turns"]))
        typed = prompts.typed_in(self._session, id)
        removed = cast("results.Removed", self.call("conversation/rm", {"conversation": id}))
        warnings = *prompts.forget(typed), *authorship.forget(first), *journal.forget(works)
        removed.setdefault("warnings", []).extend(warnings)
        notes.forget(first)
        return removed

    def remove_tasks(self, ids: Sequence[str]) -> int:
        """Delete up to 1,000 ended tasks with their results and keys. Return how many were deleted."""
        return int(self.call("task/rm", {"tasks": ids})["removed"]) if ids else 0

    def map(
        self,
        type: str,
        inputs: Iterable[object],
        *,
        as_json: bool = False,
        key: str | None = None,
        timeout: float | None = None,
        **options: Unpack[TaskOptions],
    ) -> Generator[Any]:
        """Run one task for each input, and yield the results in order. Raises TaskFailed at the first failure.

        Strings and bytes go as exact bytes unless `as_json` is set; other values go as JSON. A batch with a `key`
        goes on when you leave the loop, and the same call finds its results. Without one, the rest is cancelled.
        """
        with closing(self.map_tasks(type, inputs, as_json=as_json, key=key, timeout=timeout, **options)) as tasks:
            for task in tasks:
                yield task.result()

    def map_tasks(
        self,
        type: str,
        inputs: Iterable[object],
        *,
        as_json: bool = False,
        key: str | None = None,
        timeout: float | None = None,
        **options: Unpack[TaskOptions],
    ) -> Generator[Task]:
        """As `map`, but yield each ended task, failed ones too."""
        if isinstance(inputs, str | bytes):
            raise UsageError("inputs is one text, which would make a task of each character: give a list")
        session = self._session
        items = (
            data_fields(session, one) if isinstance(one, str | bytes) and not as_json else json_fields(session, one)
            for one in inputs
        )
        options = restricted(session, [type], options)
        common: dict[str, object] = {"type": type}
        if options.get("repo"):
            from zenmesh.conversation.project import Project

            common |= Project(session, [type], options).fields
        common |= option_fields(session, options)
        yield from Batch(session, common, key, Deadline(timeout, "the batch did not end")).run(items)

    # plans

    def run_plan(
        self, file: StrPath | PlanFile, *, dry_run: bool = False, keep_base: bool | Callable[[str], bool] = False
    ) -> Plan:
        """Submit the steps of a plan file. A second run does only what is missing or has changed.

        Raises UsageError with the line of each fault. With `dry_run`, nothing is submitted. With `keep_base`, and
        while the plan runs, its steps start from the files of the last run, although you have changed yours. A
        function decides that for each repository with a step that is done. It gets your change in words.
        """
        from zenmesh.plans.plan import run
        from zenmesh.plans.plan_file import PlanFile

        read = file if isinstance(file, PlanFile) else PlanFile(Path(file).expanduser())
        return run(self._session, read, self.agents(), dry_run=dry_run, keep_base=keep_base)

    def plan(self, name: str) -> Plan:
        """Find a plan by its name."""
        from zenmesh.plans.plan import Plan

        return Plan(self._session, self._session.retry("plan/show", {"name": name}))

    def plans(self) -> list[results.PlanSummary]:
        """List the plans, the newest first."""
        return list(self._session.retry("plan/list")["plans"])

    # changes to this node's projects

    def reviews(self, *, all: bool = False) -> list[results.Review]:
        """List the changes that wait for your review, or `all` that the node keeps. The oldest comes first."""
        return list(self._session.retry("review/list", {"all": all})["reviews"])

    def review(self, id: str) -> results.Review:
        """Find a review by the beginning of its id, with its diff."""
        return self._review("show", id)

    def accept_review(self, id: str, *, branch: str | None = None, comment: str | None = None) -> results.Review:
        """Accept a change and put it on a new branch. Your files and your other branches stay as they are."""
        return self._review("accept", id, branch=branch, comment=comment)

    def reject_review(self, id: str, *, comment: str | None = None) -> results.Review:
        """Refuse a change. The borrower reads `comment`."""
        return self._review("reject", id, comment=comment)

    def send_back(self, id: str, comment: str) -> results.Review:
        """Have the agent work on a change again, with `comment` as its next turn."""
        return self._review("send-back", id, comment=comment)

    def _review(self, action: str, id: str, **fields: object) -> results.Review:
        return cast("results.Review", self._session.retry(f"review/{action}", given(review=id, **fields)))

    # agents and leases

    def agents(self) -> results.Agents:
        """List this node's agents, and those that other swarms offer it."""
        return cast("results.Agents", self._session.retry("agents"))

    def projects(self) -> list[results.OfferedProject]:
        """List the projects that this swarm can ask, also those whose owners are offline."""
        return projects_in(self.agents())

    def project(self, name: str) -> results.OfferedProject:
        """Find a project by its name, such as "api" or "alice/api". Raises Rejected if there is none."""
        return find_project(name, self.projects())

    def all_agents(self, wait_s: float = 3) -> list[results.MemberAgents]:
        """List every member's pools and agents, and who holds them. Waits up to `wait_s` for the members' answers."""
        return list(self._session.retry("federation/agents", {"wait_s": wait_s})["members"])

    def lease(
        self,
        type: str,
        count: int = 1,
        *,
        duration_s: int = 7200,
        budget: float | None = None,
        to: str | None = None,
        context: str | None = None,
    ) -> list[results.Lease]:
        """Hold agents for your tasks. You may get fewer than `count`. The lender reads `context`."""
        fields = given(type=type, count=count, duration_s=duration_s, budget=budget, swarm=to, context=context)
        return list(self.call("lease/request", fields)["leases"])

    def release(self, lease: str) -> results.Lease:
        """Give a held agent back."""
        return cast("results.Lease", self.call("lease/release", {"lease": lease}))

    def leases(self) -> results.Leases:
        """List the agents that this node holds, and those that it lent, and the bookings of both sides."""
        return cast("results.Leases", self._session.retry("leases"))

    def book(
        self,
        type: str,
        count: int = 1,
        *,
        at: datetime | str | None = None,
        within_s: int = 0,
        duration_s: int = 7200,
        budget: float | None = None,
        to: str | None = None,
        dry_run: bool = False,
        context: str | None = None,
    ) -> results.Negotiation:
        """Book the best offer that starts at `at` (default: now), or up to `within_s` later.

        `at` may be a text such as "tomorrow 9:30". With `dry_run`, the offers are only listed.
        """
        from zenmesh.common.times import parse_time

        at_s = parse_time(at, time.time()) if isinstance(at, str) else at.timestamp() if at else None
        fields = given(type=type, count=count, duration_s=duration_s, within_s=within_s, budget=budget, swarm=to)
        fields |= given(at_ms=None if at_s is None else max(0, round(at_s * 1000)), book=not dry_run, context=context)
        return cast("results.Negotiation", self.call("booking/request", fields))

    def release_booking(self, booking: str) -> results.Booking:
        """Give a booking back."""
        return cast("results.Booking", self.call("booking/release", {"booking": booking}))

    def cancel_booking(self, booking: str) -> results.Booking:
        """Cancel a booking that another swarm has at this node."""
        return cast("results.Booking", self.call("booking/cancel", {"booking": booking}))

    # moves

    def migrate(
        self, agent: str, *, to: str | None = None, wait: bool = True, timeout: float | None = None
    ) -> results.Move:
        """Move a working agent of this node to another swarm. The `state` of the answer says how that went."""
        deadline = Deadline(timeout, f"{agent} did not move")
        move = self.call("migrate", given(agent=agent, swarm=to))
        while wait and move["state"] == "MOVING":
            deadline.pause(_LOOK_S)
            found = self._session.retry("migrations", {"move": move["id"]}, deadline)["migrations"]
            move = found[0] if found else {**move, "state": "ABORTED", "cause": "the node restarted"}
        return cast("results.Move", move)

    def migrations(self) -> list[results.Move]:
        """List the moves away from this node."""
        return list(self._session.retry("migrations")["migrations"])

    def cancel_migration(self, id: str) -> results.Move:
        """Cancel a move, so that the agent stays here. This is possible until the agent was handed over."""
        return cast("results.Move", self.call("migration/cancel", {"move": id}))

    def drain(self, *, undo: bool = False, wait: bool = False, timeout: float | None = None) -> results.Drain:
        """Take no new work, and move all work away. `wait` returns once no agent works and nothing moves."""
        deadline = Deadline(timeout, "the node did not drain")
        state = self.call("drain", {"undo": undo})
        while wait and state["draining"] and (state["working"] or state.get("moving")):
            deadline.pause(_LOOK_S)
            state = self._session.retry("drain/status", None, deadline)
        return cast("results.Drain", state)

    # the federation

    def status(self) -> results.Status:
        """Return the whole visible state of the node."""
        return cast("results.Status", self._session.retry("status"))

    def members(self) -> list[results.Member]:
        """List the swarms that belong to the federation, or did."""
        return list(self._session.retry("members")["members"])

    def propose(
        self, subject: results.Subject, action: str, details: Mapping[str, object], *, deadline_s: int = 60
    ) -> str:
        """Ask the queens to decide, and return the id of the proposal. `details` name swarms by their ids."""
        fields = {"subject": subject, "action": action, "details": dict(details), "deadline_s": deadline_s}
        return str(self.call("propose", fields)["proposal"])

    def proposals(self) -> list[results.OpenProposal]:
        """List the proposals that wait for votes."""
        return list(self._session.retry("proposals")["proposals"])

    def vote(
        self, proposal: str, choice: Literal["approve", "reject", "abstain"], reason: str = "", *, keep: bool = False
    ) -> None:
        """Cast this queen's vote. Without a quorum that raises NoQuorum, unless the node may `keep` it."""
        self.call("vote", given(proposal=proposal, choice=choice, reason=reason, keep=keep or None))

    def decision(self, proposal: str, timeout: float | None = None) -> results.ProvenDecision:
        """Wait until a proposal is decided, and return the decision with its proof."""
        deadline = Deadline(timeout, f"proposal {proposal[:8]} was not decided")
        while True:
            fields = {"proposal": proposal, "wait_s": max(0.001, min(POLL_S, deadline.left_s))}  # 0 does not wait
            with suppress(NoQuorum):  # it is still open
                return cast("results.ProvenDecision", self._session.retry("decisions", fields, deadline))
            deadline.pause()

    def decisions(self, since: int = 0) -> list[results.Decision]:
        """List the decisions from the height `since` on."""
        return list(self._session.retry("decisions", {"since": since})["decisions"])

    def follow_decisions(self, since: int = 0, timeout: float | None = None) -> Generator[results.FollowedDecision]:
        """Yield each decision from the height `since` on, in the order of all nodes, and wait for further ones.

        Raises Rejected if the federation no longer keeps them all, and WaitTimeout after `timeout` seconds.
        """
        fields = {"since": since}
        deadline = Deadline(timeout, "no further decision was made")
        for page in self._session.poll("decisions/follow", lambda: fields, deadline):
            fields["since"] = page["next"]
            yield from page["decisions"]


connect = Client
