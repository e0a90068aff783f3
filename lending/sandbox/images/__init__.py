"""Uses a container image as the root of the closed sandbox. The borrower's side is in `zenmesh/coding/images/`.

    store.py      the node's unpacked images, within a disk limit
    pulling.py    skopeo and umoci, each in its own sandbox
    manifests.py  image manifests and configurations from a registry
    root.py       an unpacked image: its checks, mounts and environment variables
    lender.py     the lender's Python and coding agent, inside an image

A borrower chooses the image, so all of it is untrusted. The node never follows its symlinks or mounts through them,
and never passes its environment variables to a program outside the sandbox.
"""
