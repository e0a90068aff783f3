"""Only the presets know coding agents by name. Elsewhere a name may explain code, or be an example for the user."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator

from tests.code.sources import PACKAGES, Source, modules
from zenmesh.coding.presets import PRESETS

NAME = re.compile("|".join(PRESETS), re.IGNORECASE)
NO_AGENTS = re.compile(
    r"claude.?flow|\.claude/memory\.db"  # another program
    r"|--preset claude|`claude mcp add|~/\.claude/skills\"|with its CLAUDE\.md",  # examples
    re.IGNORECASE,
)
# Gemini is also a model API, and Claude a family of models.
OF_MODELS = {
    "lending/gateway": "gemini",
    "lending/gateway/named_prices.py": "claude",
    "frontends/coding/cli/model_trial.py": "gemini",
    "frontends/cli/lending/lend.py": "openai or gemini",
}


def names_in(source: Source) -> Iterator[str]:
    """Yield each identifier and string of the code that names an agent."""
    docstrings = {id(node.value) for node in ast.walk(source.tree) if isinstance(node, ast.Expr)}
    of_models = "|".join(pattern for place, pattern in OF_MODELS.items() if source.within(place))
    for node in ast.walk(source.tree):
        for _, text in ast.iter_fields(node):
            is_code = isinstance(text, str) and id(node) not in docstrings
            if is_code and NAME.search(re.sub(f"(?i){of_models}", "", NO_AGENTS.sub("", text))):
                yield f"{source.path}: {text}"


def test_no_code_outside_the_presets_names_an_agent() -> None:
    sources = [
        one for one in modules(*PACKAGES) if NAME.search(one.text) and not one.within("zenmesh/coding/presets")
    ]
    assert [name for source in sources for name in names_in(source)] == []


def test_branching_on_an_agent_name_is_detected() -> None:
    code = '"""As Codex does."""\nif preset == "gemini": is_of_codex = True  # not opencode'
    assert sorted(names_in(Source("mesh/a.py", code))) == ["mesh/a.py: gemini", "mesh/a.py: is_of_codex"]
