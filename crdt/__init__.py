"""Replicated state. The package does no I/O.

Each swarm writes only to its own signed log, and the shared state is computed by merging those logs. Read the modules
in this order:

    shared          the user-facing types: a last-writer-wins value, an add-wins set, and a counter
    counts          a log's share of a counter, built from the PN-counter in `counters`
    ops, batch      the entries of a log, and the signed, hash-chained batches that contain them
    owner_log       one log and the state that results from it
    replica         all logs, with their version vector
    trie, sync/     anti-entropy: Merkle tries find where two nodes differ, and a sync session repairs the difference

This package is internal. docs/reference/stability.md lists the names that are stable.
"""
