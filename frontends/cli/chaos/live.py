"""`zenmesh chaos live`: fault injection for real nodes in real processes, in network namespaces or on loopback.

| exit | |
|---|---|
| 0 | all checks passed |
| 1 | a check failed; homes, logs and traces are kept, and their directory is printed |
| 2 | the scenario does not exist, is invalid, or cannot run on real processes or on this machine's network |
| 9 | the run is inconclusive: an action was skipped, or did not achieve its purpose |
"""

from __future__ import annotations

import json
import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

from frontends.cli.asking import Result, print_result
from frontends.cli.chaos.files import check_destination, command, read, write_new
from frontends.cli.chaos.scenarios import SwarmsOption, TraceOption
from frontends.cli.chaos.screen import meter
from frontends.cli.chaos.verdict import (
    EXIT_CODES,
    StrictOption,
    happened_facts,
    inconclusive_lines,
    inconclusive_reasons,
    verdict_fields,
)
from frontends.cli.console import facts, say, table
from frontends.cli.options import JsonOption, argument, between, option
from wire.errors import UsageError

if TYPE_CHECKING:
    from chaos.live.play import Verdict
    from chaos.scenarios.actions import AnyAction
    from chaos.scenarios.scenario import Scenario

MAX_FAULTS = 8  # the maximum number of faults printed
MAX_TASKS = 3  # the maximum number of disturbed tasks printed for each fault
MAX_LABEL = 100  # the maximum number of characters of a task's input that the timeline shows


def live(
    name: Annotated[
        str,
        argument(
            "NAME",
            "A scenario file, or one of happy-path, partition, apart, byzantine, recovery, high-load, leader, "
            "degraded, lans and random.",
        ),
    ],
    swarms: SwarmsOption = None,
    seed: Annotated[int | None, option("--seed SEED", "The seed for choosing faults. Default: 1.")] = None,
    lasting: Annotated[str | None, option("--for DURATION", "The duration of the run. Default: 30s.")] = None,
    root: Annotated[
        bool | None,
        option(
            "--root/--no-root",
            "Use network namespaces (--root) or loopback (--no-root). Default: namespaces if available.",
        ),
    ] = None,
    trace: TraceOption = None,
    keep: Annotated[bool, option("--keep", "Keep the homes, logs and traces.")] = False,
    as_json: JsonOption = False,
    save: Annotated[
        Path | None, option("--save FILE", "Save the scenario to this file, so that you can edit and rerun it.")
    ] = None,
    strict: StrictOption = True,
) -> int:
    """Inject faults into real nodes and your own agents."""
    from chaos.live.play import play_scenario

    scenario, folder, again, written = _chosen(name, swarms, seed, lasting)
    check_destination("--trace", trace)
    check_destination("--save", save)
    saved = None if save is None else str(write_new(save, scenario))
    with meter(None, as_json) as show:
        verdict = play_scenario(scenario, folder, root=root, keep=keep, tell=lambda text: show(0, text))
    untested = verdict.summary.untested(scenario, written)
    outcome = verdict_fields(failed=bool(verdict.broken), untested=untested, strict=strict)
    if trace is not None:
        _write_page(trace, scenario, verdict, again, inconclusive_reasons(outcome))
    page = None if trace is None else str(trace)
    result = {**outcome, **_result(scenario, verdict, written), "page": page, "file": saved}
    print_result(result, as_json, _show)
    return EXIT_CODES[result["verdict"]]


def _chosen(
    name: str, swarms: int | None, seed: int | None, lasting: str | None
) -> tuple[Scenario, Path, str, Sequence[AnyAction] | None]:
    """Load or generate the scenario that the command line selects.

    Returns the scenario, its directory, the command that reruns it, and the actions that must take effect for the run
    to be conclusive. The last value is None if the faults were generated randomly, because the network may not
    support all of them.
    """
    from chaos.live.named import STORIES, make_plan, scenario_of
    from chaos.live.settings import settings_of

    file = Path(name)
    if name not in STORIES and (file.suffix or os.path.exists(name)):
        if (swarms, seed, lasting) != (None, None, None):
            raise UsageError(
                "--swarms, --seed and --for cannot be used with a scenario file: set swarms, seed and faults_s in"
                " the file"
            )
        scenario = read(file, settings_of)
        return scenario, file.absolute().parent, command("live", file), scenario.actions
    seconds = between("--for", lasting or "30s", "1s", "24h")
    plan = make_plan(name, seed=1 if seed is None else seed, swarms=swarms, seconds=seconds)
    again = f"zenmesh chaos live {name} --swarms {len(plan.names)} --seed {plan.seed} --for {seconds:g}s"
    scenario = scenario_of(plan)
    return scenario, Path.cwd(), again, None if plan.faults else scenario.actions


def _write_page(file: Path, scenario: Scenario, verdict: Verdict, again: str, inconclusive: list[str]) -> None:
    from chaos.live.timeline import live_page

    evidence = verdict.evidence
    text = live_page(
        scenario.name,
        scenario.seed,
        scenario.swarms,
        deeds=verdict.deeds,
        traced=evidence.traced,
        peers={row["peer_id"]: row["swarm"] for status in evidence.final.values() for row in status["members"]},
        violations=[(one.check, one.swarm, one.what) for one in verdict.broken],
        command=again,
        ground=verdict.ground,
        began_ms=evidence.began_ms,
        inconclusive=inconclusive,
        task_labels={
            task["id"]: json.dumps(task["input"])[:MAX_LABEL]
            for task in evidence.own_tasks
            if task["input"] is not None
        },
    )
    file.write_text(text, "utf-8")


def _result(scenario: Scenario, verdict: Verdict, written: Sequence[AnyAction] | None) -> dict[str, Any]:
    from chaos.live.lag import lags, waits

    evidence = verdict.evidence
    ended = [task.row for task in evidence.tasks if task.row.get("state") == "DONE"]
    own = {(write.swarm, write.seq) for write in evidence.written}
    took = {
        "writes": [ms for each in waits(evidence.traced, evidence.honest, own).values() for ms in each],
        "allocation": [task["result"]["began_ms"] - task["submitted_ms"] for task in ended],
        "tasks": [task["ended_ms"] - task["submitted_ms"] for task in ended],
    }
    lag = lags(evidence.traced, evidence.honest, own)
    unlike = {one.swarm for one in verdict.broken if one.check in ("alive", "convergence", "durability")}
    most = {
        name: max((seen.status["rss_bytes"] for seen in evidence.sightings if seen.swarm == name), default=0)
        for name in scenario.hosts
    }
    return {
        "scenario": scenario.name,
        "seed": scenario.seed,
        "ground": verdict.ground,
        "for_s": scenario.faults_s,
        "left_out": list(evidence.left_out),
        "writes_per_minute": round(60 * len(evidence.written) / evidence.writing_s) if evidence.writing_s else 0,
        "tasks_per_minute": round(60 * len(ended) / evidence.working_s) if evidence.working_s else 0,
        "tasks_lent": sum(task.row.get("swarm") != task.swarm for task in evidence.tasks),
        "faults": [
            {
                "at_ms": step.wall_ms - evidence.began_ms,
                "what": step.text,
                "disturbed": [{"task": id_, "retried": retried} for id_, retried in tasks.items()],
            }
            for step, tasks in verdict.disturbed
        ],
        "happened": verdict.summary.as_json(written),
        "results": list(evidence.own_tasks),
        "latency_ms": {name: _spread(times) for name, times in took.items()},
        "swarms": [
            {
                "swarm": name,
                "lifecycle": evidence.final[name]["lifecycle"] if name in evidence.final else None,
                "height": evidence.final[name]["height"] if name in evidence.final else None,
                "hostile": name in evidence.hostile,
                "acknowledged": sum(write.swarm == name for write in evidence.written),
                "lag_median_ms": lag[name].median if name in lag else None,
                "lag_longest_ms": lag[name].longest if name in lag else None,
                "converged": name not in evidence.hostile and not unlike & {name, ""},
                "rss_bytes": most[name],
                "cpu": _cores([seen.status for seen in evidence.sightings if seen.swarm == name]),
            }
            for name in scenario.hosts
        ],
        "violations": [
            {"checker": one.check, "swarm": one.swarm or None, "what": one.what} for one in verdict.broken
        ],
        "directory": None if verdict.directory is None else str(verdict.directory),
    }


def _show(result: Result) -> None:
    say("")
    table(
        ["swarm", "lifecycle", "height", "acknowledged", "lag", "max lag", "converged", "memory", "CPU"],
        [
            [
                row["swarm"],
                row["lifecycle"],
                row["height"],
                row["acknowledged"],
                _time(row["lag_median_ms"]),
                _time(row["lag_longest_ms"]),
                "Byzantine" if row["hostile"] else "yes" if row["converged"] else "no",
                f"{row['rss_bytes'] / 1e6:.0f} MB",
                None if row["cpu"] is None else f"{row['cpu']:.0%}",
            ]
            for row in result["swarms"]
        ],
    )
    say("")
    broken = [f"{one['checker']}: {one['what']} ({one['swarm'] or 'all'})" for one in result["violations"]]
    rates = {"writes": result["writes_per_minute"], "tasks": result["tasks_per_minute"]}
    facts(
        {
            "scenario": f"{result['scenario']}, seed {result['seed']}, {result['for_s']:g} s, on {result['ground']}",
            "faults": _faults(result) or None,
            **happened_facts(result),
            "per minute": ", ".join(f"{rate} {what}" for what, rate in rates.items() if rate) or None,
            "p50 latency": _latencies(result, "p50") or None,
            "p99 latency": _latencies(result, "p99") or None,
            "passed": "every check" if result["verdict"] == "passed" else None,
            "inconclusive": inconclusive_lines(result),
            "failed": broken or None,
            "file": result["file"],
            "timeline": result["page"],
            "kept in": result["directory"],
        }
    )


def _faults(result: Result) -> list[str]:
    faults, has_tasks = result["faults"], result["happened"]["tasks"]["submitted"]
    lines = [
        f"at {fault['at_ms'] / 1_000:.1f} s: {fault['what']}" + (_disturbed(fault["disturbed"]) if has_tasks else "")
        for fault in faults[:MAX_FAULTS]
    ]
    return lines + ([f"and {len(faults) - MAX_FAULTS} more"] if len(faults) > MAX_FAULTS else [])


def _disturbed(tasks: list[dict[str, Any]]) -> str:
    """Describe the tasks that a fault affected, for example "; disturbed task 3cc76095 (retried)".

    The result is meant to be appended to another line.
    """
    if len(tasks) > MAX_TASKS:
        return f"; disturbed {len(tasks)} tasks ({sum(task['retried'] for task in tasks)} retried)"
    names = [f"task {task['task'][:8]} ({'retried' if task['retried'] else 'not retried'})" for task in tasks]
    return f"; disturbed {', '.join(names) or 'no task'}"


def _cores(statuses: Sequence[Mapping[str, Any]]) -> float | None:
    """Return the average number of CPU cores that a node has used since it last started.

    CPU time spent on startup is not counted.
    """
    seen = [status for status in statuses if status["pid"] == statuses[-1]["pid"]]
    if not seen or not (seconds := seen[-1]["uptime_s"] - seen[0]["uptime_s"]):
        return None
    return round(float(seen[-1]["cpu_s"] - seen[0]["cpu_s"]) / int(seconds), 3)


def _latencies(result: Result, share: str) -> str:
    """Format the write and task latencies at the percentile given by `share`."""
    what = {"writes": "readable everywhere", "allocation": "assigned to an agent", "tasks": "done"}
    found = {text: result["latency_ms"][name] for name, text in what.items()}
    return ", ".join(f"{text} after {_time(spread[share])}" for text, spread in found.items() if spread)


def _spread(times: list[int]) -> dict[str, int] | None:
    if not times:
        return None
    ordered = sorted(times)
    return {"p50": ordered[len(ordered) // 2], "p99": ordered[len(ordered) * 99 // 100]}


def _time(ms: int | None) -> str | None:
    return None if ms is None else f"{ms} ms" if ms < 1_000 else f"{ms / 1_000:.1f} s"
