"""For `install.sh`: `refresh` the services of this installation after an upgrade, or `remove` them and all nodes."""

from __future__ import annotations

import sys

from bootstrap.system import background
from bootstrap.system.managers import service_class
from wire.errors import ZenmeshError


def main(action: str) -> int:
    """Refresh or remove each installed service, and return the exit code. One failure does not stop the others."""
    code = 0
    for service in service_class().installed():
        try:
            if action == "remove":
                service.remove()
                sys.stdout.write(f"Removed the service of {service.home}\n")
            elif service.refresh():
                sys.stdout.write(f"Restarted the service of {service.home}\n")
        except (ZenmeshError, OSError) as error:
            sys.stderr.write(f"zenmesh: {service.home}: {error}\n")
            code = 1
    for home in background.running() if action == "remove" else ():
        try:
            background.stop(home)
            sys.stdout.write(f"Stopped the node of {home}\n")
        except (ZenmeshError, OSError) as error:
            sys.stderr.write(f"zenmesh: {home}: {error}\n")
            code = 1
    return code


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
