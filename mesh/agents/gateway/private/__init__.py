"""Private package indexes: the gateway adds the lender's token, and the sandbox never has it.

Lock files name an index by its real address, and uv downloads from what they name. So the sandbox uses that address,
and the gateway answers for it: it ends the tunnel to the index's host itself, with a certificate that only its
sandboxes trust (`certificates.py`). Then `relay.py` passes each request on. `routes.py` says which get the token.

The node imports only `tokens.py` and `paths.py`.
"""
