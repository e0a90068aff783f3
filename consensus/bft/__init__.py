"""Byzantine agreement, one height at a time: PBFT with signed votes and quorum certificates.

Start with `replica.py`. `normal_case.py` has the three phases. `views.py` and `viewchange.py` have the view change.
`safety.py` signs every vote. The package does no I/O: a replica returns effects (`effects.py`) for its caller to run.
That caller is `mesh.protocol.governance.replica_driver`.

It differs from the paper in these ways:

- The leader sends a PREPARE too, so a block is prepared with a quorum of PREPAREs alone.
- One height is in flight, so there are no watermarks, and a VIEW_CHANGE carries at most one prepared certificate.
- There are no CHECKPOINT messages. Each decided block is stored with its COMMIT certificate, which proves it.
- There are no clients and no replies. Transactions wait in a pool (`pool.py`), and the chain shows the result.

| here | in PBFT's terms |
|---|---|
| swarm, queen | a member of the federation, and the node that signs for it: one replica |
| validator, voter | a replica that has a vote in the current epoch |
| leader | the primary; it also rotates with the height (`ValidatorSet.leader`) |
| height | the sequence number; only one, the open height, is in flight |
| block, transaction | a batch of requests, and one request |
| round | the time from the PRE_PREPARE of a block to its decision |
| epoch | a period with one validator set; each starts in view 0 |
| quorum | 2f + 1, by weight; by default a majority with up to three members (`consensus.quorum`) |
| weak quorum | f + 1, by weight |
| core | the signed part of a vote: federation, epoch, view, height and block hash |
| lock | the latest prepared certificate at the open height, with its block |
| forced block | the block that a new leader must propose again |
| decided | committed |
| statement | any signed vote, view change or ballot |
| state sync | state transfer: a replica far behind loads a snapshot in place of the blocks |

An envelope is a signed COSE_Sign1 message, and to seal is to sign one. A ballot is not a PBFT vote: ballots and the
proposals that they answer are governance transactions (`consensus.governance`). A restore is the one transaction that
bypasses PBFT: it brings back a lost queen without whom no quorum is possible (`consensus.takeover`).

There are three clocks. `now` is monotonic, in microseconds, and drives all timers. `wall_ms` is this machine's clock.
`time_ms` is the time of the chain, which follows the wall clock but never goes back (`consensus.clock`).
"""
