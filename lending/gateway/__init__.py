"""The model gateway: the only network egress from a closed sandbox.

    agent → bridge (in the sandbox) → Unix socket → server (a process beside the node) → model server

The gateway adds the lender's API key, forwards only inference requests, and counts tokens. Each run has its own
socket, so the gateway can attribute usage without trusting the request. The node imports only `control` and
`messages`.
"""
