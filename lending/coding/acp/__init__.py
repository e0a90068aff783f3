"""The adapter that runs an Agent Client Protocol (ACP) coding agent behind the node's `lines` protocol.

The adapter shares a sandbox with the borrower's code, so the node treats it as untrusted, like any other agent.
"""
