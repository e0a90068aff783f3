"""An adapter refuses a release of its framework at import, if that lacks a name which the adapter needs."""

from __future__ import annotations

import importlib
import runpy
from importlib import metadata

import pytest


@pytest.mark.parametrize(
    ("adapter", "package", "missing"),
    [
        ("pydantic_ai", "pydantic-ai-slim", "pydantic_ai.messages.SystemPromptPart"),
        ("openai_agents", "openai-agents", "agents.usage._response_usage_to_usage"),
        ("openai_agents", "openai-agents", "agents.FunctionTool.qualified_name"),
        ("langgraph", "langgraph", "langgraph.pregel.Pregel._resolve_checkpointer"),
    ],
)
def test_a_missing_name_is_reported_with_the_supported_versions(monkeypatch, adapter, package, missing):
    path = importlib.import_module(f"zenmesh.contrib.{adapter}").__file__
    monkeypatch.delattr(missing)
    with pytest.raises(ImportError) as raised:
        runpy.run_path(path)
    for part in (f"{package} {metadata.version(package)}", missing.rpartition(".")[2], f"Install {package}>="):
        assert part in str(raised.value)
