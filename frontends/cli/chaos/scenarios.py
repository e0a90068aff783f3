"""`zenmesh chaos`: test a federation under faults in a simulator. No home or network is required.

| exit | |
|---|---|
| 0 | all invariants passed |
| 1 | an invariant was violated; the last line is the command that reproduces the failure |
| 2 | the scenario or file does not exist, or the file is not a scenario |
| 9 | the replay is inconclusive: an action that a person wrote was skipped, or did not achieve its purpose |
"""

from __future__ import annotations

import shlex
import time
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

from frontends.cli.asking import Result, print_result
from frontends.cli.chaos.files import check_destination, command, read, write_new
from frontends.cli.chaos.screen import meter
from frontends.cli.chaos.verdict import (
    EXIT_CODES,
    StrictOption,
    happened_facts,
    inconclusive_lines,
    inconclusive_reasons,
    verdict_fields,
)
from frontends.cli.console import facts, table
from frontends.cli.options import JsonOption, argument, between, option
from wire.errors import FailureKind, UsageError

if TYPE_CHECKING:
    from chaos.checkers import Violation
    from chaos.fuzzing.minimize import Minimizer
    from chaos.scenarios.actions import AnyAction
    from chaos.scenarios.scenario import Scenario
    from chaos.simulator.runner import Report

BROKEN = int(FailureKind.FAILED)

SwarmsOption = Annotated[int | None, option("--swarms N", "The number of swarms.", min=1)]
ForOption = Annotated[str, option("--for DURATION", "How long to inject faults, in simulated time.")]
TraceOption = Annotated[Path | None, option("--trace FILE", "Write the timeline to this HTML file.")]
CanaryOption = Annotated[
    str | None, option("--canary NAME", "Inject this bug into the nodes (see `zenmesh chaos canaries`).")
]
FileArgument = Annotated[Path, argument("FILE", "A scenario file, in JSON.")]


def list_(as_json: JsonOption = False) -> None:
    """List the built-in scenarios."""
    from chaos.scenarios.named import NAMED

    rows = [{"name": name, "swarms": entry.swarms, "what": entry.what} for name, entry in NAMED.items()]
    print_result({"scenarios": rows}, as_json, _show_list)


def _show_list(result: Result) -> None:
    table(
        ["name", "swarms", "description"], [[row["name"], row["swarms"], row["what"]] for row in result["scenarios"]]
    )


def run(
    name: Annotated[str, argument("NAME", "A scenario from `zenmesh chaos list`.")],
    swarms: SwarmsOption = None,
    seed: Annotated[int, option("--seed SEED", "The seed for all random choices.")] = 1,
    faults_for: Annotated[
        str | None,
        option(
            "--for DURATION",
            "How long to inject faults, in simulated time. Default: 60s, or the full length of the month scenario.",
        ),
    ] = None,
    canary: CanaryOption = None,
    trace: TraceOption = None,
    save: Annotated[
        Path | None, option("--save FILE", "Save the scenario to this file, so that you can edit and replay it.")
    ] = None,
    as_json: JsonOption = False,
) -> int:
    """Run a built-in scenario in the simulator."""
    from chaos.scenarios.named import again, named

    faults_s = None if faults_for is None else seconds_of_faults(faults_for)
    scenario = named(name, seed=seed, swarms=swarms, faults_s=faults_s, canary=canary)
    check_destination("--save", save)
    result = _run(scenario, again(scenario), trace, as_json)
    result["file"] = None if save is None else str(write_new(save, scenario))
    print_result(result, as_json, _show_run)
    return BROKEN if result["violations"] else 0


def replay(
    file: FileArgument,
    canary: CanaryOption = None,
    trace: TraceOption = None,
    as_json: JsonOption = False,
    strict: StrictOption = True,
) -> int:
    """Replay a scenario file in the simulator."""
    from msgspec.structs import replace

    from chaos.validation import written_actions

    scenario = read(file)
    written = written_actions(scenario)
    planted = "" if canary is None else f" --canary {shlex.quote(canary)}"
    if canary is not None and canary != scenario.canary:
        scenario = replace(scenario, canary=canary, digest=None)
    result = _run(scenario, command("replay", file) + planted, trace, as_json, written, strict)
    result |= {"file": str(file), "recorded_digest": scenario.digest}
    print_result(result, as_json, _show_run)
    return EXIT_CODES[result["verdict"]]


def seconds_of_faults(option: str) -> int:
    return int(between("--for", option, "1s", "24h"))


def _run(
    scenario: Scenario,
    again: str,
    trace: Path | None,
    as_json: bool,
    written: list[AnyAction] | None = None,
    strict: bool = True,
) -> dict[str, Any]:
    """Run a scenario in the simulator, and return the result as a JSON object.

    `written` lists the actions that the scenario's author specified, as opposed to randomly generated ones. If one of
    them does not take effect, a `strict` run is inconclusive.
    """
    from chaos.simulator.runner import run as run_in_world

    check_destination("--trace", trace)
    with meter(scenario.faults_s, as_json) as show:

        def on_progress(now: int) -> None:
            second = now // 1_000_000
            healed = "" if second <= scenario.faults_s else ", healed: waiting for convergence"
            show(second, f"{second} of {scenario.faults_s} s of faults{healed}")

        report = run_in_world(scenario, keep=trace is not None, progress=on_progress)
    untested = report.summary.untested(scenario, written)
    verdict = verdict_fields(failed=report.violation is not None, untested=untested, strict=strict)
    if trace is not None:
        _write_page(trace, report, again, inconclusive_reasons(verdict))
    return {
        **verdict,
        "scenario": scenario.name,
        "seed": scenario.seed,
        "swarms": scenario.swarms,
        "canary": scenario.canary,
        "virtual_s": report.virtual / 1e6,
        "settled_s": None if report.settled is None else report.settled / 1e6,
        "events": report.events,
        "happened": report.summary.as_json(written),
        "violations": [] if report.violation is None else [as_dict(report.violation)],
        "trace_digest": report.digest,
        "page": None if trace is None else str(trace),
        "command": again,
    }


def _write_page(file: Path, report: Report, again: str, inconclusive: list[str]) -> None:
    from msgspec.structs import replace

    from chaos.timeline import page

    outcome = report.violation.checker if report.violation else "inconclusive" if inconclusive else "passed"
    title = f"{report.scenario.name}: {outcome}"
    violations = [] if report.violation is None else [report.violation]
    aimed = replace(report.scenario, actions=report.performed)
    text = page(report.trace, aimed, title=title, violations=violations, command=again, inconclusive=inconclusive)
    file.write_text(text, "utf-8")


def as_dict(violation: Violation) -> dict[str, Any]:
    return {
        "checker": violation.checker,
        "at_s": violation.at / 1e6,
        "host": violation.host or None,
        "what": violation.what,
    }


def sentence(violation: Result) -> str:
    where = violation["host"] or "all hosts"
    return f"{violation['checker']}: {violation['what']} ({where}, at {violation['at_s']:.6f} s)"


def _show_run(result: Result) -> None:
    settled = None if result["violations"] else result["settled_s"]
    facts(
        {
            "scenario": f"{result['scenario']}, {result['swarms']} swarms, seed {result['seed']}",
            "file": result["file"],
            "injected bug": result["canary"],
            **happened_facts(result),
            "took": f"{result['virtual_s']:.1f} s of simulated time, {result['events']} events",
            "converged": None if settled is None else f"{settled:.1f} s after a majority of the nodes was repaired",
            "digest": result["trace_digest"],
            "recorded": _compared(result),
            "timeline": result["page"],
            "passed": "every invariant" if result["verdict"] == "passed" else None,
            "inconclusive": inconclusive_lines(result),
            "failed": [sentence(one) for one in result["violations"]] or None,
            "replay": result["command"] if result["violations"] else None,
        }
    )


def _compared(result: Result) -> str | None:
    recorded = result.get("recorded_digest")
    if recorded is None:
        return None
    return (
        "identical, bit for bit"
        if recorded == result["trace_digest"]
        else f"{recorded}, recorded with different code"
    )


def minimize(
    file: FileArgument,
    out: Annotated[Path | None, option("--out FILE", "Write the result to this file. Default: next to FILE.")] = None,
    limit: Annotated[
        str | None, option("--time DURATION", "Stop after this long and keep the best result so far.")
    ] = None,
    as_json: JsonOption = False,
) -> int:
    """Shrink a failing scenario. The result is written to a new file."""
    from chaos.fuzzing.minimize import Minimizer, size

    wanted = out or file.with_suffix(".min.json")
    scenario = read(file)
    check_destination("--out", wanted)
    limit_s = None if limit is None else between("--time", limit, "1s", "366d")
    began, ended = time.monotonic(), True
    with meter(None, as_json) as show:

        def on_progress(minimizer: Minimizer) -> None:
            show(minimizer.runs, f"{size(minimizer.best)} left")
            if limit_s is not None and time.monotonic() - began >= limit_s:
                raise TimeoutError

        minimizer = Minimizer(scenario, on_progress)
        try:
            if not minimizer.search():
                raise UsageError(f"{file}: this scenario does not fail, so there is nothing to minimize")
        except (KeyboardInterrupt, TimeoutError):
            ended = False
    if minimizer.violation is None:
        raise KeyboardInterrupt
    path = write_new(wanted, minimizer.best)
    result = {
        "file": str(path),
        "swarms": minimizer.best.swarms,
        "actions": len(minimizer.best.actions),
        "actions_before": len(scenario.actions),
        "faults_s": minimizer.best.faults_s,
        "runs": minimizer.runs,
        "least": ended,
        "violations": [as_dict(minimizer.violation)],
        "trace_digest": minimizer.best.digest,
        "command": command("replay", path),
    }
    print_result(result, as_json, _show_minimize)
    return 0


def _show_minimize(result: Result) -> None:
    facts(
        {
            "remaining": f"{result['actions']} of {result['actions_before']} actions, {result['swarms']} swarms,"
            f" {result['faults_s']} s of faults, after {result['runs']} runs"
            + ("" if result["least"] else "; stopped early, so it may not be minimal"),
            "failed": [sentence(one) for one in result["violations"]],
            "saved to": result["file"],
            "replay": result["command"],
        }
    )
