"""Read and write Markdown front matter, restricted to simple values.

Agents use different YAML parsers, which may read the same text differently. Front matter is therefore always
rewritten from the parsed values, so an agent never sees a key that this module did not parse.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from contextlib import suppress

_BLOCK = re.compile(r"\s*---[a-z]*[ \t]*\n((?:.*\n)*?)---[ \t]*(?:\n|\Z)")
_FIELD = re.compile(r"""^["']?([A-Za-z][\w-]*)["']?[ \t]*:(.*(?:\n(?:[ \t-].*|$))*)""", re.MULTILINE)


def split(text: str) -> tuple[dict[str, str], str]:
    """Split a Markdown file into its front matter and its body.

    The front matter is returned as a mapping from each top-level key to its value as a single line.
    """
    if (block := _BLOCK.match(text)) is None:
        return {}, text
    return {key: _scalar(value) for key, value in _FIELD.findall(block[1])}, text[block.end() :]


def join(fields: Mapping[str, object], body: str) -> str:
    """Return a Markdown file with this front matter. All strings except "true" and "false" are quoted."""
    lines = (f"{key}: {value if value in ('true', 'false') else _quoted(value)}\n" for key, value in fields.items())
    return f"---\n{''.join(lines)}---\n{body}"


def _scalar(value: str) -> str:
    value = " ".join(re.sub(r"\A[ \t]*[|>][-+0-9]*[ \t]*\n", "", value).split())
    if len(value) > 1 and value[0] == value[-1] == "'":
        return value[1:-1].replace("''", "'")
    if value.startswith('"'):
        with suppress(ValueError):
            return str(json.loads(value))
    return value


def _quoted(value: object) -> str:
    if not isinstance(value, str):
        return json.dumps(value)
    line = "".join(filter(str.isprintable, " ".join(value.split())))
    return json.dumps(line, ensure_ascii=False).replace("---", r"-\u002d-")  # some parsers stop at any three dashes
