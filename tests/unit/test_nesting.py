"""The limit on the nesting of JSON counts brackets only outside strings."""

from __future__ import annotations

import json

import pytest

from zenmesh.common.nesting import MAX_NESTING, check_nesting


@pytest.mark.parametrize("text", ["", "[{", "]}", '"[', '"]', "\\", '\\"]', "]\\\\", "\x01ÿ"])
def test_strings_do_not_count(text: str) -> None:
    level = f'[{json.dumps(text, ensure_ascii=False)},"",{{{json.dumps(text)}:'
    deepest = (level * (MAX_NESTING // 2) + "1" + "}]" * (MAX_NESTING // 2)).encode()
    check_nesting(deepest)
    with pytest.raises(ValueError, match="nested more than 400"):
        check_nesting(b"[" + deepest + b"]")
