"""The quick import of the ACP library still takes effect, and its models still validate."""

import subprocess
import sys

CHECK = """
from lending.coding.acp.library import import_acp_lean
import_acp_lean()
import acp.schema, pydantic

models = [one for one in vars(acp.schema).values() if isinstance(one, type) and one.__module__ == "acp.schema"]
models = [one for one in models if issubclass(one, pydantic.BaseModel)]
assert len(models) > 100
assert [one for one in models if one.__pydantic_complete__ or one.model_config.get("use_attribute_docstrings")] == []
assert acp.schema.PromptResponse.model_validate({"stopReason": "end_turn"}).stop_reason == "end_turn"
"""


def test_no_validator_is_built_until_it_is_used() -> None:
    ran = subprocess.run([sys.executable, "-c", CHECK], capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stderr
