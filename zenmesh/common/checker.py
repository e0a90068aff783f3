"""The agent type of the built-in pool that runs a borrower's local checks. Shared by the node and its clients."""

CHECKER = "zenmesh-check"
