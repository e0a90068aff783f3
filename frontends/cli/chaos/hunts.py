"""`zenmesh chaos fuzz` and `canaries`: search in parallel for seeds that violate an invariant."""

from __future__ import annotations

import time
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

from frontends.cli.asking import Result, print_result
from frontends.cli.chaos.files import command, write_new
from frontends.cli.chaos.scenarios import BROKEN, CanaryOption, ForOption, as_dict, seconds_of_faults, sentence
from frontends.cli.chaos.screen import meter
from frontends.cli.console import facts, say, table
from frontends.cli.options import JsonOption, between, option
from wire.errors import UsageError

if TYPE_CHECKING:
    from chaos.fuzzing.campaign import Plan, Verdict

SEEDS = 200

JobsOption = Annotated[int, option("--jobs N", "The number of parallel processes.", min=1, max=256)]


def fuzz(
    seeds: Annotated[
        int | None,
        option("--seeds N", f"The number of seeds to run. Default: {SEEDS}, or unlimited with --time.", min=1),
    ] = None,
    first: Annotated[int, option("--from SEED", "Start from this seed.")] = 1,
    swarms: Annotated[int, option("--swarms N", "The number of swarms.", min=1)] = 5,
    faults_for: ForOption = "60s",
    jobs: JobsOption = 2,
    limit: Annotated[str | None, option("--time DURATION", "Stop starting new runs after this long.")] = None,
    canary: CanaryOption = None,
    govern: Annotated[
        bool | None,
        option(
            "--govern/--no-govern",
            "Let the members govern together, or let the creator govern alone. Default: chosen by the seed.",
        ),
    ] = None,
    out: Annotated[
        Path,
        option(
            "--out DIR",
            "Write failing scenarios to this directory. Default: the current directory.",
            show_default=False,
        ),
    ] = Path(),
    as_json: JsonOption = False,
) -> int:
    """Run random scenarios until an invariant is violated. Each seed generates one scenario."""
    from chaos.fuzzing.campaign import Plan
    from chaos.simulator.runner import rules_of

    if not out.is_dir():
        raise UsageError(f"--out {out}: no such directory")
    plan = Plan(swarms=swarms, faults_s=seconds_of_faults(faults_for), canary=canary, govern=govern)
    rules_of(plan.scenario(first).canary)  # report an invalid scenario here rather than in a worker
    limit_s = None if limit is None else between("--time", limit, "1s", "366d")
    most = SEEDS if seeds is None and limit_s is None else seeds
    verdicts = _hunt(plan, first, most, limit_s, jobs, as_json)
    failures = [_failure(plan, verdict, out) for verdict in verdicts if verdict.violation is not None]
    result = {
        "swarms": swarms,
        "from": first,
        "seeds": len(verdicts),
        "virtual_s": sum(verdict.virtual for verdict in verdicts) / 1e6,
        "events": sum(verdict.events for verdict in verdicts),
        "canary": canary,
        "govern": govern,
        "failures": failures,
    }
    print_result(result, as_json, _show_fuzz)
    return BROKEN if failures else 0


def _hunt(plan: Plan, first: int, most: int | None, limit_s: float | None, jobs: int, as_json: bool) -> list[Verdict]:
    """Run consecutive seeds starting at `first`, and return their verdicts, sorted by seed.

    The search stops after `most` seeds or `limit_s` seconds, whichever comes first.
    """
    from chaos.fuzzing.campaign import campaign

    began = time.monotonic()

    def enough() -> bool:
        return limit_s is not None and time.monotonic() - began >= limit_s

    verdicts = []
    with meter(most or limit_s, as_json) as show:
        wanted = count(first) if most is None else range(first, first + most)
        for verdict in campaign(plan, wanted, jobs=jobs, enough=enough):
            verdicts.append(verdict)
            done = time.monotonic() - began if most is None else len(verdicts)
            show(done, f"{len(verdicts)}{'' if most is None else f' of {most}'} seeds, {plan.swarms} swarms each")
    return sorted(verdicts, key=lambda verdict: verdict.seed)


def _failure(plan: Plan, verdict: Verdict, out: Path) -> dict[str, Any]:
    from msgspec.structs import replace

    assert verdict.violation is not None, "only failed verdicts are passed here"
    scenario = replace(plan.scenario(verdict.seed), digest=verdict.digest)
    file = write_new(out / f"chaos-{verdict.seed}-of-{plan.swarms}.json", scenario)
    return {
        "seed": verdict.seed,
        "violations": [as_dict(verdict.violation)],
        "trace_digest": verdict.digest,
        "file": str(file),
        "replay": command("replay", file),
        "minimize": command("minimize", file),
    }


def _show_fuzz(result: Result) -> None:
    last = result["from"] + result["seeds"] - 1
    hours = result["virtual_s"] / 3600
    facts(
        {
            "seeds": f"{result['from']} to {last}, {result['swarms']} swarms each",
            "injected bug": result["canary"],
            "took": f"{hours:.1f} h of simulated time, {result['events']} events",
            "passed": result["seeds"] - len(result["failures"]),
            "failed": len(result["failures"]) or None,
        }
    )
    for failure in result["failures"]:
        say("")
        facts(
            {
                "seed": failure["seed"],
                "failed": [sentence(one) for one in failure["violations"]],
                "saved to": failure["file"],
                "minimize": failure["minimize"],
                "replay": failure["replay"],
            }
        )


def canaries(jobs: JobsOption = 2, as_json: JsonOption = False) -> int:
    """Inject known bugs and verify that the checkers catch them. Exits with 1 if any bug goes undetected."""
    from chaos.canaries import CANARIES
    from chaos.fuzzing.campaign import chase_all

    rows = {}
    with meter(len(CANARIES), as_json) as show:
        for name, catch in chase_all(list(CANARIES), jobs=jobs):
            rows[name] = {
                "name": name,
                "what": CANARIES[name].what,
                "caught": catch is not None,
                "seeds": None if catch is None else catch.seeds,
                "checker": None if catch is None else catch.violation.checker,
            }
            show(len(rows), f"{len(rows)} of {len(CANARIES)} injected bugs")
    print_result({"canaries": [rows[name] for name in CANARIES]}, as_json, _show_canaries)
    return 0 if all(row["caught"] for row in rows.values()) else BROKEN


def _show_canaries(result: Result) -> None:
    rows = [
        [row["name"], row["seeds"] if row["caught"] else "not caught", row["checker"], row["what"]]
        for row in result["canaries"]
    ]
    table(["injected bug", "seeds", "caught by", "description"], rows)
    survivors = [row["name"] for row in result["canaries"] if not row["caught"]]
    say(f"{len(survivors)} not caught: {', '.join(survivors)}" if survivors else "every injected bug was caught")
