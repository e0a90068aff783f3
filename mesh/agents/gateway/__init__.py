"""The model gateway: the only way out of a closed sandbox.

    agent → bridge (in the sandbox) → Unix socket → server (a process beside the node) → model server

The gateway adds the lender's key, passes only requests for inference, and counts tokens. Each run has a socket of its
own, so the gateway knows who spends without trusting a request. The node imports only `control` and `messages`.
"""
