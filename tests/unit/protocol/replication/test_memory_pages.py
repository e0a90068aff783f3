"""Keys are listed in pages that leave out nothing and repeat nothing."""

from __future__ import annotations

import pytest

from mesh.protocol.commands import MemoryList, MemoryPut
from mesh.protocol.replication.shared import SharedList, SharedPut
from tests.support.governed import result, sim_of
from wire.time import SECOND


@pytest.mark.parametrize(
    ("put", "listing", "pages"),
    [
        (MemoryPut, MemoryList, [{"alpha": ["k1", "k2"], "beta": ["k2"]}, {"alpha": ["k4"], "beta": ["k3"]}]),
        (SharedPut, SharedList, [{"count": [], "set": [], "value": keys} for keys in (["k1", "k2"], ["k3", "k4"])]),
    ],
)
def test_second_page_starts_after_the_first(put: type, listing: type, pages: list) -> None:
    sim = sim_of(2)
    for name, keys in {"alpha": ("a", "k4", "k2", "k1"), "beta": ("k2", "k3", "z")}.items():
        for key in keys:
            result(sim.world.ask(sim[name], put(key=key, value=b"1")))
    sim.world.run(SECOND)
    first = result(sim.world.ask(sim["alpha"], listing(prefix="k", limit=2)))
    second = result(sim.world.ask(sim["alpha"], listing(prefix="k", limit=2, after=first["next"])))
    assert [first["keys"], second["keys"]] == pages
    assert "next" not in second
