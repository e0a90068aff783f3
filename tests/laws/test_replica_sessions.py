"""Replicas with different views of a fork converge through sync sessions alone, and do not blame each other."""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.forked_logs import ForkedLog, forked_logs, learn
from tests.support.replicas import View, check, deliver, replica_of
from tests.support.sync_pair import Pair

ROUNDS = 6  # finding a fork may take several steps, and each step spreads in another session


@settings(max_examples=settings().max_examples // 2)
@given(forked=forked_logs(), forgetful=st.booleans(), data=st.data())
def test_sessions_settle_forks_and_closes(forked: ForkedLog, forgetful: bool, data: st.DataObject) -> None:
    main, written = forked.tongues[0], forked.written
    pair = Pair()
    pair.ring = main.ring
    pair.left, pair.right = replica_of(View(main.ring)), replica_of(View(main.ring))
    for replica in (pair.left, pair.right):
        for place in data.draw(st.lists(st.sampled_from(range(len(written))), max_size=12)):
            replica.receive(written[place])
        learn(replica, main, forked.close)
    deliver(pair.left, main.batches)  # one replica has the log that the chain closes
    if forgetful:
        for log in pair.left.logs.values():
            log.forget(0)
    for _ in range(ROUNDS):
        pair.sync()
        check(pair.left)
        check(pair.right)
    mended = not any(log.stranded for replica in (pair.left, pair.right) for log in replica.logs.values())
    assert mended or forgetful
    assert (pair.left.root() == pair.right.root()) or not mended
