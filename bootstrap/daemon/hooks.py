"""Loads the voting hook, a user-configured program that decides how the node votes on proposals.

The program is checked before the node starts.
"""

from __future__ import annotations

import os
import shutil
from typing import TYPE_CHECKING

from bootstrap.home.config import Config
from bootstrap.home.home import Home
from wire.errors import ConfigError

if TYPE_CHECKING:
    from mesh.runtime.hook import Execute, Hook


def hook_of(home: Home, config: Config, execute: Execute) -> Hook | None:
    """Return the voting hook configured in config.toml, if any. Raises ConfigError."""
    if not config.hook.program:
        return None
    from mesh.runtime.hook import Hook, HookConfig

    program = [find_program(config), *config.hook.program[1:]]
    return Hook(HookConfig(program=program, directory=home.path, timeout_s=config.hook.timeout_s), execute)


def find_program(config: Config) -> str:
    """Return the path of the hook's program. Raises ConfigError if it is missing or not executable."""
    name = config.hook.program[0]
    found = shutil.which(name) if "/" not in name or os.path.isabs(name) else None
    if found is None:
        rule = "program not found or not executable: specify an absolute path or a command on the PATH"
        raise ConfigError("voting.hook", name, rule)
    return found
