"""`task …`: have agents of the federation do work, and fetch the results."""

from __future__ import annotations

import sys
import time
from contextlib import ExitStack, redirect_stdout
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, BinaryIO

import typer

from bootstrap import streams
from frontends.cli.asking import Result, hand_over, node_of, print_json, typed_text, warn
from frontends.cli.console import agrees, can_ask, on_terminal, say, show_text
from frontends.cli.options import CredentialsOption, JsonOption, NodeOption, between
from frontends.cli.work import pull_requests as pulls
from frontends.cli.work import task_options as shared
from frontends.cli.work import task_text
from frontends.cli.work.conversations import show_removed
from frontends.cli.work.memories import PIPED, parsed
from frontends.cli.work.task_branches import check_branch, make_branch, show_branch
from frontends.cli.work.task_changes import apply_changes, has_changes, show_changes, show_preview
from frontends.cli.work.task_comparison import show_comparison
from frontends.cli.work.task_options import PRIORITIES as PRIORITIES
from frontends.cli.work.task_progress import Bar, follow, has_live_output, show_events
from frontends.cli.work.task_questions import how_to_answer
from frontends.cli.work.task_reviews import check_own_files, tell_review
from frontends.cli.work.user_settings import NoSettingsOption
from frontends.text.costs import cost_text
from frontends.text.turns import answered_text
from wire.errors import FailureKind
from wire.text import counted, dump_json
from zenmesh import Client, NotRunning, Task, TaskOptions, UsageError
from zenmesh.client.batch import MAX_KEY
from zenmesh.client.session import given, session_of
from zenmesh.client.submission import text_bytes
from zenmesh.common.settings import Derived
from zenmesh.conversation.listing import turn_to_continue
from zenmesh.conversation.settings import user_settings, with_defaults

if TYPE_CHECKING:
    from zenmesh.results import TaskEvent

SILENT_S = 10.0  # without a terminal, print why a task waits after this time
PAGE = 50  # tasks of a list on a terminal


@dataclass(frozen=True, slots=True, kw_only=True)
class _Delivery:
    """The actions to take once a task has ended. They are checked before the work, not after hours of it."""

    out: Path | None
    apply: bool
    branch: str | None
    raw: bool
    quiet: bool
    as_json: bool
    publisher: pulls.Publisher | None = None

    def __post_init__(self) -> None:
        if self.raw and self.as_json:
            raise UsageError("--raw and --json exclude each other")
        if self.apply and self.branch is not None:
            raise UsageError("--apply and --branch exclude each other")
        if self.apply and self.publisher:
            raise UsageError("--apply and --pr exclude each other")
        if self.out is not None:
            from zenmesh.files import check_out

            check_out(self.out)

    @property
    def attached(self) -> bool:
        """True if a person sees the agent's questions."""
        return sys.stderr.isatty() and not (self.quiet or self.as_json)


@shared.with_task_options
def submit(
    type_: Annotated[
        list[str] | None,
        typer.Option("--type", metavar="TYPE", help="What kind of agent: see `zenmesh agents`. Several: --best-of."),
    ] = None,
    text: Annotated[
        str | None, typer.Option("--text", metavar="TEXT", help="A prompt or other text; - reads standard input.")
    ] = None,
    input_: Annotated[
        str | None, typer.Option("--input", metavar="JSON", help="The input as JSON; - reads standard input.")
    ] = None,
    input_file: Annotated[
        str | None, typer.Option("--input-file", metavar="FILE", help="The input is this file's exact bytes.")
    ] = None,
    continues: Annotated[
        str | None, typer.Option("--continue", metavar="ID", help="Go on with a conversation: its id, or last.")
    ] = None,
    *,
    wait: Annotated[
        bool, typer.Option("--wait", help="Wait for the result: exit 0 if it is done, 6 if it failed.")
    ] = False,
    apply: shared.ApplyOption = False,
    branch: shared.BranchOption = None,
    raw: shared.RawOption = False,
    quiet: shared.QuietOption = False,
    out: shared.OutOption = None,
    options: TaskOptions,
    key: Annotated[
        str | None, typer.Option("--key", metavar="K", help="The same key returns the same task, unless that failed.")
    ] = None,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only list the files that would be sent.")] = False,
    no_settings: NoSettingsOption = False,
    pr: pulls.PrOption = False,
    pr_base: pulls.BaseOption = None,
    pr_allow: pulls.AllowOption = None,
    pr_draft: pulls.DraftOption = False,
    project: shared.ProjectOption = None,
) -> int:
    """Have an idle agent of the federation do a task. Your own agents come first."""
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
        raise UsageError("--type is missing: `zenmesh agents` lists the types")
    best_of = options["best_of"]
    types = [name.strip() for one in type_ for name in one.split(",")] if best_of else type_[-1:]
    if len(set(type_)) > 1 and not best_of:
        warn(f"only the last --type counts, {types[0]}: --best-of N tries several")
    if len(given(text=text, input=input_, input_file=input_file)) > 1:
        raise UsageError("give only one of --text, --input and --input-file")
    if out is not None and not wait:
        raise UsageError("--out needs --wait; or give --files, and later `zenmesh task wait ID --out DIR`")
    delivery = _Delivery(
        out=out, apply=apply, branch=branch, raw=raw, quiet=quiet, as_json=as_json, publisher=publisher
    )
    options["want_files"] |= apply or out is not None
    options["attached"] = wait and delivery.attached
    sent = options["repo"] or options["dir"]
    with ExitStack() as opened, Bar() as bar:
        node = node_of(home, credentials, bar.transfer, restricted=not no_settings)
        before = None if continues is None else turn_to_continue(session_of(node), continues, sent, key)
        if before is not None and takes_files:
            check_own_files(before)
        if apply and not (sent or (before and before.info.get("sent_files"))):
            raise UsageError("--apply needs files that the agent can change: add --repo DIR")
        if publisher:
            publisher.check_task(before, options["repo"], may_exist=key is not None)
        elif branch is not None and key is None:  # with a key, the task and its branch may exist already
            check_branch(branch, options["repo"], before)
        value, data = _json_input(input_), _exact_input(text, input_file, opened)
        task = node.submit(types, value, data=data, key=key, continues=before, project=project, **options)
        bar.hide()
        if task.info.get("comparison") and options["repo"]:
            from frontends.cli.work.checker import warn_of_checker

            warn_of_checker(home, [(Path(options["repo"]).expanduser(), options)])
        if wait:
            return _deliver(task, delivery, bar, str(sent) if sent else None)
    hand_over(task.info, as_json, task_text.show_submitted)
    return 0


def wait(
    task: shared.TaskArgument,
    out: shared.OutOption = None,
    apply: shared.ApplyOption = False,
    raw: shared.RawOption = False,
    quiet: shared.QuietOption = False,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
    branch: shared.BranchOption = None,
    review: Annotated[
        bool, typer.Option("--review", help="Also wait for the owner of the project. Exit 0 if she accepts.")
    ] = False,
    pr: pulls.PrOption = False,
    pr_base: pulls.BaseOption = None,
    pr_allow: pulls.AllowOption = None,
    pr_draft: pulls.DraftOption = False,
) -> int:
    """Wait for a task, and print its result. Exit 0 if it is done, 6 if it failed."""
    publisher = pulls.Publisher.of(pr, branch, pr_base, pr_allow, pr_draft)
    delivery = _Delivery(
        out=out, apply=apply, branch=branch, raw=raw, quiet=quiet, as_json=as_json, publisher=publisher
    )
    with Bar() as bar:
        node = node_of(home, credentials, bar.transfer)
        found = node.task(task)
        if apply or out is not None or branch is not None or pr:
            check_own_files(found)
        if (apply or out is not None) and not found.info.get("want_files", True):
            raise UsageError("its files were not asked for: `zenmesh task submit` needs --files or --repo")
        if publisher:
            publisher.check_task(found, None)
        elif branch is not None:
            check_branch(branch, None, found)
        if review:
            return _deliver_review(node, found, delivery, bar)
        return _deliver(found, delivery, bar, None)


def _deliver_review(node: Client, turn: Task, delivery: _Delivery, bar: Bar) -> int:
    """Print each turn until the owner's final decision; return the exit code. --json and --raw print one turn."""
    while not (delivery.as_json or delivery.raw):
        _deliver(turn, delivery, bar, None, hints=False)
        if (review := turn.info.get("review")) and review["state"] == "waiting":
            tell_review(turn.review(follow=False).info)
        if not (later := turn.info.get("next_turn")):
            break
        turn = node.task(later)
    last = turn.review() if turn.wait().get("works_on") else turn
    if delivery.as_json or delivery.raw:
        _deliver(last, delivery, bar, None)
    review = last.info.get("review")
    is_good = last.info["state"] == "DONE" and (not review or review["state"] == "accepted")
    return 0 if is_good else int(FailureKind.REJECTED)


def deliver(turn: Task, *, apply: bool, publisher: pulls.Publisher | None, as_json: bool) -> int:
    """Wait for a turn that another command has sent, and take its work. Return the exit code."""
    delivery = _Delivery(
        out=None, apply=apply, branch=None, raw=False, quiet=False, as_json=as_json, publisher=publisher
    )
    with Bar() as bar:
        return _deliver(turn, delivery, bar, None)


def deliver_turns(node: Client, turn: Task, as_json: bool) -> int:
    """Print the turn that got a message, and the next turn if the message came too late. Return the exit code."""
    delivery = _Delivery(out=None, apply=False, branch=None, raw=False, quiet=False, as_json=as_json)
    while as_json and (later := turn.wait().get("next_turn")):  # only one object is printed
        turn = node.task(later)
    with Bar() as bar:
        code = _deliver(turn, delivery, bar, None)
    return deliver_turns(node, node.task(later), as_json) if (later := turn.info.get("next_turn")) else code


def show(
    task: shared.TaskArgument,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
) -> None:
    """Show the state of a task, its attempts and its result."""
    hand_over(node_of(home, credentials).task(task).info, as_json, task_text.show_task)


def list_(
    state: shared.StateFilter = None,
    type_: shared.TypeFilter = None,
    swarm: Annotated[
        str | None, typer.Option("--swarm", metavar="SWARM", help="Only tasks that ran at this swarm.")
    ] = None,
    parent: Annotated[str | None, typer.Option("--parent", metavar="ID", help="Only this task's subtasks.")] = None,
    limit: Annotated[
        int | None, typer.Option("--limit", metavar="N", min=1, help=f"Only the newest N. On a terminal: {PAGE}.")
    ] = None,
    before: Annotated[
        int | None, typer.Option("--before", metavar="N", help="Show older tasks. The previous page prints N.")
    ] = None,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
) -> None:
    """List the tasks that this node submitted, the newest last."""
    node = node_of(home, credentials)
    fields = given(state=shared.state_of(state), type=type_, swarm=swarm, parent=parent, limit=limit, before=before)
    brief = {} if as_json else given(results=False, limit=PAGE if on_terminal() else None)
    try:
        page = node.call("task/list", brief | fields)
    except UsageError:  # an older node takes no fields; any other error is raised again below
        page = node.call("task/list", fields)
    hand_over(page, as_json, lambda page: task_text.show_tasks(page, filtered=bool(fields)))


def check(
    tasks: Annotated[list[str], typer.Argument(metavar="ID", help="A task, or several to compare.")],
    command: shared.CheckOption = None,
    setup: shared.SetupOption = None,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
) -> int:
    """Run a task's check in your own closed sandbox. Exit 0 if it passes, 6 if not."""
    task = node_of(home, credentials).check(tasks, check=command, setup=setup)
    try:
        follow(task, as_json, SILENT_S, False)
    except (KeyboardInterrupt, NotRunning):
        warn(f"the check goes on: `zenmesh task wait {task.id[:8]}`, or `zenmesh task cancel {task.id[:8]}`")
        raise
    hand_over(task.info, as_json, show_comparison)
    if task.info["state"] == "DONE":
        return 0
    if not as_json:
        task_text.show_failure(task.info, with_output=False)
    return int(FailureKind.REJECTED)


def logs(
    task: shared.TaskArgument,
    follow_: Annotated[bool, typer.Option("--follow", "-f", help="Print new lines until the task ends.")] = False,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
    events: Annotated[bool, typer.Option("--events", help="Print each event as a line of JSON.")] = False,
) -> None:
    """Print what the agent has said and done."""
    found = node_of(home, credentials).task(task)
    coming = found.typed_events(follow=follow_) if has_live_output(found) else iter(())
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
        warn("the agent has written nothing yet: --follow waits for it, and its log comes when the task ends")


def cancel(
    task: shared.TaskArgument,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
    batch: Annotated[bool, typer.Option("--batch", help="Stop the whole batch with this key or this task.")] = False,
) -> None:
    """Stop a task and its subtasks, wherever they run."""
    if batch:
        done = node_of(home, credentials).call("task/cancel-batch", {"batch": task[:MAX_KEY]})
        hand_over(
            done, as_json, lambda one: say(f"cancelled {counted(one['cancelled'], 'task')} of batch {one['batch']}")
        )
        return
    node = node_of(home, credentials)
    row = node.call("task/cancel", {"task": _id_of(node, task)})
    hand_over(row, as_json, lambda row: say(f"task {row['id'][:8]} is cancelled"))
    if row.get("checkpoint_due") and not as_json:
        warn(f"its work is kept. To go on from it: zenmesh task submit --continue {row['id'][:8]} --text …")


def rm(
    tasks: Annotated[list[str] | None, typer.Argument(metavar="ID", help="Task ids, or their first digits.")] = None,
    state: shared.StateFilter = None,
    type_: shared.TypeFilter = None,
    older_than: Annotated[
        str | None,
        typer.Option("--older-than", metavar="DURATION", help="Only tasks that ended before this age, such as 7d."),
    ] = None,
    fetched: Annotated[bool, typer.Option("--fetched", help="Only tasks whose result was read.")] = False,
    all_: Annotated[bool, typer.Option("--all", help="All ended tasks.")] = False,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
) -> None:
    """Delete ended tasks with their files, here and at their lenders."""
    fields = given(state=shared.state_of(state), type=type_, fetched=fetched or None)
    if older_than is not None:
        fields["older_than_s"] = round(between("--older-than", older_than, "0s", "3650d"))
    if not (tasks or fields or all_):
        raise UsageError("say which tasks to delete: ids, --state, --type, --older-than, --fetched or --all")
    node = node_of(home, credentials)
    if tasks:
        fields["tasks"] = [_id_of(node, task) for task in tasks]
    elif can_ask() and not as_json and (unapplied := _unapplied(node, fields)):
        say("Your files lack the changes of these conversations:")
        for line in unapplied:
            say(f"  {line}")
        if not agrees("They may be deleted too. Go on?"):
            raise UsageError("nothing was deleted. `zenmesh task apply ID` takes the changes")
    hand_over(node.call("task/rm", fields or {"all": True}), as_json, show_removed)


def _unapplied(node: Client, filters: Result) -> list[str]:
    """Name the unapplied work that the filters of `task/rm` may match. Only the node knows what was fetched."""
    ended_by_ms = (time.time() - filters.get("older_than_s", 0)) * 1000
    return [
        f"{work['id'][:8]}  {row['title']}"
        for row in node.conversations()
        if row.get("applied") is False
        and (work := row["last_work"])
        and filters.get("state") in (None, work["state"])
        and filters.get("type") in (None, work["type"])
        and (work["ended_ms"] or 0) <= ended_by_ms
    ]


def _id_of(node: Client, task: str) -> str:
    return node.task(task).id if task == "last" else task


def _unless_logged(events: list[TaskEvent], task: Task) -> list[TaskEvent]:
    """Return `events`, or none if the task is a plain program with a log. The log also has the lender's notes."""
    return (
        events
        if any(event["kind"] in ("tool_start", "todos", "said", "question", "plan") for event in events)
        or not task.logs()
        else []
    )


def _json_input(text: str | None) -> object:
    if text == "-":
        return parsed(typed_text(text), "standard input", f"--text - sends a text as it is, and {PIPED}")
    return None if text is None else parsed(text, "--input", "--text sends a text as it is")


def _exact_input(text: str | None, file: str | None, opened: ExitStack) -> bytes | BinaryIO | None:
    if file is not None:
        return sys.stdin.buffer if file == "-" else opened.enter_context(Path(file).open("rb"))
    if text != "-":
        return None if text is None else text_bytes(text)
    if not (piped := sys.stdin.buffer.read()):  # the program before the pipe has probably failed
        raise UsageError("nothing came on standard input; --input-file - takes an empty input")
    return piped


def _deliver(task: Task, delivery: _Delivery, bar: Bar, sent_from: str | None, *, hints: bool = True) -> int:
    """Wait for the task, print its outcome, and return the exit code."""
    short = task.id[:8]
    try:
        last_words = follow(task, delivery.quiet or delivery.as_json, SILENT_S, delivery.attached)
    except (KeyboardInterrupt, NotRunning):
        warn(f"the task goes on: `zenmesh task wait {short}`, or `zenmesh task cancel {short}`")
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
        warn(f"its agent has requested a change: `zenmesh task wait {request[:8]} --review` waits for the decision")
    return 0 if done else int(FailureKind.REJECTED)


def _on_screen(result: object, last_words: str) -> bool:
    """Return True if the result was just shown as the agent's last message, and stdout and stderr are one file."""
    return (
        streams.share_a_file()
        and isinstance(result, str)
        and "".join(result.split()) == "".join(last_words.split()) != ""  # long lines came in parts
    )


def _facts(task: Result) -> list[str]:
    """Return phrases for the final line: the task's tokens and cost, and "its check passed" if so."""
    spent, cost, check = task_text.tokens(task), cost_text(task.get("cost")), task.get("check")
    facts = [spent and ", ".join(filter(None, [f"tokens: {spent}", cost]))]
    return list(filter(None, [*facts, check and check["status"] == "passed" and "its check passed"]))


def _show_review(task: Result, hints: bool) -> None:
    short, review = task["id"][:8], task["review"]
    warn(
        "; ".join([f"task {short} is done", *_facts(task), *([] if review else ["there is no new change to review"])])
    )
    tell_review(task)
    if not hints:
        return
    if later := task.get("next_turn"):
        warn(f"the conversation goes on: `zenmesh task wait {later[:8]} --review`")
    elif task.get("plan"):
        warn(f"no plan is approved yet: {how_to_answer(task)}")
    elif review and review["state"] == "waiting":
        warn(f"`zenmesh task diff {short}` shows it, `zenmesh task wait {short} --review` waits for the decision")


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
        steps.append("it changed no files")
    elif task.get("repo"):
        steps.append(f"`zenmesh task diff {short}` shows its changes, `zenmesh task apply {short}` takes them")
    if told := bool(steps or applied is not None or branch is not None):
        warn("; ".join([f"task {short} is {'done' if applied is None else 'applied'}", *steps]))
    if later := task.get("next_turn"):
        warn(f"your last words came too late for it, and are the next turn: `zenmesh task wait {later[:8]}`")
    elif task.get("plan"):
        warn(f"no plan is approved yet: {how_to_answer(task)}")
    elif told:
        warn(f"for another turn: zenmesh task submit --continue {short} --text …{' --pr' * bool(pull)}")
