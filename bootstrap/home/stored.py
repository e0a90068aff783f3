"""Reads a home's stored chain and limits without starting its node."""

from __future__ import annotations

from bootstrap.home.home import Home
from consensus.chain import Chain
from consensus.genesis import Genesis
from crdt.owner_log import Limits
from mesh.protocol.node.assembly import load_chain, recovered_of
from mesh.storage.store import Store


def limits_of(genesis: Genesis) -> Limits:
    return Limits(entries_per_owner=genesis.params.entries_per_owner, bytes_per_owner=genesis.params.bytes_per_owner)


def chain_on_disk(home: Home, genesis: Genesis) -> Chain:
    """Load the blocks that this home has stored, and return them as a chain."""
    opened, found = Store.open(home.state, expected=True)
    opened.close(found.clean_body if found.clean else None)
    chain = Chain(genesis)
    load_chain(chain, recovered_of(found))
    return chain
