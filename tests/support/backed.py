"""Steps for tests of a small world in which the borrower alpha has a backup."""

from consensus.governance.state import ELIGIBLE_BACKUPS
from lending.protocol.coding.lender.conversations import Conversations
from lending.protocol.commands.task_commands import (
    TaskList,
)
from mesh.protocol.commands import GetStatus
from mesh.protocol.effects import RecordKind
from tests.support import images
from tests.support.borrower import ask, pool, sim_of
from wire import cbor
from wire.frame import code_of
from wire.time import SECOND
from wire.types import MessageType

SPARE = "alpha-0"
DECOY = b'"decoy-4711"'


def backed(**pools):
    """Return a federation in which alpha has a backup. Beta lends one agent, unless `pools` says otherwise."""
    sim, agents = _with_backup(pools or {"beta": (pool(model_api="openai"),)})
    agents.ends = lambda run: {"state": bytes([len(agents.runs)]) * 32}
    return sim, agents


@images.cached
def _with_backup(pools):
    sim, agents = sim_of(pools, version=ELIGIBLE_BACKUPS)
    sim.name_backups("alpha", sim.add_backup("alpha"))
    await_eligible(sim)
    sim.world.run(3 * SECOND)
    return sim, agents


def is_eligible(sim, name=SPARE):
    """Return True if the longest chain lists this backup as eligible."""
    swarm, newest = sim.node("beta").context.swarm_of(sim[name].peer), max(sim.nodes(), key=_height)
    return swarm is not None and sim[name].peer in newest.context.chain.member(swarm).eligible.peers


def _height(node):
    return node.context.chain.height


def await_eligible(sim, name=SPARE):
    sim.world.run_until(lambda: is_eligible(sim, name))


def take_over(sim, old="alpha", new=SPARE):
    sim.world.crash(sim[old])
    await_queen(sim, new)


def force_takeover(sim, old="alpha", new=SPARE, term=2):
    """Kill the queen, and do what `zenmesh recover --new-term` does on a backup that is not eligible."""
    for name in (old, new):
        sim.world.crash(sim[name])
    sim[new].records = (*sim[new].records, (RecordKind.RESTORED, cbor.encode(True)))
    sim.swarms[new].term, sim.swarms[new].name = term, old
    sim.swarms[new].certify(sim.federation)
    sim.world.start(sim[new])
    await_queen(sim, new)


def swap_roles(sim):
    take_over(sim)
    sim.world.start(sim["alpha"])
    sim.world.run(15 * SECOND)


def await_queen(sim, name=SPARE):
    sim.world.run_until(lambda: sim.node(name).context.signing)


def cut_off(sim, name):
    sim.world.partition([sim[name]], [host for host in sim.hosts.values() if host is not sim[name]])


def lose_copies(sim):
    copy = MessageType.WORK_COPY
    sim.world.tamper = lambda host, peer, effect: None if code_of(effect.message) == copy else effect.message


def copy_of(sim, queen="alpha", backup=SPARE):
    return ask(sim, queen, GetStatus())["backups"][sim[backup].peer]


def listed(sim, name):
    return [(row["id"], row["state"]) for row in ask(sim, name, TaskList(limit=1000))["tasks"]]


def has_decoy(sim, name):
    host = sim[name]
    stored = host.archive._database.serialize(), *host.files.values(), *(body for _, body in host.records)
    return any(DECOY in data for data in stored)


def is_anywhere(sim):
    kept = sim.node("beta").services.find(Conversations).between_turns()
    return bool(kept) or has_decoy(sim, "alpha") or has_decoy(sim, SPARE)
