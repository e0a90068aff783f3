"""Command-line options that override config.toml for one run. A value of None keeps the configured setting."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path


class LogFormat(StrEnum):
    """The format of log lines."""

    TEXT = "text"
    JSON = "json"


@dataclass(frozen=True, slots=True, kw_only=True)
class RunOptions:
    """The options of `zenmesh run`.

    `bootstrap` adds to the addresses in config.toml. Every other option overrides the corresponding setting.
    """

    listen: tuple[str, ...] = ()
    bootstrap: tuple[str, ...] = ()
    mdns: bool | None = None
    metrics: str | None = None
    log_format: LogFormat = LogFormat.TEXT
    trace: Path | None = None
    quiet: bool = False  # log only what needs attention: a live view shows the rest
    map_port: bool | None = None
    secret_file: str | None = None
    expect: int | None = None
    federation: str | None = None
    seed_hosts: tuple[str, ...] | None = None
    autopilot: bool | None = None
    pools_file: str | None = None
    stop_timeout_s: int | None = None
    shared: bool | None = None
