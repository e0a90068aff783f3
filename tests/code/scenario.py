"""Simulates three swarms, and prints a digest of all effects of their nodes.

`python -m tests.code.scenario SEED` also prints a digest of the code. Runs with the same seed must be identical in
any process and with any PYTHONHASHSEED, because replay and shrinking depend on it. `--planted` passes the order of a
set to the nodes, to show that the test detects this.
"""

from __future__ import annotations

import sys
from hashlib import sha256

from mesh.protocol.commands import MemoryPut, MemoryRemove, Success
from mesh.protocol.effects import Effect
from tests.code.sources import PACKAGES, ROOT
from tests.support.small_swarms import SimFederation
from tests.support.small_world import Host, Process
from wire.time import SECOND

NAMES = ("alpha", "beta", "gamma")
KEYS = [f"key{number}" for number in range(6)]


def code() -> str:
    sources = sorted(path for folder in (*PACKAGES, "tests/support") for path in (ROOT / folder).rglob("*.py"))
    return sha256(b"".join(path.read_bytes() for path in sources)).hexdigest()


CODE = code()  # computed at import, so that it matches the code that runs


def digest_of_a_life(seed: int, *, planted: bool = False) -> tuple[int, str]:
    """Run writes, loss, a partition, a crash and recovery. Return the number of effects and their digest."""
    sim = SimFederation(*NAMES, seed=seed)
    digest, effects = sha256(), 0

    def noted(process: Process, effect: Effect) -> None:
        nonlocal effects
        effects += 1
        digest.update(f"{sim.world.now} {process.host.name} {effect!r}\n".encode())

    sim.world.release = noted  # type: ignore[method-assign]
    live(sim, list(set(KEYS)) if planted else KEYS)
    return effects, digest.hexdigest()


def live(sim: SimFederation, keys: list[str]) -> None:
    alpha, beta, gamma = (sim[name] for name in NAMES)
    sim.form()
    sim.world.lose(0.1)
    for number, key in enumerate(keys):
        write(sim, (alpha, beta, gamma)[number % 3], MemoryPut(key=key, value=b'{"number": %d}' % number))
    sim.world.partition([alpha], [beta, gamma])
    sim.world.run(20 * SECOND)
    write(sim, alpha, MemoryPut(key="apart", value=b"1"))
    write(sim, beta, MemoryRemove(key=keys[1]))
    sim.world.lose(0.0)
    sim.world.heal()
    sim.settle()
    sim.world.crash(gamma)
    write(sim, alpha, MemoryPut(key="missed", value=b"2"))
    sim.world.run(20 * SECOND)
    sim.world.start(gamma)
    sim.settle()


def write(sim: SimFederation, host: Host, operation: MemoryPut | MemoryRemove) -> None:
    """Ask for a write, which must succeed."""
    outcome = sim.world.ask(host, operation)
    assert isinstance(outcome, Success), outcome


if __name__ == "__main__":
    print(*digest_of_a_life(int(sys.argv[1]), planted="--planted" in sys.argv), CODE)
