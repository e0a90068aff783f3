"""The part of `install.sh` that manages services and running nodes.

    python -m bootstrap.system refresh|keep|remove [ENVIRONMENT]

After an upgrade, `refresh` restarts the nodes, and `keep` leaves them running. `remove` stops the nodes and removes
their services. ENVIRONMENT is the path of the Python environment in which zenmesh 0.5 and 0.6 were installed. The
argument is optional, because the install scripts of those versions call this module without it.
"""

from __future__ import annotations

import signal
import sys
from pathlib import Path

from bootstrap.system.upgrade import Installation


def main(action: str, *earlier: str) -> int:
    """Perform `action` ("refresh", "keep" or "remove"), and return the exit code."""
    installation = Installation([Path(path).resolve() for path in earlier], _say)
    if action == "remove":
        installation.uninstall_nodes()
    else:
        installation.rewrite_services()
        if action == "refresh":
            installation.restart_nodes()
        installation.remove_unused()
    for failure in installation.failures:
        sys.stderr.write(f"zenmesh: {failure}\n")
    return 1 if installation.failures else 0


def _say(sentence: str) -> None:
    sys.stdout.write(f"{sentence}\n")
    sys.stdout.flush()


if __name__ == "__main__":
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # no traceback
    sys.exit(main(*sys.argv[1:]))
