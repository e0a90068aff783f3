"""The keys, chain and transactions of four queens, one of which has a twin.

Processes 0 to 3 are the queens in leader order: process 0 leads view 0, and so on. Process 4 is the twin. The twin's
transaction differs from the one that the other processes submit. This makes the twin conflict with the original queen
as often as possible.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache
from types import SimpleNamespace
from typing import Any

from chaos.canaries.patching import copy_injected_bugs
from chaos.scenarios.scenario import Scenario
from chaos.simulator.federation import TERM, Home, found
from chaos.simulator.rules import Rules
from consensus.bft.replica import Replica
from consensus.bft.replica_state import ReplicaConfig
from consensus.bft.safety import SafetyRules
from consensus.blocks import ProposalTx, encode_tx
from consensus.chain import Chain
from consensus.governance.actions import ACTIONS, check_details, encode_details
from consensus.governance.proposals import ProposalBody, seal_proposal
from wire import keys
from wire.ids import SwarmId, sha256
from wire.keys import SigningKey
from wire.rng import Rng
from wire.time import Instant, seconds

QUEENS = 4
TWIN = QUEENS  # the process number of the twin
PROCESSES = QUEENS + 1
_DAY_MS = 24 * 3600 * 1000
_NEVER = seconds(10**9)
_VERIFIED = 1 << 20  # the size of the signature cache


class TwinQueens:
    """Four queens. The queen at index `doubled` has a twin, and `rules` may inject a bug into every replica."""

    def __init__(self, doubled: int, rules: Callable[[Rng], Rules] = Rules) -> None:
        self.doubled = doubled
        self.verify = lru_cache(_VERIFIED)(keys.verify)
        colony = found(Scenario(seed=1, swarms=QUEENS, govern=True), Rng(1), self.verify)
        order = sorted(colony.homes, key=lambda home: home.swarm)
        self.homes: Sequence[Home] = [*order, order[doubled]]
        self.federation = colony.federation
        self.founded = colony.verified
        self._rules = rules(Rng(1))
        self._config = ReplicaConfig(batch_delay=0, repeat=_NEVER)
        self._start_ms = self.founded.time_ms + 60_000

    # identities

    def swarm(self, process: int) -> SwarmId:
        return self.homes[process].swarm

    def key(self, process: int) -> SigningKey:
        return self.homes[process].queen

    def honest(self, process: int) -> bool:
        """Return True if the process is not one of the two twins that share a key."""
        return self.homes[process] is not self.homes[TWIN]

    def processes_of(self, swarm: SwarmId | None) -> list[int]:
        """Return the processes that use the keys of `swarm`, or all processes if `swarm` is None."""
        return [number for number in range(PROCESSES) if swarm in (None, self.swarm(number))]

    def others(self, process: int) -> list[SwarmId]:
        """Return the swarms that a process is linked to. Twins are not linked to each other."""
        return sorted({home.swarm for home in self.homes} - {self.swarm(process)})

    # initial state

    def replica(self, process: int) -> tuple[Replica, Chain]:
        """Return a newly started replica for a process, and its chain."""
        home = self.homes[process]
        chain = self.founded.copy(self.verify)
        rules = SafetyRules(home.queen, self.federation, home.swarm)
        rules.begin_epoch(chain.epoch)
        replica = Replica(chain, home.swarm, rules, self._config, self.verify)
        self._rules.booted(self._stand_in(replica, chain))
        return replica, chain

    def copy_of(self, chain: Chain) -> Chain:
        """Copy a chain together with its injected bugs."""
        copy = chain.copy(self.verify)
        copy_injected_bugs(chain, copy)
        return copy

    def transaction_of(self, process: int) -> bytes:
        """Return the transaction that this process submits."""
        action = "set_priority"
        subject = ACTIONS[action].subject
        details = {"kind": "task", "target": "this" if process != TWIN else "that", "priority": "high"}
        first = self.homes[0]
        body = ProposalBody(
            federation=self.federation,
            proposal=sha256(details["target"].encode())[:16],
            proposer=first.swarm,
            term=TERM,
            subject=subject,
            action=action,
            details=encode_details(check_details(subject, action, details)),
            created_ms=self._start_ms,
            deadline_ms=self._start_ms + _DAY_MS,
        )
        return encode_tx(ProposalTx(seal_proposal(body, first.queen)))

    def wall_ms(self, now: Instant) -> int:
        """Return the wall clock time, which is the same for all processes."""
        return self._start_ms + now // 1_000

    @staticmethod
    def _stand_in(replica: Replica, chain: Chain) -> Any:
        """Wrap a replica and its chain in a minimal fake process, for use by the code that injects bugs."""
        services = SimpleNamespace(find=lambda kind: SimpleNamespace(replica=replica))
        return SimpleNamespace(node=SimpleNamespace(services=services, context=SimpleNamespace(chain=chain)))
