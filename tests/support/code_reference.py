"""Generates the tables of docs/reference/codes.md from the docstrings in `Code`.

A comment in the class starts the codes of the section that has the same heading.
"""

from __future__ import annotations

import inspect
import re

from tests.support.documents import ROOT
from zenmesh.codes import Code

PAGE = ROOT / "docs/reference/codes.md"
_MEMBER = re.compile(r'(\w+) = auto\(\)\s+"""(.*?)"""', re.DOTALL)


def generated() -> str:
    """Return the text of the page."""
    text = PAGE.read_text()
    for section in inspect.getsource(Code).split("\n    # ")[1:]:
        start = text.index("| Code | Meaning |\n", text.index(f"\n## {section.splitlines()[0]}\n"))
        rows = [f"| `{name.lower()}` | {' '.join(meaning.split())} |\n" for name, meaning in _MEMBER.findall(section)]
        rest = re.sub(r"\A(?:\|.*\n)+", "", text[start:])
        text = f"{text[:start]}| Code | Meaning |\n|---|---|\n{''.join(rows)}{rest}"
    return text


if __name__ == "__main__":
    PAGE.write_text(generated())
