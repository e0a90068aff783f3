"""The adapter that makes a coding agent of the Agent Client Protocol (ACP) a `lines` agent.

It runs inside the closed sandbox, beside the borrower's code, so the node trusts it no more than any agent.
"""
