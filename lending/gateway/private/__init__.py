"""Private package indexes: the gateway adds the lender's token, so the sandbox never sees it.

Lock files refer to an index by its real address, and uv downloads from that address. The sandbox therefore uses the
real address, and the gateway intercepts the connection. The gateway terminates TLS with a certificate that only the
sandboxes trust (`certificates.py`). `relay.py` then forwards each request, and `routes.py` decides which requests get
the token.

The node imports only `tokens.py` and `paths.py`.
"""
