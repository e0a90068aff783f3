"""Three swarms fix a slow page: one finds it, one writes a patch, one benchmarks it, and all vote on deploying it.

Install zenmesh with pip, and run `python three_swarms.py`. The agents call no model, so you need no API key.
"""

from pathlib import Path
from statistics import mean

import zenmesh
from zenmesh.agent import Task, agent

LOAD_TIMES_MS = {"/home": 80, "/search": 900, "/cart": 120}
ROUNDS = 20


@agent
def research(task: Task) -> str:
    """Return the slowest page."""
    return max(task.input, key=task.input.get)


@agent
def write_patch(task: Task) -> str:
    """Return a fix for a page. A real agent would call a model here."""
    return f"cache {task.input}"


@agent
def benchmark(task: Task) -> dict[str, float]:
    """Measure the load time with a patch, and add it to a report file, which stands in for an external service."""
    samples = task.saved or []  # after a migration or a crash, resume from the checkpoint
    first_round = len(samples) + 1
    while len(samples) < ROUNDS:
        task.sleep(0.5)  # stands in for a real measurement
        samples.append(90 + len(samples))
        task.save(samples)
        task.say(f"finished round {len(samples)} of {ROUNDS}")

    report, line = Path(task.input["report"]), f"{task.id} {task.input['patch']}: {mean(samples)} ms\n"

    def append_line() -> None:
        with report.open("a") as file:
            file.write(line)

    # A retry must not add the line again. If an attempt crashes here, the next one checks `happened` first.
    task.once("report", append_line, happened=lambda: report.exists() and line in report.read_text(), timeout=10)
    return {"load_time_ms": mean(samples), "first_round": first_round}


def improve_site(researcher: zenmesh.Client, coder: zenmesh.Client, analyst: zenmesh.Client, report: Path) -> None:
    """Run the application. Each client controls one node, which could equally be on another machine."""
    researcher.lend("research", research)
    coder.lend("patch", write_patch)
    analyst.lend("benchmark", benchmark, cost=2)
    researcher.lend("benchmark", benchmark, cost=5)

    # Messages: the researcher announces a finding, without knowing who is listening.
    with coder.subscribe("findings/", timeout=60) as findings:
        researcher.publish("findings/slow-page", researcher.run("research", LOAD_TIMES_MS))
        finding = next(findings)
    print(f"message:   {finding.swarm} reports that {finding.value} is slow")

    # Shared state: the coder writes a key, and the analyst reads it on its own node.
    coder.memory.put("patch", coder.run("patch", finding.value))
    patch = next(analyst.memory.watch("patch", timeout=60))
    print(f"memory:    analyst sees the patch '{patch}'")

    # A lease: two swarms each offer one benchmark agent, and the coder's node accepts the cheaper one.
    (lease,) = coder.lease("benchmark", duration_s=600, budget=10, wait_s=60)
    print(f"lease:     coder leases {lease['agent']} from {lease['swarm']} for {lease['cost']:g} units an hour")
    task = coder.submit("benchmark", {"patch": patch, "report": str(report)}, lease=lease["lease"])

    # A live migration: the analyst needs its machine back, so the running benchmark moves with its checkpoint.
    next(task.events())  # wait for the first round
    move = analyst.migrate(lease["agent"], to="researcher")
    print(f"migration: {move['state']}, from {move['from']} to {move['to']}, with a pause of {move['pause_ms']} ms")
    result = task.result()
    load_time = result["load_time_ms"]
    print(f"result:    {task.info['swarm']} resumed at round {result['first_round']} and measured {load_time} ms")
    coder.release(lease["lease"])

    # A vote: the patch is deployed only if the federation approves.
    proposal = coder.propose("CUSTOM", "deploy", {"patch": patch, "load_time_ms": load_time})
    for voter in (researcher, analyst):
        voter.vote(proposal, "approve" if load_time < LOAD_TIMES_MS[finding.value] else "reject")
    print(f"vote:      deploying '{patch}' is {coder.decision(proposal)['status']}")


if __name__ == "__main__":  # each agent imports this file in its own process
    with zenmesh.LocalFederation("researcher", "coder", "analyst") as mesh:
        improve_site(*mesh.nodes, report=mesh.directory / "report.txt")
