"""A lender's mirrors of PyPI and npm, which no sandbox notices.

A package manager writes the address of its index into the lock file, and later downloads from what that names. So the
sandbox keeps the public addresses, and the gateway answers for them (`private/relay.py`). `pypi.py` and `npm.py`
give a mirror's pages the public form, and find a public file at the mirror.

The node imports only `names.py`.
"""
