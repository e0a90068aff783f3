"""Handles change requests, in which another swarm asks for a change to the lender's own project.

The project's owner reviews and applies the change much as a borrower would, so this package reuses a lot of the code
in `zenmesh.files.borrower`.
"""
