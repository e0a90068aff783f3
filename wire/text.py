"""Makes untrusted text safe for a terminal or log, and decodes text files that users saved.

Names, reasons and values come from other swarms, non-members and files. Control characters in them could forge lines
and move the cursor. Direction marks could reverse a sentence. A lone surrogate (`"\\ud800"` in JSON, which a program
can produce by truncating a string) cannot be written at all. Printable characters are kept, and all others are
visibly replaced.
"""

from __future__ import annotations

import json

from zenmesh.common.text import NOT_UTF8 as NOT_UTF8
from zenmesh.common.text import clean as clean
from zenmesh.common.text import counted as counted
from zenmesh.common.text import is_text as is_text
from zenmesh.common.text import saved_text as saved_text
from zenmesh.common.text import shortened as shortened


def escape(character: str) -> str:
    """Return a character's JSON escape, such as `\\u009b`. A character above U+FFFF becomes a surrogate pair."""
    return json.dumps(character)[1:-1]


def dump_json(value: object, *, ascii_only: bool = False) -> str:
    """Encode `value` as one line of JSON that is safe for a terminal. Unprintable characters are escaped."""
    return clean(json.dumps(value, ensure_ascii=ascii_only), escape)
