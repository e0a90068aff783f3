"""Reads and writes a fleet's secret file, which is stored outside the home at a path that the operator chooses.

The file's owner and mode are not checked, because Kubernetes mounts a secret as a root-owned file that the whole pod
can read.
"""

from __future__ import annotations

import os
import shlex
from pathlib import Path

from consensus.secret import SIZE, Secret
from mesh.storage.files import disk_errors, replace_file
from wire.errors import UsageError
from wire.text import NOT_UTF8, saved_text

_MAX_FILE = 4096


def read_secret(path: Path) -> Secret:
    """Read the secret. Raises UsageError, with instructions for obtaining one."""
    try:
        with path.open("rb") as file:
            return Secret.parse(saved_text(file.read(_MAX_FILE)))
    except OSError as error:
        problem = (error.strerror or str(error)).lower()
    except UnicodeDecodeError:
        raise UsageError(f"cannot use the secret file {path}: it {NOT_UTF8}") from None
    except UsageError as error:
        problem = str(error)
    make = shlex.join(["zenmesh", "federation", "secret", str(path), *(["--replace"] if path.is_file() else [])])
    raise UsageError(
        f"cannot use the secret file {path}: {problem}. Copy it from another machine in the fleet, or create a new"
        f" secret with `{make}`"
    )


def new_secret() -> Secret:
    return Secret(os.urandom(SIZE))


def write_secret(path: Path, secret: Secret) -> None:
    """Write the secret atomically. A new file is private; an existing one keeps its owner and mode.

    Raises StoreError.
    """
    path = path.resolve()
    with disk_errors(path):
        before = path.stat() if path.exists() else None
        replace_file(path, [f"{secret.text}\n".encode()])
        if before is not None:
            path.chmod(before.st_mode)
            if os.geteuid() == 0:  # the node may run as another user
                os.chown(path, before.st_uid, before.st_gid)
