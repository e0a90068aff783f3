"""Saves the setting in which a new fleet machine differs from other nodes."""

from __future__ import annotations

from dataclasses import replace

from bootstrap.home import defaults
from bootstrap.home.config import Config, flatten_tables
from bootstrap.home.home import Home
from wire.errors import ConfigError

_FIELD = "limits.agents_per_borrower"


def lift_agent_limit(home: Home, config: Config) -> Config:
    """Remove the default limit on agents per borrower from a home that is about to join or create a fleet.

    That limit protects independent teams from each other, but a fleet has one operator. Return the new configuration.
    """
    if not config.secret_file or home.genesis() is not None:
        return config
    saved = defaults.read_defaults(home.path)
    if _FIELD in flatten_tables(saved | home.given_settings()):
        return config
    if saved or not _edit_config(home):  # with `saved`, config.toml is managed by someone else
        defaults.write_defaults(home.path, saved | {_FIELD: 0})
    return replace(config, limits=replace(config.limits, agents_per_borrower=0))


def _edit_config(home: Home) -> bool:
    """Write the setting to config.toml. Return False if the file is read-only."""
    from bootstrap.home.config_edit import editing  # most starts do not need tomlkit

    try:
        with editing(home.config_file) as file:
            file.set_field(_FIELD, 0)
            file.save()
    except ConfigError:
        return False
    return True
