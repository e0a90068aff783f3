"""Placeholder for fastecdsa (see zenmesh's packaging/README.md): the names exist, nothing is computed."""
