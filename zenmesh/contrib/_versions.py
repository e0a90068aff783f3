"""Refuses a release of a framework that lacks a name which its adapter needs. The version number does not decide."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from importlib import metadata

# By the name of zenmesh's extra: the package and its supported versions, as in pyproject.toml.
SUPPORTED = {
    "langgraph": ("langgraph", ">=1.2.25,<1.4"),
    "openai-agents": ("openai-agents", ">=0.27,<0.31"),
    "pydantic-ai": ("pydantic-ai-slim", ">=2.71,<3"),
}


@contextmanager
def requiring(extra: str) -> Iterator[None]:
    """Explain a missing module or attribute. An adapter looks up the framework's names in this block, at import."""
    try:
        yield
    except (ImportError, AttributeError) as error:
        package, versions = SUPPORTED[extra]
        found = "is not installed"
        with suppress(metadata.PackageNotFoundError):
            found = f"{metadata.version(package)} lacks a name that the adapter needs"
        advice = f"Install {package}{versions}, for example with the extra zenmesh[{extra}]"
        raise ImportError(f"{package} {found} ({error}). {advice}") from error
