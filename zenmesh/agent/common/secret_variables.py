"""Finds the credentials in the process's environment, by the names of their variables."""

from __future__ import annotations

import os
import re

_NAME = re.compile(r"(?:KEY|TOKEN|SECRET|PASSWORD|PASSWD|PASS|_PIN|DSN)$", re.IGNORECASE)


def read_secrets(min_length: int) -> list[str]:
    """Return those of at least `min_length` characters, longest first, because one may contain another."""
    values = (os.environ[name].strip() for name in os.environ if _NAME.search(name))
    return sorted((value for value in values if len(value) >= min_length), key=len, reverse=True)
