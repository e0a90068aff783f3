"""Serves PyPI and npm from a lender's mirrors, transparently to the sandbox.

A package manager writes its index's address into the lock file, and later downloads from that address. The sandbox
therefore keeps using the public addresses, and the gateway intercepts them (`private/relay.py`). `pypi.py` and
`npm.py` rewrite a mirror's pages into the public form, and locate public files on the mirror.

The node imports only `names.py`.
"""
