"""Makes untrusted text safe for a terminal or log, and decodes text files that users saved.

Names, reasons and values come from other swarms, non-members and files. Control characters in them could forge lines
and move the cursor. Direction marks could reverse a sentence. A lone surrogate (`"\\ud800"` in JSON, which a program
can produce by truncating a string) cannot be written at all. Printable characters are kept, and all others are
visibly replaced.
"""

from __future__ import annotations

import codecs
import json

from zenmesh.common.text import clean as clean
from zenmesh.common.text import counted as counted
from zenmesh.common.text import is_text as is_text
from zenmesh.common.text import shortened as shortened

_MARKS = {codecs.BOM_UTF8: "utf-8-sig", codecs.BOM_UTF16_LE: "utf-16", codecs.BOM_UTF16_BE: "utf-16"}


def escape(character: str) -> str:
    """Return a character's JSON escape, such as `\\u009b`. A character above U+FFFF becomes a surrogate pair."""
    return json.dumps(character)[1:-1]


def dump_json(value: object, *, ascii_only: bool = False) -> str:
    """Encode `value` as one line of JSON that is safe for a terminal. Unprintable characters are escaped."""
    return clean(json.dumps(value, ensure_ascii=ascii_only), escape)


def saved_text(data: bytes) -> str:
    """Decode a user's text file as UTF-8 or UTF-16, and convert CRLF to LF.

    UTF-16 is supported because Notepad and PowerShell can save files in that encoding. A byte-order mark is optional.

    Raises:
        UnicodeDecodeError: `data` is neither UTF-8 nor UTF-16.
    """
    encoding = next((name for mark, name in _MARKS.items() if data.startswith(mark)), None)
    if encoding is None:  # without a mark, assume that the text begins with an ASCII character
        encoding = {b"\0": "utf-16-be"}.get(data[:1], "utf-16-le" if data[1:2] == b"\0" else "utf-8")
    return data.decode(encoding).replace("\r\n", "\n")
