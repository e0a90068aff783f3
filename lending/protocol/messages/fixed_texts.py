"""Texts that are sent in a field without a code, so that nodes and clients recognize them. Do not reword them."""

from __future__ import annotations

from zenmesh.codes import Code, Coded

BOOKED = Coded(Code.AGENT_BOOKED, "another swarm has booked its agent for this time")  # the error of a lost run
KEY_REFUSED = "the model server refuses the lender's API key"  # part of the reason why an offer is paused
FETCHING_FILES = Coded(Code.FETCHING_FILES, "its directory is on the way")  # a progress note; ": 40%" may follow
MERGE_UNCHECKED = ", which the change lacks. The check did not run on a merge of both"  # ends a review's warning


def is_about_check(warning: str) -> bool:
    """Return True if a review's warning says that the check did not run on exactly this change."""
    return warning.startswith(("the check passe", "the check may have passed ")) or warning.endswith(MERGE_UNCHECKED)


def pool_names(type_: str) -> str:
    """Return the start of the warning that a pool names a swarm that is not a member."""
    return f"the pool {type_} names "
