"""The model gateway: the only network egress from a closed sandbox, and the meter for an open pool's model.

    agent → bridge (in the sandbox) → Unix socket → server (a process beside the node) → model server

The gateway adds the lender's API key, forwards only inference requests, and counts tokens. Each agent process has
its own socket and serves one borrower at a time, so the gateway knows the borrower without trusting the request. If
the process runs several tasks, a header identifies the task. The node imports only `control` and `messages`.
"""
