"""The file with a fleet's secret. It lies outside of the home, where the operator's tools put it.

Its owner and mode are not checked: Kubernetes mounts a secret as a file of root that all in the pod may read.
"""

from __future__ import annotations

import os
import shlex
from pathlib import Path

from consensus.secret import SIZE, Secret
from mesh.storage.files import disk_errors, replace_file
from wire.errors import UsageError
from wire.text import saved_text

_MAX_FILE = 4096


def read_secret(path: Path) -> Secret:
    """Read the secret. Raises UsageError, which says how to get one."""
    try:
        with path.open("rb") as file:
            return Secret.parse(saved_text(file.read(_MAX_FILE)))
    except OSError as error:
        problem = (error.strerror or str(error)).lower()
    except UnicodeDecodeError:
        problem = "it is no text"
    except UsageError as error:
        problem = str(error)
    make = shlex.join(["zenmesh", "federation", "secret", str(path), *(["--replace"] if path.is_file() else [])])
    raise UsageError(
        f"the secret file {path} cannot be used: {problem}. Copy it from another machine of the fleet, or make the"
        f" first one with `{make}`"
    )


def new_secret() -> Secret:
    return Secret(os.urandom(SIZE))


def write_secret(path: Path, secret: Secret) -> None:
    """Replace the file atomically. A new one is private; an old one keeps owner and mode. Raises StoreError."""
    path = path.resolve()
    with disk_errors(path):
        before = path.stat() if path.exists() else None
        replace_file(path, [f"{secret.text}\n".encode()])
        if before is not None:
            path.chmod(before.st_mode)
            if os.geteuid() == 0:  # the node may run as another user
                os.chown(path, before.st_uid, before.st_gid)
