"""Imports the ACP library in half of the usual time, which is most of the start of a coding agent.

The library defines 300 pydantic models. By default, each one parses its own source for descriptions, which zenmesh
never shows, and builds its validator at once, although a turn uses few of them.
"""

from __future__ import annotations

from importlib import import_module

import pydantic

_HOOK = "__pydantic_init_subclass__"


def import_acp_lean() -> None:
    """Import `acp` with models that have no descriptions, and that build their validators on first use."""
    usual = vars(pydantic.BaseModel)[_HOOK]
    setattr(pydantic.BaseModel, _HOOK, classmethod(_configure))
    try:
        import_module("acp")
    finally:
        setattr(pydantic.BaseModel, _HOOK, usual)


def _configure(model: type[pydantic.BaseModel]) -> None:
    """Change a new model's settings. The library's base class comes first, and the others inherit from it."""
    model.model_config.update({"defer_build": True, "use_attribute_docstrings": False})
