"""A directory travels between two nodes that have only their transfers, as in the benchmark `transfers`."""

from __future__ import annotations

from tests.support.bare_libp2p import within
from tests.support.transfer_node import random_file, transfer_node
from wire.types import MIB
from zenmesh.files import snapshot, unpack

PATIENCE_S = 60


async def test_an_offered_directory_arrives_whole(tmp_path) -> None:
    (tree := tmp_path / "tree").mkdir()
    random_file(tree / "data", 3 * MIB)
    with within(PATIENCE_S):
        async with transfer_node(tmp_path / "near", 1) as near, transfer_node(tmp_path / "far", 2) as far:
            root = snapshot(tree, far.store, print)
            far.offer(root, near.network.peer_id)
            assert await near.fetch(root, await near.connect(far.address)) == ""
    unpack(root, near.store, tmp_path / "copy")
    assert (tmp_path / "copy/data").read_bytes() == (tree / "data").read_bytes()
