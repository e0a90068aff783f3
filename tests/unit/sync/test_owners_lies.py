"""Sync repair against a signed state root whose trie no honest owner could have built."""

from __future__ import annotations

from dataclasses import replace

import msgspec
import pytest

from crdt.batch import SignedHeader, parse_header
from crdt.owner_log import Limits
from crdt.sync.messages import Tree, TreeNode
from crdt.sync.repair import Repair
from crdt.trie import EMPTY, FANOUT, MAX_DEPTH, Inner, Trie, hash_of
from tests.support.sync_pair import FEDERATION, Pair
from wire import cbor, cose
from wire.errors import ProtocolViolation
from wire.types import ContentType

CHILD = b"x" * 32


def signed_by_a_liar(root: bytes) -> SignedHeader:
    """Return an author's newest header, with its state root replaced by `root`."""
    pair = Pair()
    pair.write(pair.left, "alpha", {"k": b"v"})
    [author] = pair.left.logs
    head = pair.left.head(author)
    assert head is not None
    signed = parse_header(head.envelope)
    return replace(signed, header=msgspec.structs.replace(signed.header, state_root=root))


@pytest.mark.parametrize("children", [1, FANOUT - 1])
def test_signed_inner_node_with_too_few_children_is_refused(children: int) -> None:
    node = Inner((CHILD,) * children)
    repair = Repair(signed_by_a_liar(hash_of(node)), {}, Trie(), Limits())
    request = repair.next_request()
    answer = TreeNode(prefix=request.prefixes[0], children=node.children, entries=())
    with pytest.raises(ProtocolViolation, match="malformed trie node"):
        repair.on_tree(Tree(swarm=request.swarm, term=request.term, seq=request.seq, nodes=(answer,)))


def test_signed_trie_deeper_than_the_path_length_is_refused() -> None:
    nodes = [Inner((CHILD,) * FANOUT)]
    for _ in range(MAX_DEPTH):
        nodes.append(Inner((hash_of(nodes[-1]),) + (EMPTY,) * (FANOUT - 1)))
    repair = Repair(signed_by_a_liar(hash_of(nodes[-1])), {}, Trie(), Limits())
    with pytest.raises(ProtocolViolation, match="malformed trie node"):
        while True:
            request = repair.next_request()
            told = tuple(
                TreeNode(prefix=prefix, children=nodes[-1 - len(prefix)].children, entries=())
                for prefix in request.prefixes
            )
            repair.on_tree(Tree(swarm=request.swarm, term=request.term, seq=request.seq, nodes=told))


def test_signed_state_with_an_entry_newer_than_its_log_is_refused() -> None:
    pair = Pair(left=Limits(retained_bytes=0))  # the other side takes the state, not the batches
    for number in range(2):
        pair.write(pair.left, "alpha", {f"k{number}": b"v"})
    [(author, log)] = pair.left.logs.items()
    assert log.head is not None
    header = msgspec.structs.replace(parse_header(log.head.envelope).header, hlc=1)
    envelope = cose.seal(ContentType.BATCH, cbor.encode_struct(header), pair.ring.keys[author], FEDERATION)
    log.head = parse_header(envelope).head
    with pytest.raises(ProtocolViolation, match="newer than the head"):
        pair.sync()
    assert pair.right.head(author) is None
