"""The `plan` commands: run, follow, cancel and draft plans."""

from __future__ import annotations

import shlex
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from itertools import islice
from operator import itemgetter
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import zenmesh
from frontends.cli.asking import Result, node_of, print_json, print_result, typed_text, warn
from frontends.cli.console import can_ask, clean, confirm, say, table
from frontends.cli.options import CredentialsOption, JsonOption, NodeOption, argument, option
from frontends.cli.work.task_options import ToOption
from frontends.cli.work.task_progress import Bar
from frontends.coding.cli import pull_requests as pulls
from frontends.coding.cli.checker import warn_of_checker
from frontends.coding.cli.task_branches import branch_row, show_branch
from frontends.coding.cli.user_settings import NoSettingsOption
from frontends.text.costs import usd_text
from frontends.text.times import ago
from wire.errors import FailureKind, UsageError
from zenmesh import NotRunning, Plan
from zenmesh.client.restrictions import restrictions
from zenmesh.client.session import session_of
from zenmesh.client.submission import as_list
from zenmesh.codes import Code
from zenmesh.coding.conversation.offers import coding_offers
from zenmesh.common.coded_rows import warnings_in
from zenmesh.files.trees.errors import some
from zenmesh.plans.plan_file import PlanFile
from zenmesh.plans.steps import works_on

if TYPE_CHECKING:
    from zenmesh.results import Agents

MAX_PRINTED_REASONS = 10  # the maximum number of rerun reasons to print
SAME_INPUTS = "text, agent, files, rules, setup, check and earlier steps"

PlanArgument = Annotated[str, argument("NAME", "The plan's name, as listed by `zenmesh plan list`.")]


def run(
    file: Annotated[Path, argument("FILE", "The plan, as a TOML file.")],
    wait: Annotated[
        bool,
        option(
            "--wait", "Wait for the plan, then create its branches. Exit with 0 if all steps succeed, or 6 if not."
        ),
    ] = False,
    dry_run: Annotated[
        bool, option("--dry-run", "Validate the plan and show its order and maximum cost, without running it.")
    ] = False,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
    keep_base: Annotated[
        bool, option("--keep-base", "Reuse the files from the last run, even if yours have changed since.")
    ] = False,
    pr: Annotated[
        bool, option("--pr", "Wait for the plan, then push its branches and open or update their pull requests.")
    ] = False,
    pr_base: pulls.BaseOption = None,
    pr_allow: pulls.AllowOption = None,
    pr_draft: pulls.DraftOption = False,
    no_settings: NoSettingsOption = False,
) -> int:
    """Run the steps of a plan. Running it again executes only the steps that are unfinished or have changed."""
    publisher = pulls.Publisher.of(pr, None, pr_base, pr_allow, pr_draft)
    with _one_error_per_line(as_json), Bar() as bar:
        read = PlanFile(file)
        if publisher:
            publisher.check_plan(read)
        node = node_of(home, credentials, bar.transfer, restricted=not no_settings)
        asks = can_ask() and not (keep_base or dry_run or as_json)
        plan = node.run_plan(read, dry_run=dry_run, keep_base=partial(_keeps_base, bar) if asks else keep_base)
    warn_of_checker(home, _checked_here(read, plan.info))
    if dry_run:
        result = {**plan.info, "most_usd": _most_usd(read, plan.info)}
        print_result(result, as_json, partial(_show_order, read, node.agents()))
        return 0
    if not as_json:
        _tell_reuse(plan.info)
    if wait or pr:
        return _follow(plan, read, as_json, publisher)
    print_result(plan.info, as_json, partial(_show_with_advice, file=str(file)))
    return 0


def status(
    name: PlanArgument, home: NodeOption = None, credentials: CredentialsOption = None, as_json: JsonOption = False
) -> None:
    """Show the steps of a plan."""
    from zenmesh.client.new_rules import warn_of_open_steps

    plan = node_of(home, credentials).plan(_name_of(name))
    print_result(plan.info, as_json, _show_with_advice)
    warn_of_open_steps(session_of(plan), plan.info)


def list_(home: NodeOption = None, credentials: CredentialsOption = None, as_json: JsonOption = False) -> None:
    """List your plans, newest first."""
    print_result({"plans": node_of(home, credentials).plans()}, as_json, _show_list)


def cancel(
    name: PlanArgument, home: NodeOption = None, credentials: CredentialsOption = None, as_json: JsonOption = False
) -> None:
    """Cancel a plan's unfinished steps."""
    print_result(node_of(home, credentials).plan(_name_of(name)).cancel(), as_json, _show_with_advice)


def draft(
    goal: Annotated[str, argument("GOAL", "What the plan should achieve. Use - to read standard input.")],
    out: Annotated[Path, option("--out FILE", "Write the plan to this new file.")] = Path("plan.toml"),
    type_: Annotated[
        str | None, option("--type TYPE", "Use this agent type to write the plan. Default: a coding agent.")
    ] = None,
    to: ToOption = None,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
) -> None:
    """Have an agent draft a plan for the available agents. You then review the plan and run it."""
    from zenmesh.plans.draft import draft as written

    if out.exists() or not out.parent.is_dir():
        raise UsageError(f"{out} already exists, or its directory is missing: specify another file with --out")
    node = node_of(home, credentials, restricted=True)
    type_ = type_ or coding_offers(node, to=to or as_list(restrictions().get("to")))[0].type
    with _one_error_per_line(as_json), Bar() as bar:
        bar.show("an agent is writing the plan", 0, None)
        text = written(node, typed_text(goal), type_, out, tuple(to or ()))
    with out.open("x", encoding="utf-8") as file:
        file.write(text)
    print_result({"file": str(out), "text": text}, as_json, lambda _: print(text, end=""))
    warn(f"an agent wrote {out}. Review it, then run: zenmesh plan run {out} --dry-run")


@contextmanager
def _one_error_per_line(as_json: bool) -> Iterator[None]:
    try:
        yield
    except (zenmesh.UsageError, zenmesh.OperationFailed) as error:
        *first, last = [str(error)] if as_json else str(error).split("\n")
        for line in first:
            warn(line)
        error.args = (last,)
        raise


def _keeps_base(bar: Bar, change: str) -> bool:
    bar.hide()
    say(f"You have changed {change} since the last run.")
    return not confirm("Rerun the completed steps on your new files? Answer no to keep their results.")


def _checked_here(file: PlanFile, plan: Result) -> list[tuple[Path, Result]]:
    """Return the repository and task fields of each plan step whose check may still run on this node.

    Two kinds of step qualify: unfinished best-of-N steps, and steps whose changes are inputs to an unfinished merge
    step.
    """
    open_ = [step for step in plan["steps"] if step["state"] != "DONE"]
    names = {step["name"] for step in open_}
    merged = {need for step in open_ if step["merge"] for need in step["needs"]}
    return [
        (step.repo, step.fields)
        for step in file.steps
        if step.repo and (step.name in merged or (step.name in names and step.fields.get("best_of", 1) > 1))
    ]


def _tell_reuse(plan: Result) -> None:
    """List the steps that are reused from the last run, and explain why each remaining step is run again."""
    new, causes = set(plan["new"]), dict[str, list[str]]()
    if kept := [step["name"] for step in plan["steps"] if step["name"] not in new]:
        count = f"{len(kept):,} of {len(plan['steps']):,}"
        warn(f"reusing steps from the last run: {count} ({some(kept)}). Their {SAME_INPUTS} are unchanged")
    for name, why in plan.get("again", {}).items():
        causes.setdefault(why, []).append(name)
    for why, names in islice(causes.items(), MAX_PRINTED_REASONS):
        warn(f"rerunning: {some(names)} ({why})")
    if len(causes) > MAX_PRINTED_REASONS:
        warn(f"rerunning: {sum(map(len, islice(causes.values(), MAX_PRINTED_REASONS, None))):,} more steps")


def _tell_warnings(plan: Result) -> None:
    """Print each distinct step warning once, followed by the warnings for the whole plan."""
    sys.stdout.flush()
    steps: dict[str, list[str]] = {}
    for step in plan["steps"]:
        for warning in step.get("warnings", ()):
            steps.setdefault(warning, []).append(step["name"])
    for warning in (*(f"{some(names)}: {text}" for text, names in steps.items()), *warnings_in(plan)):
        warn(warning)


def _name_of(given: str) -> str:
    """Return a plan's name, given either the name or the path of the plan's file."""
    return PlanFile(Path(given)).name if given.endswith(".toml") and Path(given).is_file() else given


def _follow(plan: Plan, file: PlanFile, as_json: bool, publisher: pulls.Publisher | None) -> int:
    printed: dict[str, str] = {}

    def show(info: Result) -> None:
        lines = [(step["name"], _news(step)) for step in info["steps"] if step["state"] != "QUEUED"]
        news = [f"{name}: {line}" for name, line in lines if printed.get(name) != line]
        printed.update(lines)
        if news and not as_json:
            bar.hide()
            print("\n".join(map(clean, news)), file=sys.stderr)
        waits = next((f" · {one['name']}: {one['reason']}" for one in info["steps"] if _is_open(one)), "")
        bar.show(f"{_counts(info)}{waits}", info["counts"].get("DONE", 0), len(info["steps"]))

    try:
        with Bar() as bar:
            show(plan.info)
            plan.wait(on_change=show)
    except (KeyboardInterrupt, NotRunning):
        warn(
            f"the plan is still running: check it with `zenmesh plan show {plan.name}`, or stop it with `zenmesh"
            f" plan cancel {plan.name}`"
        )
        raise
    by_place = publisher.branches(plan) if publisher else plan.branches(file.branch)
    branches = [{"directory": place, **branch_row(made)} for place, made in by_place.items()]
    if publisher and plan.info["state"] == "DONE":
        saved = publisher.plan(plan, file, by_place)
        branches = [{**made, "pull_request": saved.get(made["directory"])} for made in branches]
        plan.refresh()  # drafting the pull requests has added to its cost
    elif publisher:
        warn("nothing was pushed, because not all steps are done")
    if as_json:
        print_json({**plan.info, "branches": branches})
    else:
        _show_plan(plan.info)
        for made in branches:
            say(f"in {made['directory']}:")
            show_branch({"branch": made})
            pulls.show_pull_request(made.get("pull_request"))
        if plan.info["state"] != "DONE":
            _advise(plan.info, str(file.path))
    return 0 if plan.info["state"] == "DONE" else int(FailureKind.REJECTED)


def _is_open(step: Result) -> bool:
    return step["state"] == "QUEUED" and bool(step["reason"]) and step.get("reason_code") != Code.WAITS_FOR_TASK


def _news(step: Result) -> str:
    where = f" on {step['swarm']}" if step["swarm"] else ""
    why = f": {step['reason']}" if step["reason"] and (step["state"] != "RUNNING" or step.get("review")) else ""
    return f"{step['state'].lower()}{where}{why}"


def _counts(plan: Result) -> str:
    return ", ".join(f"{count} {state.lower()}" for state, count in plan["counts"].items())


def _cost(plan: Result) -> str:
    limit = "" if plan["max_usd"] is None else f" of {usd_text(plan['max_usd'])}"
    return f"{usd_text(plan['usd'])}{limit}"


def _show_plan(plan: Result) -> None:
    rows = [
        [one["name"], one["state"].lower(), one["swarm"], one["task"][:8], usd_text(one["usd"]), one["reason"] or ""]
        for one in plan["steps"]
    ]
    table(["step", "state", "swarm", "task", "cost", "reason"], rows)
    say(f"plan {plan['name']}: {_counts(plan)}; about {_cost(plan)}")
    _tell_warnings(plan)


def _show_with_advice(plan: Result, file: str = "FILE") -> None:
    _show_plan(plan)
    _advise(plan, file)


def _advise(plan: Result, file: str) -> None:
    """Suggest the command that the user should run next for this plan.

    The suggestion is always `zenmesh plan run --wait`, and only the explanation varies. That one command waits for a
    running plan, retries failed steps and creates the branches.
    """
    sys.stdout.flush()
    has_files, counts = any(step["origin"] for step in plan["steps"]), plan["counts"]
    command = f"`zenmesh plan run {shlex.quote(file)} --wait{' --keep-base' * has_files}`"
    if counts.get("FAILED") or counts.get("CANCELLED"):
        warn(f"see `zenmesh task show TASK` for details. Run {command} to retry the failed and cancelled steps")
    elif plan["state"] != "DONE":
        warn(f"run {command} to follow the plan and create its branches")
    elif has_files:
        warn(f"run {command} to create the branches if you do not have them yet")


def _show_list(result: Result) -> None:
    if not result["plans"]:
        say("no plans. Use `zenmesh plan run FILE` to run one")
        return
    rows = [
        [plan["name"], plan["state"].lower(), ago(plan["started_ms"]), _counts(plan), _cost(plan)]
        for plan in result["plans"]
    ]
    table(["plan", "state", "started", "steps", "cost"], rows)


def _most_usd(file: PlanFile, plan: Result) -> float | None:
    """Return the maximum cost of this run in dollars, or None if only the lenders' quotas limit it."""
    limits = {step.name: step.fields.get("max_usd") for step in file.steps}
    highest_limit = None if None in limits.values() else max(filter(None, limits.values()))  # assumed for merge steps
    open_ = [limits.get(step["name"], highest_limit) for step in plan["steps"] if step["state"] != "DONE"]
    left = None if plan["max_usd"] is None else max(0.0, plan["max_usd"] - plan["usd"])
    steps = None if None in open_ else float(sum(filter(None, open_)))
    return min((one for one in (left, steps) if one is not None), default=None)


def _show_order(file: PlanFile, agents: Agents, plan: Result) -> None:
    written = {step.name: step for step in file.steps}
    stages: dict[str, int] = {}
    rows: list[tuple[int, str, str, str | None, str]] = []
    for step in plan["steps"]:
        stages[step["name"]] = stage = 1 + max((stages[need] for need in step["needs"]), default=0)
        own = written.get(step["name"])  # merge steps are not in the file
        types = as_list(own.fields.get("type") if own else None) or [step["type"]]
        if step["name"] not in plan["new"]:
            what = step["reason"] if step.get("review") == "waiting" else f"already {step['state'].lower()}"
        elif own is None:
            what = "runs only if the merge has a conflict or fails its check"
        elif works_on(own, types, agents):
            what = "runs, then waits for the owner's review"
        else:
            what = f"runs {count} attempts" if (count := own.fields.get("best_of", 1)) > 1 else "runs"
        if why := plan.get("again", {}).get(step["name"]):
            what += f" ({why})"
        rows.append((stage, step["name"], ", ".join(types), ", ".join(step["needs"]) or None, what))
    table(["order", "step", "type", "needs", "what happens"], sorted(rows, key=itemgetter(0)))
    most = plan["most_usd"]
    say(
        "the plan's cost is limited only by the lenders' quotas: set max_usd to cap it"
        if most is None
        else f"the plan can cost at most {usd_text(most)}"
    )
    _tell_warnings(plan)
