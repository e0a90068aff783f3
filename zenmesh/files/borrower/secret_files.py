"""Recognize files that probably contain secrets, such as `.env` files and private keys, and common token formats."""

from __future__ import annotations

import re
from collections.abc import Callable

from zenmesh.common.manifest import KIB

TOKEN = re.compile(  # well-known token formats
    r"\b(?:(?:sk|[sr]k_live|xox[a-z]|glpat)[-_](?=[\w-]{0,40}\d)|gh[pousr]_|github_pat_|AKIA|AIza|AGE-SECRET-KEY-)"
    r"[\w-]{16,}|\beyJ[\w-]{8,999}\.eyJ[\w-]{8,}\.[\w-]*|\b(?:hf|npm)_[A-Za-z0-9]{30,}",
    re.ASCII,
)
_ENV = re.compile(  # including backup copies made by people and editors
    rb"\.env(rc)?([-._~](?!example|sample|template|dist).*)?|.+\.env(~|\.(bak|old|orig|save|swp))?|#.*\.env(\..+)?#"
)
_KEY = re.compile(rb"-----BEGIN [A-Z ]*PRIVATE KEY|PuTTY-User-Key-File|AGE-SECRET-KEY-")
_KEY_SIZES = range(64, 16 * KIB)


def looks_secret(path: bytes, size: int, read: Callable[[], bytes]) -> bool:
    """Return True if a file looks like an `.env` file or a private key.

    The `read` callback is only called if the file's size is plausible for a key.
    """
    return bool(_ENV.fullmatch(path.rpartition(b"/")[2]) or (size in _KEY_SIZES and _KEY.search(read())))
