"""The adapter that wraps an Agent Client Protocol (ACP) coding agent as a `lines` agent.

It runs inside the closed sandbox alongside the borrower's code, so the node trusts it no more than any other agent.
"""
