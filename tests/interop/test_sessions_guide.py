"""Runs the chat of docs/guides/chat-applications.md with FastAPI and a real node, in a loopback-only namespace."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tests.support import pypi
from tests.support.documents import ROOT, documents
from tests.support.loopback import loopback_only

pytestmark = [pytest.mark.processes, pytest.mark.sandbox]

MODEL = """
import asyncio

async def stream(history):
    for message in history:
        yield message.upper()
    if history[-1] == "forever":
        await asyncio.Event().wait()
"""


def test_the_guides_chat_streams_asks_and_stops(tmp_path: Path) -> None:
    (guide,) = (one for one in documents() if one.name == "docs/guides/chat-applications.md")
    for name, block in zip(("assistant.py", "web.py"), guide.blocks(), strict=False):
        (tmp_path / name).write_text(block.text)
    (tmp_path / "llm.py").write_text(MODEL)
    command = [pypi.frameworks(), "-P", ROOT / "tests" / "support" / "sessions_guide.py"]
    isolated = loopback_only(command, home=tmp_path, environment={"PYTHONPATH": f"{tmp_path}:{ROOT}"})
    ran = subprocess.run(isolated, cwd=tmp_path, capture_output=True, text=True, timeout=600)
    assert (ran.returncode, ran.stderr) == (0, "")
