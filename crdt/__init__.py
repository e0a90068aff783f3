"""Replicated state. The package does no I/O.

Each swarm writes only to its own signed log, and what all swarms share is a merge of those logs. Read in this order:

    shared          the types that users have: a last-writer-wins value, an add-wins set, and a counter
    counts          a log's share of a counter, as a PN-counter
    ops, batch      the entries of a log, and its signed, hash-chained steps
    owner_log       one log and the state that results from it
    replica         all logs, with their version vector
    trie, sync/     anti-entropy: Merkle tries find where two nodes differ, and a session repairs that
    types/          general delta-state CRDTs. Nodes use only their counters

This package is internal. docs/reference/stability.md says which names keep working.
"""
