"""Choose the service manager of this system."""

from __future__ import annotations

import sys

from bootstrap.system.launchd_service import LaunchdService
from bootstrap.system.service import Service
from bootstrap.system.systemd_service import SystemdService


def service_class() -> type[Service]:
    return {"darwin": LaunchdService}.get(sys.platform) or SystemdService
