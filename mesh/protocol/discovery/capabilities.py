"""Computes the capabilities that this node announces, and decides which changes are worth an announcement."""

from __future__ import annotations

from msgspec.structs import replace

from mesh.protocol.config import MeshConfig
from mesh.protocol.core.notices import AgentsChanged
from mesh.protocol.messages import Capabilities
from wire.types import MIB

MEMORY_STEP = 512 * MIB  # free memory must change by this much, and by half, to be announced early
CPU_STEP = 250  # thousandths; the CPU load is rounded down to a multiple of this to hide jitter
_MAX_TYPES = 64


class OwnCapabilities:
    """This node's capabilities, taken from an external runtime, its pools or the config, in that order."""

    def __init__(self, config: MeshConfig) -> None:
        self._configured = config.fixed_capabilities
        self.given: Capabilities | None = None  # announced by an external runtime
        self.agents = AgentsChanged((), frozenset(), 0, 0)
        self.memory = config.capabilities.memory_available
        self.cpu_permille = 0

    def current(self) -> Capabilities:
        """Return the capabilities to announce, omitting pool types that are not lent to every member."""
        agents, found = self.agents, self.given or self._configured
        if self.given is None and agents.total:
            load = max(round(1000 * agents.busy / agents.total), self.cpu_permille // CPU_STEP * CPU_STEP)
            found = Capabilities(agents.types, agents.total, min(1000, load))
        types = tuple(type_ for type_ in found.worker_types if type_ not in agents.private)
        return replace(found, worker_types=types[:_MAX_TYPES], memory_available=self.memory)


def known_load(capabilities: Capabilities) -> int | None:
    """Return the load in thousandths, or None if the swarm announces no workers."""
    return capabilities.current_load_permille if capabilities.max_workers else None


def is_news(current: Capabilities, announced: Capabilities) -> bool:
    """Return True if a change should be announced soon. Small changes in free memory are ignored as noise."""
    less, more = sorted((current.memory_available, announced.memory_available))
    if more - less >= MEMORY_STEP and more >= 2 * less:
        return True
    return replace(current, memory_available=0) != replace(announced, memory_available=0)
