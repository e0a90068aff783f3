"""Keeps the control characters in an agent's text from reaching a terminal."""

from __future__ import annotations

import unicodedata

# The bidirectional classes that change the direction of the following text.
_BIDI_CONTROLS = frozenset({"LRE", "RLE", "LRO", "RLO", "PDF", "LRI", "RLI", "FSI", "PDI"})


def replace_control_chars(line: str) -> str:
    """Replace the control characters in one line with question marks."""
    return line if line.isprintable() else "".join("?" if _is_control(one) else one for one in line)


def _is_control(character: str) -> bool:
    control = unicodedata.category(character) in ("Cc", "Cs") and character != "\t"
    return control or unicodedata.bidirectional(character) in _BIDI_CONTROLS
