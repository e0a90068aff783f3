"""A lender keeps the once-only results of ended runs, up to a limit that is fair to each borrower."""

from lending.agents.run.durable_steps import MAX_OPEN_BYTES
from lending.protocol.lender.left_overs import LeftOvers
from lending.protocol.lender.roster import run_name
from wire.ids import PeerId
from wire.types import MIB

ALICE, BOB = run_name(PeerId("alice"), "run"), run_name(PeerId("bob"), "run")


def test_the_results_of_four_full_runs_are_kept():
    kept = LeftOvers()
    for number in range(4):
        kept.add(ALICE, number, MAX_OPEN_BYTES)
    kept.add(ALICE, 0, MAX_OPEN_BYTES)  # a request is counted once
    assert kept.find_excess() is None


def test_the_borrower_with_the_largest_backlog_loses_its_oldest_result():
    kept = LeftOvers()
    kept.add(ALICE, 1, MIB)
    for number in range(32):
        kept.add(BOB, number, 8 * MIB)
    assert kept.find_excess() == (BOB, 0)
    kept.discard(BOB, 0)
    assert (kept.find_excess(), kept.has(ALICE, 1), kept.has(BOB, 0), kept.has(BOB, 1)) == (None, True, False, True)
