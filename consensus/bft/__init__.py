"""Byzantine agreement, one height at a time: PBFT with signed votes and quorum certificates.

Start with `replica.py`. `normal_case.py` has the three phases. `views.py` and `viewchange.py` have the view change.
`safety.py` signs every vote. The package does no I/O: a replica returns effects (`effects.py`) for its caller to run.

| here | in PBFT's terms |
|---|---|
| swarm, queen | a member of the federation, and the node that signs for it: one replica |
| validator, voter | a replica that has a vote in the current epoch |
| leader | the primary; it also rotates with the height (`ValidatorSet.leader`) |
| height | the sequence number; only one, the open height, is in flight |
| block, transaction | a batch of requests, and one request |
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
proposals that they answer are governance transactions (`consensus.governance`).
"""
