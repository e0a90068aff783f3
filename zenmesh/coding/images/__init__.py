"""The borrower's side of project container images. `lending/sandbox/images/` turns an image into a sandbox root.

names.py         image references, and a lender's allowlist
devcontainer.py  reads the image from a `devcontainer.json`
registry.py      resolves a tag to a digest with skopeo
choosing.py      selects a task's image

This package is internal. docs/reference/stability.md lists the stable names.
"""
