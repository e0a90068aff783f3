"""Makes the lender's user account visible inside a closed sandbox, even if it is not in /etc/passwd.

LDAP, Active Directory and systemd-homed accounts come from a service that the sandbox cannot reach. Without an entry,
programs that look up their own user, such as `id`, ssh and PostgreSQL, would fail in the sandbox.
"""

from __future__ import annotations

import grp
import os
import pwd
import re
from contextlib import suppress
from functools import cache
from pathlib import Path


@cache  # a directory service can be slow
def account_files(etc: Path = Path("/etc")) -> dict[str, bytes]:
    """Return copies of the `passwd` and `group` files with entries added for this process's user and group.

    The result maps each file name to its new contents. A file is omitted if it already has the required entry.
    """
    files = {}
    for name in ("passwd", "group"):
        content = b""
        with suppress(OSError):
            content = (etc / name).read_bytes()
        if (complete := with_own_account(name, content)) != content:
            files[name] = complete
    return files


def with_own_account(name: str, content: bytes) -> bytes:
    """Return the `content` of the `passwd` or `group` file, adding the current user or group if it is missing."""
    uid, gid = os.getuid(), os.getgid()
    user, home, shell = os.environ.get("USER") or "agent", "/tmp", "/bin/sh"
    with suppress(KeyError):
        user, *_, home, shell = pwd.getpwuid(uid)
    group = user
    with suppress(KeyError):
        group = grp.getgrgid(gid).gr_name
    fields = (user, "x", uid, gid, "", home, shell) if name == "passwd" else (group, "x", gid, "")
    lines = content.splitlines()
    if any(line.split(b":")[2:3] == [str(fields[2]).encode()] for line in lines):
        return content
    own = ":".join(re.sub(r"[:\n]", "_", str(field)) for field in fields)
    return b"\n".join([*lines, os.fsencode(own), b""])
