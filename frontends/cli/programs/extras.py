"""Explains how to install the optional extra that a command requires."""

from __future__ import annotations

import shlex
import sys
from importlib.util import find_spec

from wire.errors import UsageError


def missing_extra(name: str, requirement: str) -> UsageError:
    """The advice depends on the environment, because environments created by uv do not include pip."""
    python = sys.executable
    installer = [python, "-m", "pip", "install"] if find_spec("pip") else ["uv", "pip", "install", "--python", python]
    command = shlex.join([*installer, requirement])
    return UsageError(f"this command requires the zenmesh[{name}] extra: install it with `{command}`")
