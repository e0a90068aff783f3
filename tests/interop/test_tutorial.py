"""Follows the tutorial on three machines, on a LAN that is connected to no other network."""

from __future__ import annotations

import os
import signal
import sys
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import pytest

from chaos.live.netns import Lan
from tests.support import pypi
from tests.support.documents import ROOT, Document, documents
from tests.support.typist import Typist

pytestmark = [pytest.mark.processes, pytest.mark.sandbox, pytest.mark.netns]

(TUTORIAL,) = (one for one in documents() if one.name == "docs/start/tutorial.md")
MACHINES = "a", "b", "c"


def activate_frameworks(programs: Path) -> dict[str, str]:
    """Return the variables of a shell in which the tutorial's packages are installed."""
    python = pypi.frameworks()
    programs.mkdir()
    for name in "pytest", "uvicorn":
        (programs / name).write_text(f'#!/bin/sh\nexec python -m {name} "$@"\n')
        (programs / name).chmod(0o755)
    path = os.pathsep.join(map(str, (programs, python.parent, Path(sys.executable).parent, os.environ["PATH"])))
    return {"PATH": path, "VIRTUAL_ENV": str(python.parents[1]), "PYTHONPATH": str(ROOT)}


def test_tutorial_works_as_written(tmp_path: Path) -> None:
    with Lan(len(MACHINES)) as lan, ExitStack() as cleanup:
        text = TUTORIAL.text.replace("192.0.2.1", lan.ipv4(0))
        blocks = Document(TUTORIAL.name, text).blocks()
        typist = cleanup.enter_context(Typist(tmp_path, MACHINES, lan, activate_frameworks(tmp_path / "bin")))
        first = typist.machines["a"]
        for block in blocks:
            if block.language == "python":
                (first.directory / block.text.split()[1]).write_text(block.text)
            elif block.language == "console":
                commands = list(block.commands())
                if commands[0].machine == "all":
                    assert (
                        first.type("for to in b c; do cp support.py model.key fleet.secret ../$to; done").returncode
                        == 0
                    )
                    commands = [replace(command, machine=name) for command in commands for name in MACHINES]
                for command in commands:
                    if command.text.endswith("&"):
                        cleanup.callback(os.kill, int(first.type(f"{command.text} echo $!").stdout), signal.SIGTERM)
                        first.type("until curl -s $SERVICES; do sleep 0.1; done")
                    else:
                        typist.follow(command)
        assert (first.directory / "services.log").read_text().count("POST /refunds/3 ") == 1
