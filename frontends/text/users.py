"""Names the person who is using this process."""

from __future__ import annotations

import getpass

from wire.text import clean

MAX_USER = 256  # characters


def login_name() -> str | None:
    """Return the login name, or None if there is none, as for an arbitrary user ID in a container."""
    try:
        return clean(getpass.getuser())[:MAX_USER] or None
    except (KeyError, OSError):
        return None
