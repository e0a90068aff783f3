"""A simulated month of three members: what has grown in their nodes after 10, 20 and 30 days.

Each day has tasks, a conversation, a plan, a review, writes and moves, and one member closes its laptop. Every five
days a guest joins, works and leaves, and one member restarts. The borrower never does. Figures are the three nodes'
sums. The simulator has no workspaces, gateway or libp2p, and removes no chunks: `long_run` measures those.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from benchmarks.report import Figure
from chaos.simulator.process import STATE
from lending.protocol.transfers.service import Transfers
from mesh.protocol.node.compaction import encode_chain
from tests.support.daily_use import DAY, LENDER, MEMBERS, NOT_MEMORY, OWNER, Team
from tests.support.sizes import memory_of

DAYS, REPORTS, GUEST_EVERY = 30, 3, 5
TASKS = 100  # per day
SHOWN_FROM = 30  # items that a container has gained since the first report


def run(days: int = DAYS) -> Iterator[Figure]:
    """Yield all figures of this benchmark."""
    team, totals, containers = Team(guests=days // GUEST_EVERY), [], []
    for day in range(1, days + 1):
        team.work(TASKS)
        team.close_laptop(OWNER)
        if day % GUEST_EVERY == 0:
            team.visit()
        if day % GUEST_EVERY == 1:
            team.restart(LENDER)
        team.skip(DAY)
        if day % (days // REPORTS) == 0:
            containers.append(sum(team.sizes().values(), Counter[str]()))
            totals.append(sum((_totals(team, name) for name in MEMBERS), Counter[str]()))
    yield Figure(name="tasks that were done", value=f"{team.happened('task', 'state=DONE'):,}")
    for name in totals[-1]:
        yield Figure(name=name, value=_row(name, totals))
    for name, more in (containers[-1] - containers[0]).most_common():
        if more >= SHOWN_FROM:
            yield Figure(name=name if name == "objects" else f"items in {name}", value=_row(name, containers))


def _totals(team: Team, name: str) -> Counter[str]:
    host, node = team.world.hosts[name], team.node(name)
    now = host.clocks.monotonic(team.world.now)
    state = [data for path, data in host.disk.image().items() if path in host.disk.names(STATE)]
    return Counter(
        {
            "bytes of memory": memory_of(node, without=NOT_MEMORY),
            "bytes of the chain": len(encode_chain(node.context)),
            "blocks": node.context.chain.height,
            "bytes in state/": sum(map(len, state)),
            "bytes of ended tasks": sum(host.archive.totals().sizes),
            "directories kept in chunks/": len(
                {root for find in node.services.find(Transfers)._finders.values() for root in find(now)}
            ),
        }
    )


def _row(name: str, reports: list[Counter[str]]) -> str:
    return ", ".join(f"{report[name]:,}" for report in reports)
