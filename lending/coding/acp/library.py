"""Imports the ACP library in half the usual time. The import dominates a coding agent's startup.

The library defines 300 pydantic models. By default, each model parses its own source for descriptions and builds its
validator at import time. Most of that work is wasted: zenmesh never shows the descriptions, and a turn uses only a
few models.
"""

from __future__ import annotations

import gc
import sys
from importlib import import_module
from importlib.util import find_spec, module_from_spec


def import_acp_lean() -> None:
    """Import `acp` quickly, by skipping its models' descriptions and building their validators lazily.

    The models inherit their settings from one private base class. That class must be reconfigured before the
    package's `__init__` runs, because `__init__` defines all the models.
    """
    spec = None if "acp" in sys.modules else find_spec("acp")
    if spec is None or spec.loader is None:
        return
    gc.disable()  # importing creates little garbage
    package = sys.modules["acp"] = module_from_spec(spec)
    settings = import_module("acp._schema_base").BaseModel.model_config
    settings.update(defer_build=True, use_attribute_docstrings=False)
    import_module("pydantic").RootModel.model_config["defer_build"] = True  # the base of its unions
    spec.loader.exec_module(package)
    gc.freeze()
    gc.enable()


def build_validators() -> None:
    """Prebuild the validators that every turn needs, while a preloaded adapter is waiting for its task."""
    schema = import_module("acp.schema")
    calls = (f"{call}{side}" for call in ("Initialize", "NewSession", "Prompt") for side in ("Request", "Response"))
    for name in (*calls, "SessionNotification"):
        getattr(schema, name).model_rebuild()
