"""The agent type of the built-in pool that runs a borrower's local checks. Used by both clients and the node."""

CHECKER = "zenmesh-check"
