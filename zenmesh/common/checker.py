"""The type of the built-in pool that runs a borrower's own checks. Clients and the node both name it."""

CHECKER = "zenmesh-check"
