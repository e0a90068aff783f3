"""Performs the actions on links: cuts, stalled links (clogs) and degraded links.

Cuts and clogs on a link are reference-counted, and each is lifted after its own duration. Once `restore` has healed a
link, new faults no longer apply to it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal

from chaos.scenarios.actions import AnyAction, Clog, Cut, Link
from chaos.simulator.host import Host
from chaos.simulator.links import Conditions
from chaos.simulator.world import World
from wire.time import MILLISECOND

_Direction = tuple[Host, Host, Conditions]  # source, target, and the conditions in that direction


def restore(world: World, source: Host, target: Host) -> None:
    """Permanently remove all faults from the link from `source` to `target`."""
    link = world.links.conditions(source, target)
    was_open = link.open
    _set(link, Conditions())
    link.cuts, link.clogs, link.healed = 0, 0, True
    if not was_open:
        world.links.healed(source, target)


def spoil(world: World, action: Cut | Clog | Link) -> None:
    """Cut, stall or degrade the links from the action's sources to its targets, until the action ends."""
    match action:
        case Cut():
            _close(world, _breakable(world, action.sources, action.targets, action.both), "cuts", action.for_ms)
        case Clog():
            _close(world, _breakable(world, action.sources, action.targets, both=False), "clogs", action.for_ms)
        case Link():
            _link(world, action)


def _close(world: World, directions: Sequence[_Direction], what: Literal["cuts", "clogs"], for_ms: int) -> None:
    """Block the links in `directions` for `for_ms` milliseconds.

    `what` is the kind of fault: "cuts" or "clogs". If faults overlap, a link reopens only when all of them have
    ended.
    """
    for _, _, link in directions:
        setattr(link, what, getattr(link, what) + 1)

    def lift() -> None:
        for source, target, link in directions:
            if left := getattr(link, what):
                setattr(link, what, left - 1)
                if link.open:
                    world.links.healed(source, target)

    world.later(for_ms * MILLISECOND, lift)


def _link(world: World, action: Link) -> None:
    worse = Conditions(
        delay=action.delay_ms * MILLISECOND,
        jitter=action.jitter_ms * MILLISECOND,
        bytes_per_s=action.bytes_per_s,
        loss=action.loss,
        corrupt=action.corrupt,
        duplicate=action.duplicate,
        reorder=action.reorder,
    )
    directions = _breakable(world, action.sources, action.targets, both=True)
    for _, _, link in directions:
        _set(link, worse)

    def restore_links() -> None:
        for _, _, link in directions:
            _set(link, Conditions())

    world.later(action.for_ms * MILLISECOND, restore_links)


def _set(link: Conditions, to: Conditions) -> None:
    """Copy the delay, bandwidth and error rates of the conditions `to` into `link`.

    This does not change whether the link is blocked.
    """
    link.delay, link.jitter, link.bytes_per_s = to.delay, to.jitter, to.bytes_per_s
    link.loss, link.corrupt, link.duplicate, link.reorder = to.loss, to.corrupt, to.duplicate, to.reorder


def _breakable(world: World, sources: Sequence[str], targets: Sequence[str], both: bool) -> list[_Direction]:
    """Return the links from `sources` to `targets` that faults can still affect.

    Permanently healed links are excluded. If `both` is set, the reverse links are included too.
    """
    pairs = [
        (world.hosts[source], world.hosts[target])
        for source in sources
        for target in targets
        if source != target and source in world.hosts and target in world.hosts
    ]
    if both:
        pairs += [(target, source) for source, target in pairs]
    directions = [(source, target, world.links.conditions(source, target)) for source, target in pairs]
    return [link for link in directions if not link[2].healed]


def sides(action: AnyAction) -> str:
    """Describe the hosts and the direction of a network action. Return "" for other actions."""
    if not isinstance(action, Cut | Clog | Link):
        return ""
    one_way = isinstance(action, Clog) or (isinstance(action, Cut) and not action.both)
    arrow = "->" if one_way else "|"
    return f"{' '.join(action.sources)} {arrow} {' '.join(action.targets)}"
