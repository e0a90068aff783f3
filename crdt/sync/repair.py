"""Merkle repair: updates an outdated or damaged copy of a log by fetching little more than the entries that differ.

The target is the state root in a head that the log's owner signed. Trie nodes are fetched breadth-first from the
root. Each is checked against the hash in its parent (for the root, in the signed head), so an invalid node is
detected immediately. Subtrees with the same hash as ours are skipped. The result is a set of entries to fetch and a
set to drop. Ten differences among 10,000 entries cost four round trips and about 11 KB.
"""

from __future__ import annotations

from itertools import islice

from crdt.batch import SignedHeader
from crdt.ops import entry_digest
from crdt.owner_log import Limits
from crdt.scan import place_of
from crdt.sync.messages import MAX_PATHS, MAX_PREFIXES, Entries, Tree, TreeNode, TreeRequest
from crdt.trie import EMPTY, FANOUT, MAX_DEPTH, Bucket, Inner, Prefix, Trie, hash_of
from wire.errors import Offence, ProtocolViolation


class Repair:
    """Repairs a log's local state to match a signed target state, with one request in flight at a time."""

    def __init__(self, target: SignedHeader, base: dict[bytes, bytes], trie: Trie, limits: Limits) -> None:
        self.target = target
        self._base = base
        self._trie = trie
        self._limits = limits
        self._fetched: dict[bytes, bytes] = {}
        self._dropped: dict[bytes, None] = {}
        self._unseen: dict[Prefix, bytes] = {}  # nodes to fetch, with their promised hashes
        self._missing: dict[bytes, bytes] = {}  # entries to fetch, with their promised digests
        self._asked: tuple[list[Prefix], list[bytes]] = ([], [])
        self._start()

    def _start(self) -> None:
        """Restart the trie comparison at the root.

        If the target has changed, the entries fetched for the previous target are kept, so that they need not be
        fetched again.
        """
        self._base |= self._fetched
        self._trie.update({path: entry_digest(entry) for path, entry in self._fetched.items()})
        self._fetched, self._dropped = {}, {}
        self._asked = ([], [])
        self._missing = {}
        root = self.target.header.state_root
        self._unseen = {} if root == self._trie.root else {(): root}

    def retarget(self, target: SignedHeader) -> None:
        """Switch to a newer head of the peer's log, keeping the entries that were already fetched."""
        self.target = target
        self._start()

    def next_request(self) -> TreeRequest:
        """Return the next request. Call this only while `waiting` and `complete` are both false."""
        assert not self.waiting, "only one request may be in flight"
        assert not self.complete, "the repair is already complete"
        prefixes = list(islice(self._unseen, MAX_PREFIXES))
        paths = list(islice(self._missing, MAX_PATHS))
        self._asked = (prefixes, paths)
        header = self.target.header
        return TreeRequest(
            swarm=header.swarm,
            term=header.term,
            seq=header.seq,
            prefixes=tuple(bytes(prefix) for prefix in prefixes),
            paths=tuple(paths),
        )

    @property
    def waiting(self) -> bool:
        """Whether a request is in flight."""
        return any(self._asked)

    @property
    def complete(self) -> bool:
        """Whether all differences have been fetched, so that `result` has the target's root."""
        return not self._unseen and not self._missing

    def result(self) -> dict[bytes, bytes]:
        """Return the entries of the target state, by path."""
        merged = self._base | self._fetched
        for path in self._dropped:
            del merged[path]
        return merged

    # answers

    def on_tree(self, tree: Tree) -> None:
        """Handle received trie nodes. Raises ProtocolViolation if they were not requested, or have wrong hashes."""
        prefixes, paths = self._asked
        if [node.prefix for node in tree.nodes] != [bytes(prefix) for prefix in prefixes]:
            raise ProtocolViolation("tree response does not match the request")
        self._asked = ([], paths)
        for prefix, node in zip(prefixes, tree.nodes, strict=True):
            self._on_node(prefix, node)
        if len(self._unseen) + len(self._missing) > 2 * self._limits.entries_per_owner:
            raise ProtocolViolation("tree has more entries than its owner's quota allows", Offence.QUOTA)

    def on_entries(self, message: Entries) -> dict[bytes, bytes]:
        """Verify the received entries against the target trie, and return them keyed by path.

        Raises ProtocolViolation if they do not match.
        """
        prefixes, paths = self._asked
        taken: dict[bytes, bytes] = {}
        for entry in message.entries:
            path = place_of(entry)
            if self._missing.pop(path, None) != entry_digest(entry):
                raise ProtocolViolation("received an entry that is not in the tree", Offence.ROOT)
            taken[path] = entry
        self._fetched |= taken
        if message.last:
            self._asked = (prefixes, [])
            if any(path in self._missing for path in paths):
                raise ProtocolViolation("the peer omitted requested entries that are in the tree")
        return taken

    def _on_node(self, prefix: Prefix, node: TreeNode) -> None:
        promised = self._unseen.pop(prefix)
        if node.children:
            if len(node.children) != FANOUT or len(prefix) == MAX_DEPTH:
                raise ProtocolViolation("malformed trie node")
            seen: Bucket | Inner = Inner(node.children)
        else:
            seen = Bucket(node.entries)
        if hash_of(seen) != promised:
            raise ProtocolViolation("trie node does not match the hash in its parent", Offence.ROOT)
        if isinstance(seen, Inner):
            self._descend(prefix, seen)
        else:
            self._compare(prefix, seen)

    def _descend(self, prefix: Prefix, node: Inner) -> None:
        for step, child in enumerate(node.children):
            below = (*prefix, step)
            if child == EMPTY:
                self._compare(below, Bucket(()))
            elif child != self._trie.hash_below(below):
                self._unseen[below] = child

    def _compare(self, prefix: Prefix, bucket: Bucket) -> None:
        theirs = dict(bucket.entries)
        for path, _ in self._trie.under(prefix):
            if path not in theirs:
                self._dropped[path] = None
        for path, digest in theirs.items():
            if self._trie.get(path) != digest:
                self._missing[path] = digest
