"""Replicated data types with many writers: any actor can change them, and copies merge without coordination.

A node uses only `counters` from this package, along with its helpers `dots` and `codec`. The node's shared values and
sets are implemented in `crdt.shared`, and an owner log has a single writer, so it needs no merging.

Each type is an immutable value in a join semilattice: `join` is commutative, associative and idempotent. So copies
that saw the same changes are equal, even if the changes were reordered or duplicated.

    dots            the ID of a change: (actor, counter)
    version_vector  the changes seen, without gaps
    causal          the changes seen, with gaps
    stores          the containers of live dots, and their common merge rule
    counters        GCounter, PNCounter, ORCounter
    registers       LWWRegister, MVRegister
    orset, ormap    ORSet, ORMap: a removal affects only observed additions, so a concurrent add wins

A mutator does not modify the value in place. It returns a *delta*: a small value of the same type that holds the
change. Join each delta into the local copy before creating another, since the next dot depends on it. Then send the
delta to the other replicas, which join it too. Joining any later full state repairs a lost delta (Almeida, Shoker,
Baquero: "Delta state replicated data types", JPDC 2018).

    >>> from crdt.types.dots import Actor
    >>> from crdt.types.orset import ORSet
    >>> alice, bob = Actor(b"alice"), Actor(b"bob")
    >>> here = there = ORSet().join(ORSet().add(alice, b"tea"))
    >>> removed = there.remove(b"tea")                          # bob takes away what he saw …
    >>> added = here.add(alice, b"tea")                         # … while alice adds it again
    >>> here, there = here.join(added), there.join(removed)
    >>> here, there = here.join(removed), there.join(ORSet.decode(added.encode()))
    >>> here == there, here.elements()
    (True, [b'tea'])

A state can contain changes of any actor, so the receiver must check that the sender may make them. Decoding checks
size and structure: it accepts only the canonical encoding of a value that satisfies all invariants.
"""
