"""`zenmesh chaos live`: fault injection for real nodes in real processes, on namespaces or on loopback.

| exit | |
|---|---|
| 0 | everything held |
| 1 | something broke; homes, logs and traces are kept, and the directory is named |
| 2 | the scenario does not exist, or cannot run with this number of swarms or on this machine's network |
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from frontends.cli.asking import Result, hand_over
from frontends.cli.chaos.scenarios import BROKEN, SwarmsOption, TraceOption
from frontends.cli.chaos.screen import meter
from frontends.cli.console import facts, say, table
from frontends.cli.options import JsonOption, between
from wire.errors import UsageError

if TYPE_CHECKING:
    from bootstrap.live_chaos.plans import Plan
    from bootstrap.live_chaos.play import Verdict


def live(
    name: Annotated[
        str,
        typer.Argument(
            metavar="NAME",
            help="happy-path, partition, byzantine, recovery, high-load, degraded, lans or random.",
            show_default=False,
        ),
    ],
    swarms: SwarmsOption = None,
    seed: Annotated[int, typer.Option("--seed", metavar="SEED", help="The seed that chooses the faults.")] = 1,
    lasting: Annotated[str, typer.Option("--for", metavar="DURATION", help="The duration of the run.")] = "30s",
    root: Annotated[
        bool | None,
        typer.Option(
            "--root/--no-root", help="Use network namespaces, or loopback. Default: namespaces if possible."
        ),
    ] = None,
    trace: TraceOption = None,
    keep: Annotated[bool, typer.Option("--keep", help="Keep the homes, logs and traces.")] = False,
    as_json: JsonOption = False,
) -> int:
    """Test real node processes on a faulty network."""
    from bootstrap.live_chaos.play import play
    from bootstrap.live_chaos.stories import make_plan

    plan = make_plan(name, seed=seed, swarms=swarms, seconds=between("--for", lasting, "1s", "24h"))
    if trace is not None and not trace.parent.is_dir():
        raise UsageError(f"--trace {trace}: there is no directory {trace.parent}")
    with meter(None, as_json) as show:
        verdict = play(plan, root=root, keep=keep, tell=lambda text: show(0, text))
    if trace is not None:
        _write_page(trace, plan, verdict)
    result = {**_result(plan, verdict), "page": None if trace is None else str(trace)}
    hand_over(result, as_json, _show)
    return BROKEN if result["violations"] else 0


def _write_page(file: Path, plan: Plan, verdict: Verdict) -> None:
    from bootstrap.live_chaos.timeline import live_page

    count, evidence = len(plan.names), verdict.evidence
    text = live_page(
        plan.name,
        plan.seed,
        count,
        deeds=verdict.deeds,
        traced=evidence.traced,
        peers={row["peer_id"]: row["swarm"] for status in evidence.final.values() for row in status["members"]},
        violations=[(one.check, one.swarm, one.what) for one in verdict.broken],
        command=f"zenmesh chaos live {plan.name} --swarms {count} --seed {plan.seed} --for {plan.seconds:g}s",
        ground=verdict.ground,
    )
    file.write_text(text, "utf-8")


def _result(plan: Plan, verdict: Verdict) -> dict[str, Any]:
    from bootstrap.live_chaos.lag import lags, waits

    evidence = verdict.evidence
    ended = [task.row for task in evidence.tasks if task.row.get("state") == "DONE"]
    took = {
        "writes": [ms for each in waits(evidence.traced, evidence.honest).values() for ms in each],
        "allocation": [task["result"]["began_ms"] - task["submitted_ms"] for task in ended],
        "tasks": [task["ended_ms"] - task["submitted_ms"] for task in ended],
    }
    lag = lags(evidence.traced, evidence.honest)
    unlike = {one.swarm for one in verdict.broken if one.check in ("alive", "convergence", "durability")}
    most = {
        name: max((seen.status["rss_bytes"] for seen in evidence.sightings if seen.swarm == name), default=0)
        for name in plan.names
    }
    return {
        "scenario": plan.name,
        "seed": plan.seed,
        "ground": verdict.ground,
        "for_s": plan.seconds,
        "left_out": list(evidence.left_out),
        "writes_per_minute": round(60 * len(evidence.written) / evidence.writing_s) if evidence.writing_s else 0,
        "tasks_per_minute": round(60 * len(ended) / evidence.working_s) if evidence.working_s else 0,
        "tasks_lent": sum(task.row.get("swarm") != task.swarm for task in evidence.tasks),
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
                "cpu": _cores(evidence.final[name]) if name in evidence.final else None,
            }
            for name in plan.names
        ],
        "violations": [
            {"checker": one.check, "swarm": one.swarm or None, "what": one.what} for one in verdict.broken
        ],
        "directory": None if verdict.directory is None else str(verdict.directory),
    }


def _show(result: Result) -> None:
    say("")
    table(
        ["swarm", "lifecycle", "height", "acknowledged", "lag", "longest", "converged", "memory", "CPU"],
        [
            [
                row["swarm"],
                row["lifecycle"],
                row["height"],
                row["acknowledged"],
                _time(row["lag_median_ms"]),
                _time(row["lag_longest_ms"]),
                "it lies" if row["hostile"] else "yes" if row["converged"] else "no",
                f"{row['rss_bytes'] / 1e6:.0f} MB",
                None if row["cpu"] is None else f"{row['cpu']:.0%}",
            ]
            for row in result["swarms"]
        ],
    )
    say("")
    broken = [f"{one['checker']}: {one['what']} ({one['swarm'] or 'all'})" for one in result["violations"]]
    facts(
        {
            "scenario": f"{result['scenario']}, seed {result['seed']}, {result['for_s']:g} s, on {result['ground']}",
            "writes": f"{result['writes_per_minute']} a minute in all",
            "tasks": f"{result['tasks_per_minute']} a minute in all, {result['tasks_lent']} by agents of other swarms"
            if result["tasks_per_minute"]
            else None,
            "half of them": _latencies(result, "p50") or None,
            "99 of 100": _latencies(result, "p99") or None,
            "left out": result["left_out"] or None,
            "held": None if broken else "everything",
            "broken": broken or None,
            "page": result["page"],
            "kept": result["directory"],
        }
    )


def _cores(status: Mapping[str, Any]) -> float:
    """Return the average number of cores that a node has used since its start."""
    return round(float(status["cpu_s"]) / max(1, int(status["uptime_s"])), 3)


def _latencies(result: Result, share: str) -> str:
    """Return the latency of writes and tasks at this percentile."""
    what = {"writes": "readable everywhere", "allocation": "with an agent", "tasks": "done"}
    found = {text: result["latency_ms"][name] for name, text in what.items()}
    return ", ".join(f"{text} after {_time(spread[share])}" for text, spread in found.items() if spread)


def _spread(times: list[int]) -> dict[str, int] | None:
    if not times:
        return None
    ordered = sorted(times)
    return {"p50": ordered[len(ordered) // 2], "p99": ordered[len(ordered) * 99 // 100]}


def _time(ms: int | None) -> str | None:
    return None if ms is None else f"{ms} ms" if ms < 1_000 else f"{ms / 1_000:.1f} s"
