"""Pinned Python packages that are not in the locks, installed once below $ZENMESH_INTEROP_CACHE."""

from __future__ import annotations

import fcntl
import subprocess
import sys
import sysconfig
import venv
from pathlib import Path

from tests.support.npm import CACHE, INSTALL_S


def installed(name: str, *packages: str) -> Path:
    """Install `packages` (NAME==VERSION) in a virtual environment, and return its Python. That Python also sees the
    running environment's libraries. It finds this repository through the working directory or PYTHONPATH."""
    place, wanted = CACHE / f"{name}-{sys.implementation.cache_tag}", " ".join(packages)
    python = place / "bin" / "python"
    place.mkdir(parents=True, exist_ok=True)
    with (place / "installed").open("a+") as record:
        fcntl.flock(record, fcntl.LOCK_EX)
        record.seek(0)
        if not python.exists():
            venv.create(place, symlinks=True)
        link = libraries(python) / "running.new"
        link.write_text(sysconfig.get_path("purelib"))
        link.replace(link.with_suffix(".pth"))
        if record.read() != wanted:
            command = [python, "-m", "pip", "install", "--disable-pip-version-check", "--no-compile", *packages]
            ran = subprocess.run(command, capture_output=True, text=True, timeout=INSTALL_S)
            assert ran.returncode == 0, f"pip install {wanted}\n{ran.stdout}\n{ran.stderr}"
            record.truncate(0)
            record.write(wanted)
    return python


def libraries(python: Path) -> Path:
    """Return the site-packages of a Python from `installed`. Put it in PYTHONPATH to use those packages here."""
    return Path(sysconfig.get_path("purelib", "venv", {"base": python.parents[1]}))


def pre_commit() -> Path:
    """Return a Python with pre-commit."""
    return installed("pre-commit", "pre-commit==4.3.0")


def uv() -> Path:
    """Return the path of the program `uv`."""
    return installed("uv", "uv==0.12.21").with_name("uv")


def build_backends() -> Path:
    """Return a Python with the build backends of setuptools and uv. Hatchling is in the running environment."""
    return installed("build-backends", "setuptools==80.9.0", "uv_build==0.12.21")


def ray() -> Path:
    """Return a Python with Ray. Run it with `loopback_only`: Ray contacts a public address to learn its own."""
    return installed("ray", "ray==2.61.0")


def litellm() -> Path:
    """Return a Python with LiteLLM's proxy. `tests.support.litellm` runs it."""
    return installed("litellm", "litellm[proxy]==1.108.22")


def tracing() -> Path:
    """Return a Python with OpenTelemetry's SDK, its OTLP exporter and pydantic-ai. Run it with `loopback_only`."""
    sdk = "opentelemetry-sdk==1.46.2", "opentelemetry-exporter-otlp-proto-http==1.46.2"
    return installed("tracing", *sdk, "pydantic-ai-slim==2.85.0")


def frameworks() -> Path:
    """Return a Python with pydantic-ai, the OpenAI Agents SDK, LangGraph and FastAPI. Run it with `loopback_only`."""
    agents = "pydantic-ai-slim[openai]==2.85.0", "openai-agents==0.30.0", "openai==3.77.0"
    graphs = "langgraph==1.3.6", "langgraph-prebuilt==1.2.0", "langchain-core==1.9.8", "langchain-openai==1.8.11"
    others = "fastapi==0.170.9", "uvicorn==0.58.0", "fastmcp-slim[client]==4.2.12"
    postgres = "psycopg[binary]==3.3.11", "psycopg-pool==3.3.4"
    return installed("frameworks-with-mcp", *agents, *graphs, *others, *postgres)


def oldest_frameworks() -> Path:
    """Like `frameworks`, but with the oldest versions that the adapters support."""
    agents = "pydantic-ai-slim[openai]==2.71.0", "openai-agents==0.27.0", "openai==3.77.0"
    graphs = "langgraph==1.2.25", "langgraph-prebuilt==1.1.3", "langchain-core==1.9.8", "langchain-openai==1.8.11"
    return installed("oldest-frameworks", *agents, *graphs)


def agent_framework() -> Path:
    """Return a Python with Microsoft Agent Framework's A2A client. Run it with `loopback_only`."""
    return installed("agent-framework", "agent-framework-a2a==1.0.0b261215", "agent-framework-core==1.29.0")


def patched_libraries() -> Path:
    """Return a Python with the optional libraries that a shared process patches."""
    return installed("patched-libraries", "aiohttp==3.14.5", "uvloop==0.24.0")
