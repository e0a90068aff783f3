"""Runs `zenmesh a2a` as a process, on a free loopback port."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path


@dataclass
class Server:
    process: subprocess.Popen
    port: int
    urls: dict[str, str]  # by agent type


@contextmanager
def serving(home: Path, tokens: Path, *options: str | Path) -> Iterator[Server]:
    command = [sys.executable, "-m", "frontends.cli", "a2a", "--home", home, "--tokens", tokens, "--json"]
    with subprocess.Popen([*command, "--listen", "127.0.0.1:0", *options], stdout=subprocess.PIPE) as process:
        try:
            started = json.loads(process.stdout.readline())
            assert "agents" in started, started
            yield Server(process, started["port"], started["agents"])
        finally:
            process.terminate()
