"""`zenmesh task`: submit tasks to the federation's agents, and fetch the results."""

from __future__ import annotations

import sys
import time
from contextlib import ExitStack, redirect_stdout, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, BinaryIO

from bootstrap import streams
from frontends.cli.asking import Result, node_of, print_json, print_result, typed_text, warn
from frontends.cli.console import can_ask, confirm, on_terminal, say, show_text
from frontends.cli.options import CredentialsOption, JsonOption, NodeOption, argument, between, option
from frontends.cli.work import task_filters as filters
from frontends.cli.work import task_options as shared
from frontends.cli.work import task_text
from frontends.cli.work.memories import PIPED, parsed
from frontends.cli.work.task_options import PRIORITIES as PRIORITIES
from frontends.cli.work.task_progress import Bar, follow, show_events
from frontends.cli.work.task_questions import how_to_answer
from frontends.cli.work.task_tree import with_tree
from frontends.cli.work.trust import ask_for_lender
from frontends.coding.cli import pull_requests as pulls
from frontends.coding.cli.conversations import show_removed
from frontends.coding.cli.task_branches import check_branch, make_branch, show_branch
from frontends.coding.cli.task_changes import apply_changes, has_changes, show_changes, show_preview
from frontends.coding.cli.task_comparison import show_comparison
from frontends.coding.cli.task_reviews import check_own_files, print_review_status
from frontends.coding.cli.user_settings import NoSettingsOption
from frontends.text.costs import cost_text
from frontends.text.task_states import cleanup_text
from frontends.text.turns import answered_text
from wire.errors import FailureKind
from wire.text import counted, dump_json
from zenmesh import Client, NotRunning, Rejected, Task, TaskOptions, UsageError
from zenmesh.client import finding
from zenmesh.client.batch import MAX_KEY
from zenmesh.client.cancelling import await_confirmation, too_late
from zenmesh.client.last_task import remember_submission
from zenmesh.client.listing import turn_to_continue
from zenmesh.client.restrictions import user_settings, with_defaults
from zenmesh.client.session import session_of, without_none
from zenmesh.client.submission import text_bytes
from zenmesh.codes import Code
from zenmesh.common.settings import Derived

if TYPE_CHECKING:
    from zenmesh.results import TaskEvent

SILENT_S = 10.0  # without a terminal, print why a task is waiting after this long
PAGE = 50  # the default page size on a terminal


@dataclass(frozen=True, slots=True, kw_only=True)
class _Delivery:
    """The command-line options that control what happens to a finished task's result.

    They are validated before the task is submitted, so that a mistake is not discovered after hours of work.
    """

    out: Path | None = None
    apply: bool = False
    branch: str | None = None
    raw: bool = False
    quiet: bool = False
    as_json: bool
    publisher: pulls.Publisher | None = None

    def __post_init__(self) -> None:
        if self.raw and self.as_json:
            raise UsageError("--raw cannot be used with --json")
        if self.apply and self.branch is not None:
            raise UsageError("--apply cannot be used with --branch")
        if self.apply and self.publisher:
            raise UsageError("--apply cannot be used with --pr")
        if self.out is not None:
            from zenmesh.files import check_out

            check_out(self.out)

    @property
    def attached(self) -> bool:
        """True if a user is present to see the agent's questions."""
        return sys.stderr.isatty() and not (self.quiet or self.as_json)


@shared.with_task_options
def submit(
    type_: Annotated[
        list[str] | None,
        option("--type TYPE", "The agent type, as listed by `zenmesh agents`. Repeatable with --best-of."),
    ] = None,
    text: Annotated[
        str | None, option("--text TEXT", "Send this prompt or other text. Use - to read standard input.")
    ] = None,
    input_: Annotated[
        str | None, option("--input JSON", "Send this JSON input. Use - to read standard input.")
    ] = None,
    input_file: Annotated[
        str | None, option("--input-file FILE", "Send this file's exact bytes as the input.")
    ] = None,
    continues: Annotated[
        str | None, option("--continue ID", "Continue the conversation with this ID, or `last`.")
    ] = None,
    *,
    wait: Annotated[
        bool, option("--wait", "Wait for the result. Exit with 0 if the task succeeded, or 6 if it failed.")
    ] = False,
    apply: shared.ApplyOption = False,
    branch: shared.BranchOption = None,
    raw: shared.RawOption = False,
    quiet: shared.QuietOption = False,
    out: shared.OutOption = None,
    options: TaskOptions,
    key: Annotated[
        str | None,
        option("--key K", "An idempotency key: reusing it returns the same task, unless that task failed."),
    ] = None,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
    dry_run: Annotated[bool, option("--dry-run", "List the files that would be sent, without submitting.")] = False,
    no_settings: NoSettingsOption = False,
    pr: pulls.PrOption = False,
    pr_base: pulls.BaseOption = None,
    pr_allow: pulls.AllowOption = None,
    pr_draft: pulls.DraftOption = False,
    project: shared.ProjectOption = None,
    is_shared: shared.ShareOption = None,
    no_rerun: shared.NoRerunOption = False,
) -> int:
    """Submit a task to an idle agent. Your own agents are preferred over those of trusted lenders."""
    settings = user_settings(warn, ignored=no_settings or bool(project) or not (options["repo"] or continues))
    type_, options = with_defaults(settings, type_ or (), options, Derived.TURN if continues else None)
    if dry_run:
        show_preview(
            node_of(home, credentials, restricted=not no_settings).preview(continues=continues, **options), as_json
        )
        return 0
    publisher = pulls.Publisher.of(pr, branch, pr_base, pr_allow, pr_draft)
    takes_files = apply or branch is not None or pr
    wait = wait or raw or takes_files
    if not type_ and continues is None and project is None:
        raise UsageError("--type is required: run `zenmesh agents` to list the types")
    best_of = options["best_of"]
    types = [name.strip() for one in type_ for name in one.split(",")] if best_of else type_[-1:]
    if len(set(type_)) > 1 and not best_of:
        warn(f"using only the last --type, {types[0]}: add --best-of N to try several agent types")
    if len(without_none(text=text, input=input_, input_file=input_file)) > 1:
        raise UsageError("specify only one of --text, --input or --input-file")
    if out is not None and not wait:
        raise UsageError(
            "--out requires --wait. Alternatively, use --files now and run `zenmesh task wait ID --out DIR` later"
        )
    delivery = _Delivery(
        out=out, apply=apply, branch=branch, raw=raw, quiet=quiet, as_json=as_json, publisher=publisher
    )
    options["want_files"] |= apply or out is not None
    options["attached"] = wait and delivery.attached
    sent = options["repo"] or options["dir"]
    with ExitStack() as opened, Bar() as bar:
        node = node_of(home, credentials, bar.transfer, restricted=not no_settings, shared=is_shared)
        before = None if continues is None else turn_to_continue(session_of(node), continues, sent, key)
        if before is not None and takes_files:
            check_own_files(before)
        if apply and not (sent or (before and before.info.get("sent_files"))):
            raise UsageError("--apply requires files that the agent can change: add --repo DIR")
        if publisher:
            publisher.check_task(before, options["repo"], may_exist=key is not None)
        elif branch is not None and key is None:  # with a key, the task and its branch may already exist
            check_branch(branch, options["repo"], before)
        value, data = _json_input(input_), _exact_input(text, input_file, opened)
        if types and not (before or as_json):
            options["to"] = ask_for_lender(node, types, options, home, is_shared=bool(is_shared)) or options["to"]
        task = node.submit(
            types, value, data=data, key=key, continues=before, project=project, rerun=not no_rerun, **options
        )
        remember_submission(task.id)
        bar.hide()
        if task.info.get("comparison") and options["repo"]:
            from frontends.coding.cli.checker import warn_of_checker

            warn_of_checker(home, [(Path(options["repo"]).expanduser(), options)])
        if wait:
            return _deliver(task, delivery, bar, str(sent) if sent else None)
    print_result(task.info, as_json, task_text.show_submitted)
    return 0


def wait(
    task: shared.OptionalTaskArgument = None,
    out: shared.OutOption = None,
    apply: shared.ApplyOption = False,
    raw: shared.RawOption = False,
    quiet: shared.QuietOption = False,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
    branch: shared.BranchOption = None,
    review: Annotated[
        bool, option("--review", "Also wait for the project owner's review. Exit with 0 if the change is accepted.")
    ] = False,
    pr: pulls.PrOption = False,
    pr_base: pulls.BaseOption = None,
    pr_allow: pulls.AllowOption = None,
    pr_draft: pulls.DraftOption = False,
    key: shared.KeyOption = None,
    is_shared: shared.SharedOption = False,
) -> int:
    """Wait for a task and print its result. Exits with 0 if it succeeded, or 6 if it failed."""
    publisher = pulls.Publisher.of(pr, branch, pr_base, pr_allow, pr_draft)
    delivery = _Delivery(
        out=out, apply=apply, branch=branch, raw=raw, quiet=quiet, as_json=as_json, publisher=publisher
    )
    with Bar() as bar:
        node = node_of(home, credentials, bar.transfer)
        found = node.task(task, key=key, shared=is_shared or None)
        if apply or out is not None or branch is not None or pr:
            check_own_files(found)
        if (apply or out is not None) and not found.info.get("want_files", True):
            raise UsageError("this task was not set up to return files: submit it with --files or --repo")
        if publisher:
            from frontends.coding.cli.fix_publisher import publisher_for

            to = publisher.check_task(found, None)
            delivery = replace(delivery, publisher=publisher_for(node, found, to, publisher))
        elif branch is not None:
            check_branch(branch, None, found)
        if review:
            return _deliver_review(node, found, delivery, bar)
        return _deliver(found, delivery, bar, None)


def _deliver_review(node: Client, turn: Task, delivery: _Delivery, bar: Bar) -> int:
    """Follow a change request until the project's owner makes a final decision, and return the exit code.

    The result of each turn is printed. With --json or --raw, only the last turn's result is printed.
    """
    while not (delivery.as_json or delivery.raw):
        _deliver(turn, delivery, bar, None, hints=False)
        if (review := turn.info.get("review")) and review["state"] == "waiting":
            print_review_status(turn.review(follow=False).info)
        if not (later := turn.info.get("next_turn")):
            break
        turn = node.task(later)
    was_revising = bool((review := turn.info.get("review")) and review.get("revising"))
    last = turn.review() if turn.wait().get("works_on") else turn
    if delivery.as_json or delivery.raw:
        _deliver(last, delivery, bar, None)
    elif was_revising:  # the task now has the answer and the review of the last revision
        _deliver(last, delivery, bar, None, hints=False)
    review = last.info.get("review")
    is_good = last.info["state"] == "DONE" and (not review or review["state"] == "accepted")
    return 0 if is_good else int(FailureKind.REJECTED)


def deliver(turn: Task, *, apply: bool, publisher: pulls.Publisher | None, as_json: bool) -> int:
    """Wait for a turn that another command submitted, and then print or apply its result. Return the exit code."""
    delivery = _Delivery(apply=apply, as_json=as_json, publisher=publisher)
    with Bar() as bar:
        return _deliver(turn, delivery, bar, None)


def deliver_turns(node: Client, turn: Task, as_json: bool) -> int:
    """Wait for `turn`, print its result, and return the exit code.

    Call this after sending a message to `turn`. A message that arrives too late starts a new turn. In that case, the
    new turn's result is printed too.
    """
    delivery = _Delivery(as_json=as_json)
    while as_json and (later := turn.wait().get("next_turn")):  # only one object is printed
        turn = node.task(later)
    with Bar() as bar:
        code = _deliver(turn, delivery, bar, None)
    return deliver_turns(node, node.task(later), as_json) if (later := turn.info.get("next_turn")) else code


def show(
    task: shared.OptionalTaskArgument = None,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
    key: shared.KeyOption = None,
    is_shared: shared.SharedOption = False,
) -> None:
    """Show a task's state, result, steps and subtasks."""
    found = node_of(home, credentials, shared=is_shared).task(task, key=key)
    print_result(with_tree(found), as_json, task_text.show_task)


def list_(
    state: shared.StateFilter = None,
    type_: shared.TypeFilter = None,
    swarm: shared.SwarmFilter = None,
    parent: Annotated[str | None, option("--parent ID", "Include only this task's subtasks.")] = None,
    limit: Annotated[
        int | None, option("--limit N", f"Show only the N most recent tasks. Default on a terminal: {PAGE}.", min=1)
    ] = None,
    before: Annotated[
        str | None, option("--before N", "Show older tasks. N is printed at the end of the previous page.")
    ] = None,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
    key: filters.KeyFilter = None,
    key_prefix: filters.KeyPrefixFilter = None,
    since: filters.SinceFilter = None,
    until: filters.UntilFilter = None,
    unresolved: Annotated[
        bool, option("--unresolved", "Include only failed tasks that have not been run again.")
    ] = False,
    is_shared: shared.SharedFilter = None,
    caller: filters.CallerFilter = None,
    waiting_for: filters.WaitingForFilter = None,
    min_wait: filters.MinWaitFilter = None,
    user: filters.UserFilter = None,
    session: filters.SessionFilter = None,
) -> None:
    """List this node's tasks and the shared ones, newest last."""
    from frontends.cli.work.task_pages import read_page

    node = node_of(home, credentials, shared=is_shared)
    fields = without_none(
        state=shared.state_of(state),
        type=type_,
        swarm=swarm,
        parent=parent,
        limit=limit,
        caller=caller,
        user=user,
        session=session,
    )
    fields |= filters.fields_of(key, key_prefix, since, until) | without_none(unresolved=unresolved or None)
    fields |= filters.wait_fields_of(waiting_for, min_wait)
    brief = {} if as_json else without_none(results=False, limit=PAGE if on_terminal() else None)
    page = read_page(session_of(node), brief | fields, before)
    print_result(page, as_json, lambda page: task_text.show_tasks(page, filtered=bool(fields or before)))


def check(
    tasks: Annotated[list[str], argument("ID", "A task ID, or several to compare.")],
    command: shared.CheckOption = None,
    setup: shared.SetupOption = None,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
) -> int:
    """Run a task's check in your local closed sandbox. Exits with 0 if it passes, or 6 if not."""
    task = node_of(home, credentials).check(tasks, check=command, setup=setup)
    try:
        follow(task, as_json, SILENT_S, False)
    except (KeyboardInterrupt, NotRunning):
        warn(
            f"the check is still running: follow it with `zenmesh task wait {task.id[:8]}`, or stop it with `zenmesh"
            f" task cancel {task.id[:8]}`"
        )
        raise
    print_result(task.info, as_json, show_comparison)
    if task.info["state"] == "DONE":
        return 0
    if not as_json:
        task_text.show_failure(task.info, with_output=False)
    return int(FailureKind.REJECTED)


def logs(
    task: shared.OptionalTaskArgument = None,
    follow_: Annotated[bool, option("--follow -f", "Print new lines until the task ends.")] = False,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
    events: Annotated[bool, option("--events", "Print each event as a line of JSON.")] = False,
    key: shared.KeyOption = None,
    is_shared: shared.SharedOption = False,
) -> None:
    """Print the agent's messages and actions."""
    found = node_of(home, credentials, shared=is_shared).task(task, key=key)
    coming = found.typed_events(follow=follow_)
    if events:
        for event in coming:
            sys.stdout.write(f"{dump_json(event)}\n")
            sys.stdout.flush()
        return
    if as_json:
        if follow_:
            found.wait()
        print_json({"id": found.id, "log": found.logs()})
        return
    if show_events(coming if follow_ else _unless_logged(list(coming), found)):
        return
    if log := found.logs():
        show_text(log)
    elif found.info["ended_ms"]:
        warn("the agent wrote no log")
    else:
        warn("the agent has no output yet: use --follow to wait for it. The log is available once the task finishes")


def cancel(
    task: shared.OptionalTaskArgument = None,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
    batch: Annotated[
        bool, option("--batch", "Cancel the whole batch that has this key or contains this task.")
    ] = False,
    is_shared: shared.SharedOption = False,
    key: shared.KeyOption = None,
    abandon_cleanup: Annotated[
        bool, option("--abandon-cleanup", "Give up on the on_cancel handlers of a task that was cancelled.")
    ] = False,
    abandon: Annotated[
        bool, option("--abandon", "Do not wait for a hosted agent's owner or a running once-only action.")
    ] = False,
) -> None:
    """Cancel a task and its subtasks, wherever they are running.

    This also runs the on_cancel handlers of a failed task, or withdraws a change request that is still open.
    """
    if batch and (abandon or abandon_cleanup):
        raise UsageError("--abandon and --abandon-cleanup cannot be used with --batch")
    node = node_of(home, credentials, shared=is_shared or None)
    if key is not None or task is None:
        task = node.task(task, key=key, shared=is_shared or None).id
    if batch:
        done = _cancel_batch(node, task[:MAX_KEY])
        print_result(
            done, as_json, lambda one: say(f"cancelled {counted(one['cancelled'], 'task')} of batch {one['batch']}")
        )
        return
    fields = without_none(task=_id_of(node, task), abandon_cleanup=abandon_cleanup or None, abandon=abandon or None)
    row = node.call("task/cancel", fields)
    if not abandon and (why := too_late(await_confirmation(session_of(node), row))):
        raise Rejected(f"task {row['id'][:8]} was not cancelled: {why}")
    # A cleanup starts just after the cancellation.
    row = node.call("task/show", {"task": row["id"], "peek": True})
    if told := cleanup_text(row):
        told += task_text.cleanup_advice(row)
        if row["cleans_up"] and not row["ended_ms"]:
            told += ". If they can never run, cancel it with --abandon-cleanup"
    elif row.get("works_on") and row["state"] != "CANCELLED":
        told = (
            f"asked {row['swarm']} to withdraw request {row['id'][:8]}. If the owner has already decided on it, that"
            " decision stands"
        )
    elif row["state"] == "FAILED":
        told = f"task {row['id'][:8]} had failed. If it has on_cancel handlers, they will run"
    elif {Code.CANCEL_UNCONFIRMED, Code.UNKNOWN_OUTCOME} & set(row["warning_codes"]):
        told = f"abandoned task {row['id'][:8]}, which {row['swarm']} may still complete"
    else:
        told = f"cancelled task {row['id'][:8]}"
    print_result(row, as_json, lambda row: say(told))
    if row.get("checkpoint_due") and not as_json:
        warn(
            "the agent's work so far is being saved. To continue from it, run: zenmesh task submit --continue"
            f" {row['id'][:8]} --text …"
        )


def _cancel_batch(node: Client, name: str) -> Result:
    *first, last = session_of(node).scopes({"batch": name})
    for fields in first:
        with suppress(Rejected):  # it may be a batch of shared tasks
            return node.call("task/cancel-batch", fields)
    return node.call("task/cancel-batch", last)


def rm(
    tasks: Annotated[list[str] | None, argument("ID", "Task IDs, or prefixes of them.")] = None,
    state: shared.StateFilter = None,
    type_: shared.TypeFilter = None,
    older_than: Annotated[
        str | None,
        option("--older-than DURATION", "Delete only tasks that finished more than this long ago (e.g., `7d`)."),
    ] = None,
    fetched: Annotated[bool, option("--fetched", "Delete only tasks whose result has been read.")] = False,
    all_: Annotated[bool, option("--all", "Delete all finished tasks.")] = False,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
    is_shared: shared.SharedFilter = None,
    key: filters.KeyFilter = None,
    user: filters.UserFilter = None,
    session: filters.SessionFilter = None,
    caller: filters.CallerFilter = None,
    yes: Annotated[bool, option("--yes", "Delete matching shared tasks without confirmation.")] = False,
) -> None:
    """Delete finished tasks locally and on their lenders. Their subtasks and files are deleted too."""
    fields = without_none(state=shared.state_of(state), type=type_, key=key, fetched=fetched or None)
    fields |= without_none(user=user, session=session, caller=caller)
    if older_than is not None:
        fields["older_than_s"] = round(between("--older-than", older_than, "0s", "3650d"))
    if not (tasks or fields or all_):
        raise UsageError(
            "specify which tasks to delete: IDs, --key, --user, --session, --state, --type,"
            " --older-than, --fetched or --all"
        )
    node = node_of(home, credentials, shared=is_shared)
    if tasks:
        fields["tasks"] = [_id_of(node, task) for task in tasks]
    elif can_ask() and not (as_json or is_shared) and (unapplied := _unapplied(node, fields)):
        say("These conversations have changes that you have not applied:")
        for line in unapplied:
            say(f"  {line}")
        if not confirm("These changes may be deleted too. Continue?"):
            raise UsageError("nothing was deleted. Use `zenmesh task apply ID` to apply the changes")
    scopes = session_of(node).scopes(fields or {"all": True})
    is_erasure = bool(fields) and fields.keys() <= {"user", "session"}
    if len(scopes) > 1 and not (yes or is_erasure or _confirm_shared(node, fields, as_json)):
        scopes = scopes[:1]
    print_result(finding.remove(session_of(node), scopes), as_json, show_removed)


def _confirm_shared(node: Client, fields: Result, as_json: bool) -> bool:
    """Return False if `task/rm` would delete no shared task. Otherwise, raise UsageError unless the user agrees.

    A script that cleans up one machine must not erase the keys that all machines rely on.
    """
    search = {name: fields[name] for name in ("state", "type", "key", "user", "session") if name in fields}
    # Any `until_ms` excludes the tasks that have not ended.
    until_ms = round((time.time() - fields["older_than_s"]) * 1000) if fields.get("older_than_s") else 1 << 53
    search |= {"until_ms": max(0, until_ms), "limit": 1, "results": False, "shared": True}
    if not node.call("task/list", search)["tasks"]:
        return False
    if as_json or not (can_ask() and confirm("This also deletes the fleet's shared tasks that match. Continue?")):
        raise UsageError(
            "nothing was deleted, because the fleet's shared tasks match too: add --no-shared to keep them, --shared"
            " to delete only them, or --yes to delete both kinds"
        )
    return True


def _unapplied(node: Client, fields: Result) -> list[str]:
    """List the conversations with unapplied changes that `task/rm` might delete, given its request `fields`.

    The `fetched` filter is ignored, because only the node can evaluate it. The list may therefore include
    conversations that will not be deleted.
    """
    ended_by_ms = (time.time() - fields.get("older_than_s", 0)) * 1000
    return [
        f"{work['id'][:8]}  {row['title']}"
        for row in node.conversations()
        if row.get("applied") is False
        and (work := row["last_work"])
        and fields.get("state") in (None, work["state"])
        and fields.get("type") in (None, work["type"])
        and all(fields.get(name) in (None, work.get(name)) for name in ("key", "user", "session", "caller"))
        and (work["ended_ms"] or 0) <= ended_by_ms
    ]


def _id_of(node: Client, task: str) -> str:
    return node.task(task).id if task == "last" else task


def _unless_logged(events: list[TaskEvent], task: Task) -> list[TaskEvent]:
    """Return the events for `task logs` to show, or [] if the command should show the task's log instead.

    The events are shown if the log is empty, or if they include a tool call, to-do list, steering message, question
    or plan. Otherwise the log is more useful, because it also includes the lender's notes.
    """
    return (
        events
        if any(event["kind"] in ("tool_start", "todos", "said", "question", "plan") for event in events)
        or not task.logs()
        else []
    )


def _json_input(text: str | None) -> object:
    if text == "-":
        return parsed(typed_text(text), "standard input", f"use --text - to send plain text, or {PIPED}")
    return None if text is None else parsed(text, "--input", "use --text to send plain text")


def _exact_input(text: str | None, file: str | None, opened: ExitStack) -> bytes | BinaryIO | None:
    if file is not None:
        return sys.stdin.buffer if file == "-" else opened.enter_context(Path(file).open("rb"))
    if text != "-":
        return None if text is None else text_bytes(text)
    if not (piped := sys.stdin.buffer.read()):  # an earlier command in the pipeline has probably failed
        raise UsageError("standard input is empty. To send an empty input on purpose, use --input-file -")
    return piped


def _deliver(task: Task, delivery: _Delivery, bar: Bar, sent_from: str | None, *, hints: bool = True) -> int:
    """Wait for the task, print its outcome, and return the exit code."""
    short = task.id[:8]
    try:
        last_words = follow(task, delivery.quiet or delivery.as_json, SILENT_S, delivery.attached)
    except (KeyboardInterrupt, NotRunning):
        option = " --pr" if delivery.publisher else " --apply" * delivery.apply
        warn(
            f"the task is still running: follow it with `zenmesh task wait {short}{option}`, or stop it with"
            f" `zenmesh task cancel {short}`"
        )
        raise
    done = task.info["state"] == "DONE"
    extra: dict[str, object] = {}
    if delivery.out is not None and (done or task.info["files"]):
        extra["deleted"] = task.download(delivery.out)
    bar.close()
    if task.info.get("comparison") and not delivery.as_json:
        with redirect_stdout(sys.stderr):
            show_comparison(task.info)
    if delivery.raw:
        sys.stdout.buffer.writelines(task.iter_output())
    elif done and not delivery.as_json and not _on_screen(task.info["result"], last_words):
        task_text.show_result(task)
    sys.stdout.flush()
    if delivery.apply and done:
        extra["applied"] = apply_changes(task, sent_from)
    if delivery.publisher and done:
        extra |= delivery.publisher.task(task, sent_from)
    elif delivery.branch is not None and done:
        extra["branch"] = make_branch(task, delivery.branch, sent_from)
    if delivery.as_json:
        print_json({**task.info, "result": task.result() if done else None, **extra})
    elif done and task.info.get("read_only"):
        warn("; ".join([answered_text(task.info), *_facts(task.info)]))
    elif done and task.info.get("works_on"):
        _show_review(task.info, hints)
    elif done:
        _show_next_steps(task, extra.get("applied"), extra.get("branch"), extra.get("pull_request"))
    else:
        shown = delivery.raw or _on_screen(task.info.get("output"), last_words)
        task_text.show_failure(task.info, with_output=not shown)
    for request in () if delivery.as_json else task.info.get("requests", ()):
        warn(
            f"the agent requested a change in another project: run `zenmesh task wait {request[:8]} --review` to"
            " wait for the decision"
        )
    return 0 if done else int(FailureKind.REJECTED)


def _on_screen(result: object, last_words: str) -> bool:
    """Return True if printing the result would duplicate output that the user has just seen.

    This happens when the result was already streamed to stderr as the agent's last message, and stdout goes to the
    same terminal or file.
    """
    return (
        streams.share_a_file()
        and isinstance(result, str)
        and "".join(result.split()) == "".join(last_words.split()) != ""  # long lines were streamed in parts
    )


def _facts(task: Result) -> list[str]:
    """Return the phrases for a task's summary line: its tokens, its cost, and whether its check passed."""
    spent, cost, check = task_text.tokens(task), cost_text(task.get("cost")), task.get("check")
    facts = [spent and ", ".join(filter(None, [f"tokens: {spent}", cost]))]
    return list(filter(None, [*facts, check and check["status"] == "passed" and "its check passed"]))


def _show_review(task: Result, hints: bool) -> None:
    short, review = task["id"][:8], task["review"]
    warn(
        "; ".join(
            [f"task {short} is done", *_facts(task), *([] if review else ["there are no new changes to review"])]
        )
    )
    print_review_status(task)
    if not hints:
        return
    if later := task.get("next_turn"):
        warn(f"the conversation has another turn: run `zenmesh task wait {later[:8]} --review`")
    elif task.get("plan"):
        warn(f"no plan has been approved yet: {how_to_answer(task)}")
    elif review and review["state"] == "waiting":
        warn(
            f"run `zenmesh task diff {short}` to see the change, or `zenmesh task wait {short} --review` to wait for"
            " the decision"
        )


def _show_next_steps(done: Task, applied: object, branch: object, pull: Any) -> None:
    task, short, steps = done.info, done.id[:8], _facts(done.info)
    if applied is not None:
        with redirect_stdout(sys.stderr):
            show_changes({"changes": applied})
    elif branch is not None:
        with redirect_stdout(sys.stderr):
            show_branch({"branch": branch})
            pulls.show_pull_request(pull)
    elif task.get("repo") and not has_changes(done):
        steps.append("no files were changed")
    elif task.get("repo"):
        steps.append(
            f"run `zenmesh task diff {short}` to see its changes, or `zenmesh task apply {short}` to apply them"
        )
    if has_details := bool(steps or applied is not None or branch is not None):
        warn("; ".join([f"task {short} is {'done' if applied is None else 'applied'}", *steps]))
    if later := task.get("next_turn"):
        warn(
            "your last message arrived too late for this turn, so it starts the next one: run `zenmesh task wait"
            f" {later[:8]}`"
        )
    elif task.get("plan"):
        warn(f"no plan has been approved yet: {how_to_answer(task)}")
    elif has_details and not (task.get("shared") or task.get("hosted")):
        warn(f"to continue, run: zenmesh task submit --continue {short} --text …{' --pr' * bool(pull)}")
