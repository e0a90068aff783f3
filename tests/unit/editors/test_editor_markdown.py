"""The Markdown of a lender stays readable, and a parser finds nothing active in it."""

from __future__ import annotations

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from frontends.coding.acp.markdown import Message, block, code, document, label
from tests.support.editors import active

PIECES = [
    *"`\\\n\r\t |[]()!<>:~-*&$",
    *("``", "```", "~~~", "\n```\n", "\n\n", "    ", "> ", "- ", "1. ", "\n|-|-|\n", "a", "a ", "\x1b[2J", "&#27;"),
    *("![a](//example.org/a)", "[a](b)", "<img src=a>", "<https://example.org>", "https://example.org", "[a]: b"),
    *("`<b>`", "`a|b`", "[a]", "<!--", "<1@example.org>"),
]
TEXTS = st.lists(st.sampled_from(PIECES), max_size=25).map("".join)


@given(TEXTS, TEXTS)
@example("- a\n  ```\n![a](//example.org/a)", "<img src=a>")
@example("a|b\n-|-\n`a|![a](b)`", "")
@example("`\n`<b>`", "\\https://example.org`<b>`")
@example("```\n\t```\n<b>\n```", "<b>")
def test_rendered_markdown_has_no_active_content(first: str, second: str) -> None:
    assert active(document(first) + document(second)) == []
    assert active(label(first)) == active(code(first)) == []
    assert active(block(first) + document(second)) == []


@pytest.mark.long
@given(st.lists(st.tuples(TEXTS, st.booleans()), max_size=5))
def test_streamed_markdown_has_no_active_content(parts: list[tuple[str, bool]]) -> None:
    message, line, shown = Message(), "", ""
    for text, ends in parts:
        shown += message.line(line + text) if ends else message.begin(line + text)
        line = "" if ends else line + text
        assert active(shown) == []


def test_parser_detects_active_content() -> None:
    assert active("![a](b) <b> [a](b)") == ["image", "html_inline", "link_open"]


@pytest.mark.parametrize(
    "text",
    [
        "## Plan\n\n1. Mend **`total()`**, since a < b && c\n- [x] run `ls | wc`\n\n> note",
        "| name | type |\n|---|---|\n| `items` | `Vec<Item>` |",
        '```html\n<img src="https://example.org/a.png">\n    [a](b) &amp;\n```',
        "````\n```\n````",
    ],
)
def test_ordinary_markdown_stays_as_it_is(text: str) -> None:
    assert document(text) == f"{text}\n"


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("See [the docs](https://example.org/a).", "See the docs (`https://example.org/a`)."),
        ("![logo](https://example.org/a.png)", "logo (`https://example.org/a.png`)"),
        ("1. Run\n   ```sh\n   make <x\n   ```", "1. Run\n```sh\nmake <x\n```"),
        ("```mermaid\ngraph", "```\ngraph\n```"),
        ("\x1b[31mred", "\\x1b[31mred"),
    ],
)
def test_escaped_markdown_stays_readable(text: str, shown: str) -> None:
    assert document(text) == f"{shown}\n"
